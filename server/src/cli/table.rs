//! Formats tables for a terminal.

use unicode_width::UnicodeWidthStr as _;

use althing_admin::telemetry::Printable;

/// Formats a table. Each column is as wide as its widest cell. There are two spaces between columns, and none at the end of a
/// line.
pub(super) fn table(head: &[&'static str], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    Table::new(head).part(rows)
}

/// A table that is printed in parts, so it can have any length. Each column is as wide as its widest cell so far.
pub(super) struct Table {
    head: Option<Vec<String>>,
    widths: Vec<usize>,
}

impl Table {
    pub(super) fn new(head: &[&'static str]) -> Self {
        let cells = head.iter().map(|cell| (*cell).to_owned()).collect();
        Table { head: (!head.is_empty()).then_some(cells), widths: Vec::new() }
    }

    /// Formats the next rows. The first part also contains the header.
    pub(super) fn part(&mut self, rows: impl IntoIterator<Item = Vec<String>>) -> String {
        self.format(&mut rows.into_iter())
    }

    fn format(&mut self, rows: &mut dyn Iterator<Item = Vec<String>>) -> String {
        // Cells can have texts of users, such as the name of a room.
        let escape = |row: Vec<String>| row.iter().map(|cell| Printable(cell).to_string()).collect();
        let lines: Vec<Vec<String>> = self.head.take().into_iter().chain(rows.map(escape)).collect();
        for line in &lines {
            self.widths.resize(self.widths.len().max(line.len()), 0);
            for (width, cell) in self.widths.iter_mut().zip(line) {
                *width = cell.width().max(*width);
            }
        }

        // `format!` would pad by the number of characters, but some take two columns or none.
        let pad = |(cell, width): (&String, &usize)| format!("{cell}{}", " ".repeat(width - cell.width()));
        let line = |row: &Vec<String>| {
            let cells: Vec<String> = row.iter().zip(&self.widths).map(pad).collect();
            format!("{}\n", cells.join("  ").trim_end())
        };
        lines.iter().map(line).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_of_later_parts_stay_aligned() {
        let row = |cells: [&str; 2]| [cells.map(str::to_owned).to_vec()];
        let mut table = Table::new(&["A", "B"]);
        assert_eq!(table.part(row(["long", "x"])), "A     B\nlong  x\n");
        assert_eq!(table.part(row(["s", "y"])), "s     y\n");
    }

    #[test]
    fn wide_and_combining_characters_keep_columns_aligned() {
        let rows = ["会议", "e\u{301}", "abc"].map(|name| vec![name.to_owned(), "x".to_owned()]);
        assert_eq!(table(&[], rows), "会议  x\ne\u{301}     x\nabc   x\n");
    }

    #[test]
    fn a_cell_cannot_control_the_terminal() {
        assert_eq!(table(&[], [vec!["a\n\u{9b}".to_owned()]]), "a\\n\\u{9b}\n");
    }
}
