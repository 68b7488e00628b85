//! Reads what is valid in a file that has mistakes.
//!
//! A daemon keeps its previous configuration after a failed reload. That is when an operator needs `status`
//! and `pause`, so a mistake keeps only those commands away that depend on its line.

use std::ops::Range;
use std::path::Path;

use georepl::Error;

use super::Config;
use super::document::{Document, Unparsed};

pub(crate) struct Salvaged {
    /// Without the invalid lines and tables.
    pub(crate) config: Config,
    /// The first mistake.
    pub(crate) error: Option<Error>,
    pub(crate) damage: Damage,
}

/// What the invalid lines may have said. Each variant includes the earlier ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Damage {
    /// They select no topic and define no remote.
    #[default]
    Elsewhere,
    /// A rule may have lost its exceptions.
    Exceptions,
    /// A rule or a remote may be missing.
    Tables,
}

impl Salvaged {
    /// Fails unless the line with the region is valid.
    pub(crate) fn read(path: &Path) -> Result<Self, Error> {
        match Config::read(path) {
            Ok(config) => {
                let error = config.check_rule_targets().err();
                let damage = error.as_ref().map_or(Damage::Elsewhere, |_| Damage::Tables);
                Ok(Self { config, error, damage })
            }
            Err(error) => {
                let salvaged = salvage(path, &std::fs::read(path).unwrap_or_default());
                let (config, damage) = salvaged.ok_or_else(|| error.clone())?;
                Ok(Self { config, error: Some(error), damage })
            }
        }
    }

    /// Fails if the file has this much damage, and says what to do `instead` of correcting it.
    pub(crate) fn refuse(&self, damage: Damage, instead: &str) -> Result<(), Error> {
        match self.error.as_ref().filter(|_| self.damage >= damage) {
            Some(error) => Err(Error::invalid(format!("{error}; correct the file, or {instead}"))),
            None => Ok(()),
        }
    }
}

fn salvage(path: &Path, bytes: &[u8]) -> Option<(Config, Damage)> {
    let mut bytes = bytes.to_vec();
    // These are all that UTF-16 adds to ASCII.
    bytes.retain(|byte| ![0, 0xfe, 0xff].contains(byte));
    let text = String::from_utf8_lossy(&bytes);
    let (mut lines, mut damage) = (Vec::from_iter(text.lines()), Damage::default());
    while let Err(Unparsed { line: Some(number), .. }) =
        Document::parse::<Config>(path, lines.join("\n").as_bytes())
        && lines.get(number - 1).is_some_and(|line| !line.is_empty())
    {
        let (invalid, lost) = extent(&lines, number - 1);
        lines[invalid].fill("");
        damage = damage.max(lost);
    }
    match Config::parse(path, lines.join("\n").as_bytes()) {
        Ok(config) => Some((config, damage)),
        Err(_) => {
            let mut top = text.lines().take_while(|line| !is_header(line));
            Some((top.find_map(|line| Config::parse(path, line.as_bytes()).ok())?, Damage::Tables))
        }
    }
}

/// The lines to leave out for a mistake in one of them. A mistake in a header costs its whole table.
fn extent(lines: &[&str], index: usize) -> (Range<usize>, Damage) {
    let header = lines[..=index].iter().rposition(|line| is_header(line));
    let end = (index + 1..lines.len()).find(|next| is_header(lines[*next])).unwrap_or(lines.len());
    let table = header.map_or("", |header| lines[header].trim().trim_start_matches(['[', ' ']));
    let is_unrelated = ["log", "http", "listener", "limits", "autorecovery", "retention"]
        .iter()
        .any(|name| table.starts_with(name));
    let invalid = if header == Some(index) { index..end } else { index..index + 1 };
    let has_key = |wanted: &[&str]| {
        lines[invalid.clone()].iter().any(|line| key(line).is_some_and(|key| wanted.contains(&key)))
    };
    let damage = if table.starts_with("retention") {
        Damage::Elsewhere
    } else if has_key(&["match", "to", "url", "rule", "remote"])
        || (table.starts_with("remote") && header == Some(index))
    {
        Damage::Tables
    } else if is_unrelated || !(table.starts_with("rule") || has_key(&["except"])) {
        Damage::Elsewhere
    } else if key(lines[index]).is_some() {
        Damage::Exceptions
    } else {
        // An item of a list, or a rule without its keys.
        Damage::Tables
    };
    (invalid, damage)
}

fn is_header(line: &str) -> bool {
    line.trim_start().starts_with('[')
}

fn key(line: &str) -> Option<&str> {
    Some(line.split_once('=')?.0.trim())
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "region = 'west'\n[log]\nlevel = 'info'\n[remote.east]\nurl = 'east'\npolicies = true\n\
        [[rule]]\nmatch = [\n'a/*',\n'b/*',\n]\nexcept = 'a/x/*'\nto = 'east'\n";

    #[test]
    fn mistake_costs_only_what_its_line_may_have_said() {
        for (right, wrong, damage, rules) in [
            ("level = 'info'", "level = 'info", Damage::Elsewhere, 1),
            ("[log]", "[lgo]", Damage::Elsewhere, 1),
            ("policies = true", "polices = true", Damage::Elsewhere, 1),
            ("except =", "exept =", Damage::Exceptions, 1),
            ("'b/*',", "b/*,", Damage::Tables, 1),
            ("match =", "mach =", Damage::Tables, 0),
            ("[[rule]]", "[[rules]]", Damage::Tables, 0),
            ("url =", "uri =", Damage::Tables, 1),
        ] {
            let (config, found) =
                salvage("f".as_ref(), FILE.replace(right, wrong).as_bytes()).unwrap();
            assert_eq!((found, config.rules.len()), (damage, rules), "{wrong}");
        }
        assert!(salvage("f".as_ref(), FILE.replace("region", "regoin").as_bytes()).is_none());
    }
}
