//! The modules of the root package and of the Pulsar client form layers and have no import cycles.
//!
//! A module and its own submodules count as one unit, so only imports between siblings are edges.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

/// A module may import only from those before it.
const LAYERS: [&str; 13] = [
    "finding", "error", "pattern", "region", "peer", "source", "manager", "config", "admin",
    "control", "http", "daemon", "cli",
];
const PULSAR_LAYERS: [&str; 8] =
    ["wire", "client", "read", "remote", "source", "failover", "checks", "policies"];

/// A path from the crate root.
type Name = Vec<String>;
/// The paths that each module mentions.
type Imports = BTreeMap<Name, Vec<Name>>;
type Graph = BTreeMap<Name, BTreeSet<Name>>;

fn read_modules(directory: &Path, module: &[String], imports: &mut Imports) {
    for file in fs::read_dir(directory).expect("src/ is readable") {
        let path = file.expect("src/ is readable").path();
        let stem = path.file_stem().and_then(|stem| stem.to_str()).expect("a UTF-8 name");
        let mut name = module.to_vec();
        name.extend((!["mod", "lib", "main"].contains(&stem)).then(|| stem.to_owned()));
        if stem == "tests" {
        } else if path.is_dir() {
            read_modules(&path, &name, imports);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let paths = paths_in(&fs::read_to_string(path).expect("UTF-8"), &name);
            imports.entry(name).or_default().extend(paths);
        }
    }
}

/// Every path in the source, with `use` trees expanded. A path into another crate comes out as an
/// item of `module`, which makes no edge.
fn paths_in(source: &str, module: &[String]) -> Vec<Name> {
    let lines = source.lines().take_while(|line| *line != "mod tests {");
    let lines = lines.map(|line| line.split("//").next().unwrap_or(line));
    // A log target in a string is no import.
    let code = lines.flat_map(|line| line.split('"').step_by(2)).collect::<Vec<_>>().join(" ");
    let is_path = |c: char| c.is_alphanumeric() || c == '_' || c == ':';
    let (mut prefixes, mut paths) = (vec![String::new()], Vec::new());
    for token in code.split_inclusive(|c| !is_path(c)) {
        let text = token.trim_end_matches(|c| !is_path(c));
        let path = format!("{}{text}", prefixes[prefixes.len() - 1]);
        if token.ends_with("::{") {
            prefixes.push(path);
            continue;
        }
        if !text.is_empty() && path.contains("::") {
            let mut name = module.to_vec();
            for part in path.split("::") {
                match part {
                    "crate" | "georepl" => name.clear(),
                    "super" => drop(name.pop()),
                    "self" => {}
                    part => name.push(part.to_owned()),
                }
            }
            paths.push(name);
        }
        if token.ends_with('}') && prefixes.len() > 1 {
            prefixes.pop();
        }
    }
    paths
}

/// The module that defines an item. It follows the re-exports of submodules.
fn definition<'a>(imports: &'a Imports, path: &'a [String]) -> &'a [String] {
    let length =
        (0..=path.len()).rfind(|length| imports.contains_key(&path[..*length])).unwrap_or(0);
    let (module, item) = (&path[..length], path.get(length));
    let is_source = |it: &&Name| {
        it.len() > length + 1 && it.last() == item && imports.contains_key(&it[..=length])
    };
    imports[module].iter().find(is_source).map_or(module, |source| definition(imports, source))
}

fn sibling_graph(imports: &Imports) -> Graph {
    let mut graph = Graph::new();
    for (from, paths) in imports {
        for to in paths.iter().map(|path| definition(imports, path)) {
            if let Some(fork) = from.iter().zip(to).position(|(a, b)| a != b) {
                graph.entry(from[..=fork].to_vec()).or_default().insert(to[..=fork].to_vec());
            }
        }
    }
    graph
}

/// The modules that are in a cycle or import from one.
fn cyclic(mut graph: Graph) -> Vec<String> {
    loop {
        let is_leaf = |to: &BTreeSet<Name>| to.iter().all(|module| !graph.contains_key(module));
        match graph.iter().find(|(_, to)| is_leaf(to)).map(|(leaf, _)| leaf.clone()) {
            Some(leaf) => graph.remove(&leaf),
            None => return graph.keys().map(|module| module.join("::")).collect(),
        };
    }
}

/// Checks the submodules of `parent`, whose files are in `directory`.
fn assert_layered(directory: &str, parent: &[String], layers: &[&str]) {
    let mut imports = Imports::from([(Name::new(), Vec::new())]);
    read_modules(&Path::new(env!("CARGO_MANIFEST_DIR")).join(directory), parent, &mut imports);
    let graph = sibling_graph(&imports);
    let layers = Vec::from_iter(layers.iter().map(|it| [parent, &[it.to_string()]].concat()));
    assert!(graph.contains_key(&layers[layers.len() - 1]), "no import was found: {graph:?}");
    for (index, layer) in layers.iter().enumerate() {
        let mut used = graph.get(layer).into_iter().flatten();
        let above = used.find(|module| layers[index..].contains(module));
        assert_eq!(above, None, "{layer:?} imports from a higher layer");
    }
    assert_eq!(cyclic(graph), [""; 0]);
}

#[test]
fn modules_are_layered_and_have_no_cycles() {
    assert_layered("../src", &[], &LAYERS);
}

#[test]
fn pulsar_modules_are_layered_and_have_no_cycles() {
    assert_layered("../replicator/src/pulsar", &["pulsar".to_owned()], &PULSAR_LAYERS);
}

#[test]
fn cycle_through_a_use_tree_and_a_re_export_is_found() {
    let find = |host: &str| {
        let files = [
            ("", ""),
            ("s", "pub use self::host::Host;"),
            ("s/host", host),
            ("s/run", "use super::{Host, other::{self, Thing}};"),
            ("s/other", "// crate::s::run"),
        ];
        let imports = files.into_iter().map(|(name, source)| {
            let name: Name = name.split_terminator('/').map(str::to_owned).collect();
            (name.clone(), paths_in(source, &name))
        });
        cyclic(sibling_graph(&imports.collect()))
    };
    assert_eq!(find("use super::other;"), [""; 0]);
    assert_eq!(find("fn f() { crate::s::run::go() }"), ["s::host", "s::run"]);
}
