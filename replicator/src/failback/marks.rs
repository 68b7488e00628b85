//! Origin watermarks: how far a topic holds the log of each origin, by whatever route.

use std::sync::Arc;

use georepl_cursor::Position;

use super::Properties;
use super::id::Id;

/// Bounds the stored state. Producers choose the `replicate_to` lists.
const MARKS_MAX: usize = 256;

/// The messages that a watermark covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Audience {
    /// The origin sent them itself, so it left out none that is meant for this cluster.
    Any,
    /// Those with this checksum of `replicate_to`. The relaying cluster may never have had others.
    List(u32),
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Mark {
    pub(super) origin: Arc<str>,
    pub(super) audience: Audience,
    pub(super) id: Id,
}

/// Sorted, with one mark for each origin, audience and log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Marks(Vec<Mark>);

impl Marks {
    pub(super) fn iter(&self) -> impl Iterator<Item = &Mark> {
        self.0.iter()
    }

    pub(super) fn of<'a>(&'a self, origin: &'a str) -> impl Iterator<Item = Id> + 'a {
        self.iter().filter(move |mark| *mark.origin == *origin).map(|mark| mark.id)
    }

    pub(super) fn only(&self, origin: &str) -> Self {
        Self(self.iter().filter(|mark| *mark.origin == *origin).cloned().collect())
    }

    /// The last message of a log, for any audience.
    pub(super) fn last(&self, origin: &str, log: u64) -> Option<Id> {
        self.of(origin).filter(|id| id.log == log).max()
    }

    pub(super) fn covers(&self, origin: &str, audience: u32, log: u64, at: Position) -> bool {
        self.iter().any(|mark| {
            (*mark.origin == *origin && mark.id.log == log && mark.id.position >= at)
                && [Audience::Any, Audience::List(audience)].contains(&mark.audience)
        })
    }

    /// Whether no mark of `earlier` is missing or lower here.
    pub(super) fn includes(&self, earlier: &Self) -> bool {
        earlier.iter().all(|Mark { origin, audience, id }| {
            self.iter().any(|mark| {
                (&mark.origin, mark.audience, mark.id.log) == (origin, *audience, id.log)
                    && mark.id.position >= id.position
            })
        })
    }

    /// Returns false if there is no space for a new mark.
    #[must_use]
    pub(super) fn raise(&mut self, mark: &Mark) -> bool {
        fn key(mark: &Mark) -> (&str, Audience, u64) {
            (&mark.origin, mark.audience, mark.id.log)
        }
        match self.0.binary_search_by(|known| key(known).cmp(&key(mark))) {
            Ok(index) if self.0[index].id.position > mark.id.position => {}
            Ok(index) => self.0[index].id = mark.id,
            Err(_) if self.0.len() == MARKS_MAX => return false,
            Err(index) => self.0.insert(index, mark.clone()),
        }
        true
    }

    /// Moves the marks of one log back to `last`, as far as they are above it. `None` removes them.
    pub(super) fn lower(&mut self, origin: &str, log: u64, last: Option<Position>) {
        self.0.retain_mut(|mark| {
            if *mark.origin == *origin && mark.id.log == log && Some(mark.id.position) > last {
                let Some(position) = last else { return false };
                mark.id = Id { log, position, checksum: None };
            }
            true
        });
    }

    /// Each is named `PREFIX LOG/AUDIENCE/POSITION/ORIGIN`. Its value is the checksum, or -1.
    pub(super) fn to_properties(&self, prefix: &str) -> impl Iterator<Item = (String, i64)> {
        self.iter().map(move |Mark { origin, audience, id: Id { log, position, checksum } }| {
            let audience = match audience {
                Audience::Any => "*".to_owned(),
                Audience::List(checksum) => checksum.to_string(),
            };
            (
                format!("{prefix}{log}/{audience}/{position}/{origin}"),
                checksum.map_or(-1, i64::from),
            )
        })
    }

    /// The error is the name of an invalid property.
    pub(super) fn from_properties(prefix: &str, properties: &Properties) -> Result<Self, String> {
        let parse = |name: &str, value: i64| {
            let mut parts = name.splitn(4, '/');
            let log = parts.next()?.parse().ok()?;
            let audience = match parts.next()? {
                "*" => Audience::Any,
                checksum => Audience::List(checksum.parse().ok()?),
            };
            let (position, checksum) = (parts.next()?.parse().ok()?, u32::try_from(value).ok());
            let id = Id { log, position, checksum }.checked()?;
            Some(Mark { origin: parts.next()?.into(), audience, id })
        };
        let mut marks = Self::default();
        for (name, value) in properties {
            if let Some(rest) = name.strip_prefix(prefix)
                && !parse(rest, *value).is_some_and(|mark| marks.raise(&mark))
            {
                return Err(name.clone());
            }
        }
        Ok(marks)
    }
}

/// A position is stored in the name of a property.
pub(super) fn position_property(prefix: &str, position: Position) -> (String, i64) {
    (format!("{prefix}{position}"), 0)
}

pub(super) fn find_position(prefix: &str, properties: &Properties) -> Option<Position> {
    properties.keys().find_map(|name| name.strip_prefix(prefix)?.parse().ok())
}
