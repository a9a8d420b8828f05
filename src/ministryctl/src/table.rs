//! Tables that fit the terminal. In a pipe or a file they have no borders, and each row is one line.

use std::io::IsTerminal;
use std::ops::RangeInclusive;

use comfy_table::{ContentArrangement, presets};
use ministry_types::text::printable;

/// Limits of the width on a terminal. Narrower tables would be unreadable.
const TERMINAL_COLUMNS: RangeInclusive<u16> = 60..=160;
/// On a terminal with fewer columns, the space between cells is needed for whole addresses.
pub const NARROW_BELOW: u16 = 100;

/// Returns the columns and rows of the terminal. Some terminals do not tell their size.
pub fn terminal_size() -> (u16, u16) {
    let size = crossterm::terminal::size().ok();
    size.filter(|(columns, rows)| *columns > 0 && *rows > 0).unwrap_or((80, 24))
}

/// Returns the width at which the output is wrapped. `None`: it is read by programs such as `grep`.
pub fn columns() -> Option<u16> {
    // Unit tests must not depend on the terminal in which they run.
    if cfg!(test) {
        return Some(100);
    }
    let width = || terminal_size().0.clamp(*TERMINAL_COLUMNS.start(), *TERMINAL_COLUMNS.end());
    std::io::stdout().is_terminal().then(width)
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
    styled(headings, columns())
}

fn styled(headings: &[&str], columns: Option<u16>) -> Table {
    let mut table = comfy_table::Table::new();
    table.load_style(if columns.is_some() { presets::UTF8_BORDERS_ONLY } else { presets::NOTHING });
    table.set_header(headings.iter().copied());
    if let Some(columns) = columns {
        table.set_content_arrangement(ContentArrangement::Dynamic).set_width(columns);
        // This style has a blank between the columns already.
        for (number, column) in table.column_iter_mut().enumerate() {
            let is_padded = columns >= NARROW_BELOW || number + 1 == headings.len();
            column.set_padding(((number == 0).into(), is_padded.into()));
        }
    }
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
        for columns in [60, 100, 160] {
            let mut table = styled(&["NODE", "TEXT", "REASON"], Some(columns));
            table.add_row(["abcdef01", &"word ".repeat(60), &"x".repeat(300)]);
            table.add_row(["é".repeat(80), "日本".repeat(40), String::new()]);
            for line in text(&table).lines() {
                assert!(line.chars().count() <= usize::from(columns), "{line}");
            }
        }
    }
}
