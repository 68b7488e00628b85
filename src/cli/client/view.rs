//! Decides how much of a report is printed, and prints its findings.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};

use georepl::__private::{Finding, Scope, Selection, Step, counted, group, split};

use super::layout;
use crate::config::{Location, Pulsar};
use crate::control::protocol::Globs;

/// The rows of the command itself and of the next prompt.
const PROMPT_ROWS: usize = 2;

#[derive(Clone)]
pub(super) struct View {
    scope: Scope,
    /// Each partition and each finding gets a line.
    pub(super) is_verbose: bool,
    /// The length at which a list is cut.
    pub(super) limit: usize,
    /// The number of topics that a remedy may name.
    names_max: usize,
}

impl View {
    /// It cuts no list.
    pub(super) fn new(source: Option<&Location>, is_verbose: bool) -> Self {
        let source = source.map(|it| it.clone().absolute().to_string());
        let scope = Scope { source, ..Scope::default() };
        Self { scope, is_verbose, limit: usize::MAX, names_max: usize::MAX }
    }

    /// Lets a remedy have the remote's address.
    pub(super) fn to(mut self, remote: &Pulsar) -> Self {
        self.scope.remotes.insert(None, remote.clone().absolute().to_string());
        self
    }

    /// As [`to`](Self::to), for the findings about each of these remotes.
    pub(super) fn with_remotes(mut self, remotes: &[Pulsar]) -> Self {
        for remote in remotes {
            let name = remote.name().map(Into::into);
            self.scope.remotes.insert(name, remote.clone().absolute().to_string());
        }
        self
    }

