//! The manual's Rust blocks pin the API. They do that only while `cargo test` compiles them as doctests.

use std::fs;
use std::path::{Path, PathBuf};

fn pages_in(directory: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    paths
        .flat_map(|path| if path.is_dir() { pages_in(&path) } else { vec![path] })
        .filter(|path| path.extension().is_some_and(|extension| extension == "md"))
        .collect()
}

#[test]
fn every_rust_block_of_the_manual_is_a_doctest() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let library = fs::read_to_string(root.join("src/lib.rs")).unwrap();
    let mut blocks = 0;
    for page in pages_in(&root.join("docs")).into_iter().chain([root.join("README.md")]) {
        let text = fs::read_to_string(&page).unwrap();
        let name = page.strip_prefix(root).unwrap().display();
        let fences = text.lines().filter_map(|line| line.trim_start().strip_prefix("```"));
        for language in fences.filter(|language| language.starts_with("rust")) {
            assert!(
                ["rust", "rust,no_run"].contains(&language),
                "{name} has a block of {language}"
            );
            let inclusion = format!("#[doc = include_str!(\"../{name}\")]");
            assert!(library.contains(&inclusion), "src/lib.rs lacks {inclusion}");
            blocks += 1;
        }
    }
    assert!(blocks > 0, "the manual was not found");
}
