//! Suggests the next command in the operator's own words, which include a configuration file.

use std::io::{self, Write};

use georepl::__private::quote;

/// This process's command line, or a variation of it.
pub(super) struct Invocation(Vec<String>);

impl Invocation {
    pub(super) fn own() -> Self {
        Self(std::env::args_os().skip(1).map(|word| word.to_string_lossy().into()).collect())
    }

    /// Replaces a command's name or a flag without a value.
    pub(super) fn replace(mut self, word: &str, by: &[&str]) -> Self {
        if let Some(index) = self.0.iter().position(|given| given == word) {
            self.0.splice(index..=index, by.iter().map(|&word| word.into()));
        }
        self
    }

    pub(super) fn add(mut self, flag: Option<&str>) -> Self {
        let end = self.0.iter().position(|word| word == "--").unwrap_or(self.0.len());
        self.0.splice(end..end, flag.map(Into::into));
        self
    }

    /// `purpose` continues the word "next".
    pub(super) fn write(&self, out: &mut dyn Write, purpose: &str) -> io::Result<()> {
        let words = Vec::from_iter(self.0.iter().map(|word| quote(word)));
        writeln!(out, "next, {purpose}\n    georepl {}", words.join(" "))
    }
}
