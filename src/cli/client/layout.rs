//! Fits tables and paragraphs to the terminal. It never splits a word, so names stay searchable.

use std::fmt;
use std::io::IsTerminal;

use comfy_table::presets::ASCII_BORDERS_ONLY_CONDENSED;
use textwrap::{Options, WordSplitter};

/// The first cell of a row with totals.
pub(super) const TOTAL: &str = "total";
const PIPE_WIDTH: usize = 120;
/// Text in a narrower column is hard to read.
const TEXT_WIDTH_MIN: usize = 40;

fn width() -> usize {
    let chosen = std::env::var("COLUMNS").ok().and_then(|it| it.parse().ok()).filter(|it| *it > 0);
    let of_terminal = || console::Term::stdout().size_checked().map(|(_, columns)| columns.into());
    chosen.or_else(of_terminal).unwrap_or(PIPE_WIDTH)
}

/// `None` in a pipe.
pub(super) fn height() -> Option<usize> {
    let rows = || console::Term::stdout().size().0.into();
    std::io::stdout().is_terminal().then(rows)
}

/// The rows that a report takes at the terminal.
pub(super) fn rows(text: &str) -> usize {
    let width = width();
    wrap_prose(text)
        .lines()
        .map(|line| console::measure_text_width(line).div_ceil(width).max(1))
        .sum()
}

fn wrapping(width: usize) -> Options<'static> {
    Options::new(width).break_words(false).word_splitter(WordSplitter::NoHyphenation)
}

/// Its further lines are indented.
pub(super) fn paragraph(text: &str) -> String {
    textwrap::fill(text, wrapping(width()).subsequent_indent("    "))
}

/// Wraps the lines that are too long, except those with a command to copy. Stored text can have one too.
pub(super) fn wrap_prose(text: &str) -> String {
    let width = width();
    let wrap = |line: &str| match console::measure_text_width(line) <= width
        || line.starts_with("    georepl ")
        || [" --region ", " --from "].iter().any(|flag| line.contains(flag))
    {
        true => format!("{line}\n"),
        false => paragraph(line) + "\n",
    };
    text.lines().map(wrap).collect()
}

#[derive(Clone)]
pub(super) struct Table {
    header: Vec<String>,
    rows: Vec<Vec<String>>,
    footer: Option<String>,
}

pub(super) fn table(header: &[&str]) -> Table {
    Table {
        header: header.iter().map(ToString::to_string).collect(),
        rows: Vec::new(),
        footer: None,
    }
}

impl Table {
    pub(super) fn add_row(&mut self, cells: impl IntoIterator<Item = impl ToString>) {
        let mut row = Vec::from_iter(cells.into_iter().map(|cell| cell.to_string()));
        row.resize(self.header.len(), String::new());
        self.rows.push(row);
    }

    pub(super) fn set_footer(&mut self, footer: String) {
        self.footer = Some(footer);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Removes the columns from `first` on that have only this value.
    pub(super) fn omit_columns(&mut self, first: usize, value: &str) {
        for column in (first..self.header.len()).rev() {
            if self.rows.iter().all(|row| row[column] == value) {
                for row in self.rows.iter_mut().chain([&mut self.header]) {
                    row.remove(column);
                }
            }
        }
    }

    /// The first layout that fits.
    fn fit(mut self, width: usize) -> String {
        let excess = |text: &str| text.lines().next().map_or(0, str::len).saturating_sub(width);
        let plain = self.grid((1, 1));
        if excess(&plain) == 0 {
            return plain;
        }
        self.omit_columns(1, "");
        let list = self.list(width);
        self.narrow_last_column(excess(&self.grid((1, 0))));
        let tight = self.grid((1, 0));
        if excess(&tight) == 0 { tight } else { list }
    }

    fn narrow_last_column(&mut self, by: usize) {
        let cells = Vec::from_iter(self.rows.iter_mut().filter_map(|row| row.last_mut()));
        let widest = cells.iter().map(|cell| console::measure_text_width(cell)).max().unwrap_or(0);
        for cell in cells {
            *cell = textwrap::fill(cell, wrapping(widest.saturating_sub(by).max(TEXT_WIDTH_MIN)));
        }
    }

    fn grid(&self, padding: (u16, u16)) -> String {
        let mut grid = comfy_table::Table::new();
        grid.load_style(ASCII_BORDERS_ONLY_CONDENSED).set_header(&self.header).add_rows(&self.rows);
        let last = self.header.len() - 1;
        for column in grid.column_iter_mut().take(last) {
            column.set_padding(padding);
        }
        grid.to_string()
    }

    /// Each row as a paragraph under its first cell.
    fn list(&self, width: usize) -> String {
        let mut lines = Vec::new();
        let mut heading = "";
        for row in &self.rows {
            if !row[0].is_empty() && row[0] != heading {
                heading = &row[0];
                lines.push(if heading == TOTAL {
                    TOTAL.into()
                } else {
                    format!("{} {heading}", self.header[0])
                });
            }
            let fields = self.header.iter().zip(row).skip(1).filter(|(_, cell)| !cell.is_empty());
            let text =
                Vec::from_iter(fields.map(|(name, cell)| format!("{name}: {cell}"))).join(", ");
            lines.push(textwrap::fill(
                &text,
                wrapping(width).initial_indent("  ").subsequent_indent("    "),
            ));
        }
        lines.join("\n")
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.clone().fit(width()))?;
        self.footer.iter().try_for_each(|footer| write!(f, "\n{footer}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_fits_any_width_and_keeps_every_word() {
        const TOPIC: &str = "persistent://shop/eu/orders-partition-12";
        let mut rows = table(&["topic", "unused", "backlog", "reason"]);
        rows.add_row([TOPIC, "", "123456", &["under-replicated"; 9].join(" ")]);
        for width in 50..250 {
            let text = rows.clone().fit(width);
            assert!(text.lines().all(|line| line.len() <= width), "{width}\n{text}");
            assert_eq!(
                [TOPIC, "123456", "under-replicated"].map(|it| text.matches(it).count()),
                [1, 1, 9]
            );
            assert!(width < 100 || text.starts_with('+'), "{text}");
        }
    }
}