    /// Lets a remedy for all `topics` repeat the arguments that have selected them.
    pub(super) fn selected<'a>(
        mut self,
        named: &[String],
        globs: &Globs,
        topics: impl Iterator<Item = &'a String>,
    ) -> Self {
        let topics = BTreeMap::from_iter(topics.map(|topic| (topic.clone(), None)));
        let Globs { matching, except, .. } = globs.clone();
        self.scope.selection = Some(match globs.is_exact() {
            true => Selection { named: named.to_vec(), matching, except, topics },
            false => Selection {
                named: topics.keys().cloned().collect(),
                topics,
                ..Selection::default()
            },
        });
        self
    }

    pub(super) fn selection(&mut self) -> Option<&mut Selection> {
        self.scope.selection.as_mut()
    }

    pub(super) const fn scope(&self) -> &Scope {
        &self.scope
    }

    /// Its commands stay whole.
    pub(super) fn cut_at(&self, limit: usize) -> Self {
        Self {
            limit: if self.is_verbose { usize::MAX } else { limit.min(self.limit) },
            ..self.clone()
        }
    }

    /// At a terminal, it cuts the lists until the report fits one screen, or each has one item.
    pub(super) fn fit<T>(
        &self,
        out: &mut dyn Write,
        write: impl Fn(&mut dyn Write, &Self) -> io::Result<T>,
    ) -> io::Result<T> {
        let Some(height) = layout::height().filter(|_| !self.is_verbose) else {
            return write(out, self);
        };
        let mut view = Self { limit: height, names_max: height, ..self.clone() };
        loop {
            let mut text = Vec::new();
            let result = write(&mut text, &view)?;
            if view.limit <= 1
                || layout::rows(&String::from_utf8_lossy(&text)) + PROMPT_ROWS <= height
            {
                return out.write_all(&text).map(|()| result);
            }
            view.limit = view.limit * 2 / 3;
            // A command that can be pasted is worth more than a row.
            view.names_max = view.names_max.min(4 * view.limit);
        }
    }

    /// One warning for everything that the role cannot see.
    pub(super) fn unseen<'a>(subjects: impl IntoIterator<Item = &'a str>) -> Option<String> {
        let subjects = Vec::from_iter(BTreeSet::from_iter(subjects));
        (!subjects.is_empty()).then(|| {
            format!(
                "the role cannot see {}; ask a superuser if that matters, and see --verbose",
                subjects.join("; ")
            )
        })
    }

    /// Pass the worst first. Every kind appears, however low the limit is.
    pub(super) fn findings<'a>(
        &self,
        out: &mut dyn Write,
        prefix: &str,
        findings: impl IntoIterator<Item = &'a Finding>,
    ) -> io::Result<()> {
        for groups in split(group(findings), |it| it.first().cause.kind.clone()) {
            for group in groups.iter().take(self.limit) {
                let lines = if self.is_verbose {
                    group.all_lines()
                } else {
                    group.lines_with_hint(self.limit, "; --verbose shows all")
                };
                for line in lines {
                    writeln!(out, "{prefix}{line}")?;
                }
                for Step { purpose, commands } in group.steps(&self.scope, self.names_max) {
                    writeln!(out, "  {purpose}, run\n    {}", commands.join("\n    "))?;
                }
            }
            if let more @ 1.. = groups.len().saturating_sub(self.limit) {
                let more = counted(more, "more group");
                writeln!(
                    out,
                    "{prefix}and {more} of this kind, with another remote or remedy; --verbose shows all"
                )?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use georepl::__private::{Remedy, Renamed};

    use super::*;

    /// A new remedy does not compile until it has its place here.
    fn next(remedy: &Remedy) -> Option<Remedy> {
        let options = ["--map", "a/b=c/d", "--subscription", "a $(b)*"].map(Into::into).into();
        Some(match remedy {
            Remedy::Why => Remedy::ListQuarantine,
            Remedy::ListQuarantine => Remedy::Resend,
            Remedy::Resend => Remedy::Rejoin,
            Remedy::Rejoin => Remedy::Refill,
            Remedy::Refill => Remedy::Recopy,
            Remedy::Recopy => Remedy::Seek { to: "3:17".into() },
            Remedy::Seek { .. } => Remedy::AcceptGap,
            Remedy::AcceptGap => Remedy::Resume,
            Remedy::Resume => Remedy::Replicate { to: None, options },
            Remedy::Replicate { to: None, .. } => {
                Remedy::Replicate { to: Some("/my data/east".into()), options }
            }
            Remedy::Replicate { .. } => Remedy::Failover { options: options[..2].into() },
            Remedy::Failover { .. } => Remedy::Undo { options },
            Remedy::Undo { .. } => Remedy::ReplicateBack {
                removes: None,
                rename: Some(Renamed {
                    from: "persistent://a/b".into(),
                    to: "persistent://c/d".into(),
                }),
            },
            // `advice.rs` tests the commands of pulsar-admin.
            Remedy::ReplicateBack { .. }
            | Remedy::ResetAtRemote { .. }
            | Remedy::UnsubscribeAtRemote { .. } => Remedy::Clear,
            Remedy::Clear => Remedy::Remove,
            Remedy::Remove => Remedy::RemoveIfDrained,
            Remedy::RemoveIfDrained => return None,
        })
    }

    #[test]
    fn every_remedy_parses_as_a_command() {
        const SOURCE: &str = "pulsar://west:6650?token=env:TOKEN&admin=http://west:8080#west";
        let topics = Vec::from_iter((0..5).map(|n| format!("persistent://a/b/it's; $({n})")));
        let plain = View::new(Some(&Location::read(SOURCE.into()).unwrap()), false);
        let globs = Globs::new(vec!["persistent://a/*".into()], vec!["persistent://a/c/*".into()]);
        let views = [
            plain.clone().selected(&[], &Globs::default(), topics.iter()),
            plain.clone().selected(&[], &globs, topics.iter()),
            View { names_max: 1, ..plain.clone() },
            plain,
        ];
        for remedy in std::iter::successors(Some(Remedy::Why), next) {
            let finding = Finding::default().remote("east").remedy(remedy);
            let count = if finding.remedies == [Remedy::Refill] { 3 } else { topics.len() };
            let findings =
                Vec::from_iter(topics[..count].iter().map(|it| finding.clone().topic(&**it)));
            for view in &views {
                let commands =
                    group(&findings)[0].steps(&view.scope, view.names_max).remove(0).commands;
                assert!(!commands.is_empty(), "{finding:?}");
                for command in commands {
                    let words = shlex::split(
                        &command.replace("${EAST:?}", "pulsar://east?admin=http://east#east"),
                    )
                    .unwrap();
                    assert!(words.iter().any(|word| word == SOURCE), "{command}");
                    let parsed = crate::cli::args::command().try_get_matches_from(words);
                    assert!(parsed.is_ok(), "{command}: {parsed:?}");
                }
            }
        }
    }
}
