//! Refuses to create a directory from text that was meant as something else.
//!
//! Messages that are acknowledged into such a directory never reach the intended remote. An error never
//! repeats the text, which may be a secret.

use std::ffi::OsString;
use std::io::ErrorKind;
use std::path::{Component, Path, PathBuf};

use super::address::{Malformed, scheme};

/// The syntax of shells, systemd specifiers, templates and placeholders.
const EXPANDED: &str = "$`*?[]{}<>()%\\\"|;&";

const HOST: &str = "expected an address with its scheme, such as georepl://, pulsar:// or zk://, or \
    a directory; this looks like a host, so start it with ./ if it is a new directory";
const UNEXPANDED: &str = "georepl does not expand ~, variables, wildcards, quotes or secret \
    references here; write the address or the path itself; if a new directory has this name, create \
    it first and start its path with ./ or /";

/// Parses an argument that can only be a directory.
pub(crate) fn directory(text: OsString) -> Result<PathBuf, Malformed> {
    if let Some(scheme) = scheme(&text.to_string_lossy()) {
        return Err(Malformed(format!("expected a directory, not the scheme {scheme:?}")));
    }
    let path = PathBuf::from(text);
    check(&path).map(|()| path)
}

/// Whether the directory is missing or empty. Only then can a region be created in it.
pub(crate) fn is_unused(path: &Path) -> bool {
    match path.read_dir() {
        Ok(mut files) => files.all(|it| it.is_ok_and(|it| it.file_name() == "lost+found")),
        Err(error) => matches!(error.kind(), ErrorKind::NotFound | ErrorKind::InvalidFilename),
    }
}

/// Checks a path as the user wrote it. A directory that has files always passes.
pub(super) fn check(path: &Path) -> Result<(), Malformed> {
    match mistake(path) {
        Some(why) if is_unused(path) => Err(Malformed(why.into())),
        _ => Ok(()),
    }
}

fn mistake(path: &Path) -> Option<&'static str> {
    let text = path.to_string_lossy();
    let is_expanded = |name: &str| name.contains(|c| EXPANDED.contains(c));
    if let Some(Component::Normal(first)) = path.components().next() {
        let name = first.to_string_lossy();
        let starts = ["~", "'", "env:", "file:"].iter().any(|start| name.starts_with(start));
        let is_parent = path.components().count() > 1 && Path::new(first).is_dir();
        if starts || name.contains('$') || text.trim() != text {
            return Some(UNEXPANDED);
        }
        // A scheme without its colon.
        if !is_parent && (is_host(&name) || text.starts_with(&format!("{name}//"))) {
            return Some(HOST);
        }
        if !is_parent && is_expanded(&name) {
            return Some(UNEXPANDED);
        }
    }
    let missing = path.ancestors().take_while(|ancestor| !ancestor.exists());
    // `./NAME` is a directory whatever its name.
    let is_literal = |it: &Path| it == path && it.parent() == Some(Path::new("."));
    for ancestor in missing.filter(|it| !is_literal(it)) {
        let name = ancestor.file_name().unwrap_or_default().to_string_lossy();
        if is_expanded(&name) || name.starts_with('~') {
            return Some(UNEXPANDED);
        }
        // An address whose scheme was an empty variable.
        if text.starts_with("//") && ancestor.parent() == Some(Path::new("/")) {
            return Some(HOST);
        }
    }
    None
}

/// A DNS name, an IP address, a list of hosts, or anything with a port, a user or a cluster name.
fn is_host(name: &str) -> bool {
    let labels: Vec<_> = name.strip_suffix('.').unwrap_or(name).split('.').collect();
    let is_number = |label: &&str| label.bytes().all(|byte| byte.is_ascii_digit());
    // No DNS name ends in a number, so `backup.2025` is a directory.
    let is_dotted = labels.len() > 1
        && !labels.contains(&"")
        && (labels.iter().all(is_number) || !labels.last().is_some_and(is_number));
    is_dotted || name.contains([':', '@', ',', '#']) || labels[0].eq_ignore_ascii_case("localhost")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mistakes(texts: &str) -> impl Iterator<Item = (&str, Option<&'static str>)> {
        texts.split(' ').map(|text| (text, mistake(Path::new(text))))
    }

    #[test]
    fn hosts_and_unexpanded_text_are_told_from_paths() {
        let hosts = "east.example.com east.example. localhost LOCALHOST/east 127.0.0.1 10.0.1 ::1 \
            [::1]:7650 east:7650 east:7650/x east.example/x/y user@east a,b east#east pulsar:/east \
            east:/data pulsar//localhost //east.example:7650";
        mistakes(hosts).for_each(|(text, found)| assert_eq!(found, Some(HOST), "{text}"));
        let unexpanded = "~ ~/east ~user/east $EAST ${EAST} $(hostname) `hostname` %EAST% %h/east \
            {{url}} <url> east-* 'east' \"east\" env:EAST file:/url data/$EAST \
            ./data/${EAST} ./${STAGE}/east ./~/east /var/${EAST}/east data/east? data/{a,b} src/$EAST ../$EAST data/~/east";
        for (text, found) in mistakes(unexpanded) {
            assert_eq!(found, Some(UNEXPANDED), "{text}");
        }
        assert_eq!(mistake(Path::new(" east")), Some(UNEXPANDED));
        let paths = "east east/ east-1 data/east data/east.example /var/east.example . .. .east \
            .data/east backup.2025 ./east.example ./127.0.0.1 ./~east ./$EAST ./env:EAST ../east.a";
        mistakes(paths).for_each(|(text, found)| assert_eq!(found, None, "{text}"));
        assert_eq!(mistake(Path::new("my data/east")), None);
    }

    #[test]
    fn directories_that_exist_keep_their_names() {
        let temporary = tempfile::tempdir().unwrap();
        let odd = temporary.path().join("run[1]$");
        assert!(check(&odd.join("east")).is_err());
        std::fs::create_dir(&odd).unwrap();
        assert!(check(&odd).is_ok() && check(&odd.join("east")).is_ok());
    }
}
