//! A table of counts by topic. It adds up partitions, and shows the worst rows and the totals if it is long.

use std::cmp::Reverse;

use georepl::__private::{counted, root, split};

use super::layout::{TOTAL, Table, table};
use super::view::View;

/// A longer table ends with its totals.
const ROWS_WITHOUT_TOTAL: usize = 5;

#[derive(Clone)]
pub(super) enum Cell {
    /// Partitions share a row only if it is equal.
    Text(String),
    /// `None` if it is unknown.
    Count(Option<u64>),
    /// It is shown only in the row of a single partition.
    Position(String),
    /// A row shows the greatest.
    Time(Option<String>),
}

#[derive(Clone)]
pub(super) struct Row {
    pub(super) topic: String,
    pub(super) cells: Vec<Cell>,
    /// A rank, and an amount that partitions add up. The rows with the greatest stay in a table that is cut.
    pub(super) severity: [u64; 2],
}

/// The header starts with the topic's column.
pub(super) fn summarize(header: &[&str], mut rows: Vec<Row>, view: &View) -> Table {
    let total = rows.iter().cloned().reduce(Row::plus);
    if !view.is_verbose {
        let alike = split(&rows, |it| (root(&it.topic), it.texts()));
        rows = alike.iter().map(|partitions| add_up(partitions)).collect();
    }
    let hidden = rows.len().saturating_sub(view.limit);
    let total = total.filter(|_| hidden > 0 || rows.len() > ROWS_WITHOUT_TOTAL);
    let mut table = table(header);
    if hidden > 0 {
        rows.sort_by_key(|it| Reverse(it.severity));
        rows.truncate(view.limit);
        table.set_footer(format!(
            "worst first, without {}; --verbose shows all",
            counted(hidden, "more row")
        ));
    }
    rows.extend(total.map(|it| Row { topic: TOTAL.into(), ..it }));
    for Row { topic, cells, .. } in rows {
        table.add_row([topic].into_iter().chain(cells.into_iter().map(Cell::into_text)));
    }
    table
}

fn add_up(partitions: &[&Row]) -> Row {
    let mut sum = partitions.iter().copied().cloned().reduce(Row::plus).expect("a set has a row");
    if partitions.len() > 1 {
        sum.topic = format!("{} ({} partitions)", root(&sum.topic), partitions.len());
    }
    sum
}

impl Row {
    fn texts(&self) -> Vec<&str> {
        let texts = self.cells.iter().map(|cell| match cell {
            Cell::Text(text) => text,
            Cell::Count(None) => "unknown",
            _ => "",
        });
        texts.collect()
    }

    fn plus(self, other: Self) -> Self {
        let cells = self.cells.into_iter().zip(other.cells).map(|(a, b)| a.plus(b)).collect();
        let severity = [
            self.severity[0].max(other.severity[0]),
            self.severity[1].saturating_add(other.severity[1]),
        ];
        Self { topic: self.topic, cells, severity }
    }
}

impl Cell {
    pub(super) const EMPTY: Self = Self::Text(String::new());

    pub(super) const fn count(count: u64) -> Self {
        Self::Count(Some(count))
    }

    fn plus(self, other: Self) -> Self {
        match (self, other) {
            (Self::Count(a), Self::Count(b)) => {
                Self::Count(a.zip(b).map(|(a, b)| a.saturating_add(b)))
            }
            (count @ Self::Count(_), _) | (_, count @ Self::Count(_)) => count,
            (Self::Time(a), Self::Time(b)) => Self::Time(a.max(b)),
            (Self::Text(a), Self::Text(b)) if a == b => Self::Text(a),
            _ => Self::EMPTY,
        }
    }

    fn into_text(self) -> String {
        match self {
            Self::Text(text) | Self::Position(text) | Self::Time(Some(text)) => text,
            Self::Count(Some(count)) => count.to_string(),
            Self::Count(None) | Self::Time(None) => "unknown".into(),
        }
    }
}
