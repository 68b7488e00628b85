//! Prints many findings as a few groups.

use std::collections::BTreeMap;
use std::io::{self, Write};

use super::layout::paragraph;

const SHOWN_PER_GROUP: usize = 5;

/// Findings of one kind. Each has a text and a subject, which is empty if it concerns everything.
#[derive(Default)]
pub(super) struct Group(Vec<(String, String)>);

impl Group {
    pub(super) fn add(&mut self, subject: &str, text: impl Into<String>) {
        self.0.push((text.into(), subject.into()));
    }

    pub(super) fn has_many(&self) -> bool {
        self.0.len() >= SHOWN_PER_GROUP
    }

    /// Each distinct finding.
    pub(super) fn write(
        &self,
        out: &mut dyn Write,
        prefix: &str,
        is_verbose: bool,
    ) -> io::Result<()> {
        write_lines(out, prefix, &self.lines(is_verbose))
    }

    /// Without wrapping, so that a script can search them. It groups only if they are many.
    pub(super) fn write_plain(&self, out: &mut dyn Write, is_verbose: bool) -> io::Result<()> {
        self.lines(is_verbose || !self.has_many())
            .iter()
            .try_for_each(|line| writeln!(out, "{line}"))
    }

    /// The first few under a heading.
    pub(super) fn write_under(
        &self,
        out: &mut dyn Write,
        heading: &str,
        is_verbose: bool,
    ) -> io::Result<()> {
        let mut lines = self.lines(is_verbose);
        if !is_verbose && lines.len() > SHOWN_PER_GROUP + 1 {
            let more = lines.split_off(SHOWN_PER_GROUP).len();
            lines.push(format!("and {more} more; --verbose shows all"));
        }
        writeln!(out, "{heading}")?;
        write_lines(out, "  ", &lines)
    }

    /// The first finding stands for those that differ only in their subject and their numbers.
    fn lines(&self, is_verbose: bool) -> Vec<String> {
        let mut alike = BTreeMap::<_, Vec<usize>>::new();
        for (index, (text, subject)) in self.0.iter().enumerate() {
            let shape = text
                .replace(subject, "")
                .replace(|it: char| it.is_ascii_digit(), "")
                .replace("entries", "entry");
            let stands_alone = is_verbose || subject.is_empty();
            alike.entry((shape, stands_alone.then_some(index))).or_default().push(index);
        }
        let mut sets = Vec::from_iter(alike.into_values());
        sets.sort();
        sets.iter().map(|set| self.describe(set)).collect()
    }

    fn describe(&self, set: &[usize]) -> String {
        let ((text, subject), more) = (&self.0[set[0]], set.len() - 1);
        match more {
            0 if subject.is_empty() => text.clone(),
            0 => format!("{subject}: {text}"),
            _ if set.iter().all(|index| self.0[*index].0 == *text) => {
                format!("{subject} and {more} more: {text}")
            }
            _ => format!("{subject}: {text} (and {more} similar)"),
        }
    }
}

fn write_lines(out: &mut dyn Write, prefix: &str, lines: &[String]) -> io::Result<()> {
    lines.iter().try_for_each(|line| writeln!(out, "{}", paragraph(&format!("{prefix}{line}"))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_findings_that_are_alike_share_a_line() {
        let mut group = Group::default();
        for (subject, text) in
            [("p1", "3 lost"), ("p1", "paused"), ("p2", "40 lost"), ("p2", "paused"), ("p3", "gap")]
        {
            group.add(subject, text);
        }
        assert_eq!(
            group.lines(false),
            ["p1: 3 lost (and 1 similar)", "p1 and 1 more: paused", "p3: gap"]
        );
        assert_eq!(group.lines(true).len(), 5);
    }
}
