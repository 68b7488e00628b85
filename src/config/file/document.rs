//! Parses TOML, and locates errors by key and line.
//!
//! An error never quotes the file, because a user may have put a secret where a reference belongs.

use std::fmt::Display;
use std::ops::Range;
use std::path::Path;

use georepl::Error;
use serde::de::DeserializeOwned;
use toml::de::{DeTable, DeValue};

/// A file's name and the lines of its keys.
#[derive(Clone, Debug, Default)]
pub(crate) struct Document {
    name: String,
    keys: Vec<Key>,
}

#[derive(Clone, Debug)]
struct Key {
    /// Such as `remote.east.url` or `rule[2].to`. Rules count from 1.
    path: String,
    line: usize,
    /// The bytes of the key and of its value.
    spans: [Range<usize>; 2],
}

/// Why a file does not parse.
pub(super) struct Unparsed {
    /// From 1.
    pub(super) line: Option<usize>,
    pub(super) error: Error,
}

impl Document {
    pub(super) fn parse<T: DeserializeOwned>(
        path: &Path,
        bytes: &[u8],
    ) -> Result<(T, Self), Unparsed> {
        let mut document = Self { name: path.display().to_string(), keys: Vec::new() };
        if bytes.starts_with(b"\xff\xfe") || bytes.starts_with(b"\xfe\xff") || bytes.contains(&0) {
            return Err(document.at(None, None, "the file is UTF-16 or binary; save it as UTF-8"));
        }
        let bytes = bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes);
        let newlines: Vec<_> = (0..bytes.len()).filter(|at| bytes[*at] == b'\n').collect();
        let line_of = |offset: usize| 1 + newlines.partition_point(|at| *at < offset);
        let text = str::from_utf8(bytes).map_err(|error| {
            let line = line_of(error.valid_up_to());
            document.at(Some(line), None, "invalid UTF-8; save the file as UTF-8")
        })?;
        let table = DeTable::parse(text).map_err(|error| {
            let line = error.span().map(|span| line_of(span.start));
            let key = line.and_then(|line| assigned_key(text.lines().nth(line - 1)?));
            document.at(line, key, error.message())
        })?;
        document.index("", table.get_ref(), &line_of);
        match T::deserialize(toml::Deserializer::from(table)) {
            Ok(value) => Ok((value, document)),
            Err(error) => {
                let key = error.span().and_then(|span| document.innermost(&span));
                let mut message = reword(error.message());
                if key.is_some_and(|key| key.path == "retention.rule") {
                    message = message.replace("[[rule]]", "[[retention.rule]]");
                }
                Err(document.at(key.map(|key| key.line), key.map(|key| &*key.path), message))
            }
        }
    }

    /// An error about a key. If the file lacks the key, the line is that of its table.
    pub(crate) fn error(&self, key: &str, message: impl Display) -> Error {
        let parents = key.rmatch_indices(['.', '[']).map(|(at, _)| &key[..at]);
        let found = [key].into_iter().chain(parents).find_map(|path| self.find(path));
        self.at(found.map(|key| key.line), Some(key), message).error
    }

    fn find(&self, path: &str) -> Option<&Key> {
        self.keys.iter().find(|key| key.path == path)
    }

    fn innermost(&self, span: &Range<usize>) -> Option<&Key> {
        let covers = |outer: &Range<usize>| outer.start <= span.start && span.end <= outer.end;
        // The root table has an empty span. A key is listed after its parents.
        self.keys.iter().rfind(|key| !span.is_empty() && key.spans.iter().any(covers))
    }

    fn at(&self, line: Option<usize>, key: Option<&str>, message: impl Display) -> Unparsed {
        let place = line.map(|line| format!(", line {line}")).unwrap_or_default();
        let key = key.map(|key| format!("{key}: ")).unwrap_or_default();
        Unparsed { line, error: Error::invalid(format!("{}{place}: {key}{message}", self.name)) }
    }

    fn index(&mut self, prefix: &str, table: &DeTable<'_>, line_of: &dyn Fn(usize) -> usize) {
        for (name, value) in table {
            let (path, line) = (format!("{prefix}{}", name.get_ref()), line_of(name.span().start));
            self.keys.push(Key { path: path.clone(), line, spans: [name.span(), value.span()] });
            match value.get_ref() {
                DeValue::Table(table) => self.index(&format!("{path}."), table, line_of),
                DeValue::Array(items) => {
                    for (number, item) in (1..).zip(items.iter()) {
                        let DeValue::Table(table) = item.get_ref() else { continue };
                        let (path, line) =
                            (format!("{path}[{number}]"), line_of(item.span().start));
                        let spans = [item.span(), item.span()];
                        self.keys.push(Key { path: path.clone(), line, spans });
                        self.index(&format!("{path}."), table, line_of);
                    }
                }
                _ => {}
            }
        }
    }
}

/// The key of a line `key = ...` that does not parse.
fn assigned_key(line: &str) -> Option<&str> {
    let (key, value) = line.split_once('=')?;
    let is_plain = |c: char| c.is_ascii_lowercase() || "_.".contains(c);
    // A pasted base64 secret ends in `=`.
    let is_assignment = key.ends_with(' ') || !value.trim_matches(['=', ' ']).is_empty();
    Some(key.trim()).filter(|key| is_assignment && !key.is_empty() && key.chars().all(is_plain))
}

/// Rewrites serde's messages in TOML's terms, without the rejected value.
fn reword(message: &str) -> String {
    let expected = message.rsplit_once(", expected ").map(|(_, expected)| match expected {
        "u32" | "u64" => "a whole number, 0 or more",
        "a sequence" => "a list; write each rule as [[rule]]",
        "a map" => "a table",
        _ if expected.starts_with("a nonzero") => "a whole number, 1 or more",
        _ if expected.starts_with("struct ") => "a table",
        _ => expected,
    });
    match expected {
        Some(expected) if message.starts_with("unknown field") => {
            format!("unknown key; expected {expected}")
        }
        Some(expected)
            if ["invalid ", "unknown variant"].iter().any(|it| message.starts_with(it)) =>
        {
            format!("expected {expected}")
        }
        _ => message.replacen("missing field", "missing key", 1),
    }
}
