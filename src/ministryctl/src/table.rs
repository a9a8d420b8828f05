//! Tables that fit the terminal, or 100 columns without borders if standard output is none.

use std::io::IsTerminal;
use std::ops::RangeInclusive;

use comfy_table::{ContentArrangement, presets};
use ministry_types::text::printable;

/// Width of a table that does not go to a terminal.
const COLUMNS: u16 = 100;
/// Limits of the width on a terminal. Narrower tables would be unreadable.
const TERMINAL_COLUMNS: RangeInclusive<u16> = 60..=160;

/// Returns the columns and rows of the terminal. Some terminals do not tell their size.
pub fn terminal_size() -> (u16, u16) {
    let size = crossterm::terminal::size().ok();
    size.filter(|(columns, rows)| *columns > 0 && *rows > 0).unwrap_or((80, 24))
}

/// Returns the width of the output.
pub fn columns() -> u16 {
    match std::io::stdout().is_terminal() {
        true => terminal_size().0.clamp(*TERMINAL_COLUMNS.start(), *TERMINAL_COLUMNS.end()),
        false => COLUMNS,
    }
}

/// A table whose cells are escaped.
#[derive(Debug)]
pub struct Table(comfy_table::Table);

impl Table {
    /// Appends a row.
    pub fn add_row(&mut self, cells: impl IntoIterator<Item = impl AsRef<str>>) {
        self.0.add_row(cells.into_iter().map(|cell| printable(cell.as_ref())));
    }
}

/// Creates a table with these headings.
pub fn table(headings: &[&str]) -> Table {
    styled(headings, std::io::stdout().is_terminal(), columns())
}

fn styled(headings: &[&str], terminal: bool, columns: u16) -> Table {
    let mut table = comfy_table::Table::new();
    let style = if terminal { presets::UTF8_BORDERS_ONLY } else { presets::NOTHING };
    table.load_style(style);
    table.set_content_arrangement(ContentArrangement::Dynamic).set_width(columns);
    table.set_header(headings.iter().copied());
    Table(table)
}

/// Renders a table without trailing spaces.
pub fn text(table: &Table) -> String {
    let lines = table.0.lines().map(|line| line.trim_end().to_owned() + "\n");
    lines.collect()
}

/// Formats a list as one cell.
pub fn list(items: &[String]) -> String {
    match items {
        [] => "-".to_owned(),
        items => items.join(", "),
    }
}

/// Formats a value, or `-` if there is none.
pub fn or_dash<T: ToString>(value: Option<T>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_fits_whatever_is_in_it() {
        for (terminal, columns) in [(false, COLUMNS), (true, 60), (true, 160)] {
            let mut table = styled(&["NODE", "TEXT", "REASON"], terminal, columns);
            table.add_row(["abcdef01", &"word ".repeat(60), &"x".repeat(300)]);
            table.add_row(["é".repeat(80), "日本".repeat(40), String::new()]);
            for line in text(&table).lines() {
                assert!(line.chars().count() <= usize::from(columns), "{line}");
            }
        }
    }
}
