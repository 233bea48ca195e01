//! Tables for people: columns of text, aligned.

use crate::text::escaped;

/// Rows of cells under a header; a column is as wide as its widest cell.
pub struct Table {
    rows: Vec<Vec<String>>,
}

impl Table {
    /// A table with these column names.
    pub fn new(header: &[&str]) -> Table {
        Table { rows: vec![header.iter().map(|cell| cell.to_string()).collect()] }
    }

    /// Puts a column before the others, unless none of its cells has a value.
    pub fn led_by(mut self, header: &str, cells: Vec<Option<&String>>) -> Table {
        if cells.iter().any(Option::is_some) {
            let cells = cells.into_iter().map(|cell| cell.map_or("-", String::as_str));
            self.rows
                .iter_mut()
                .zip(std::iter::once(header).chain(cells))
                .for_each(|(row, cell)| row.insert(0, escaped(cell)));
        }
        self
    }

    /// Removes those of the named columns that have only dashes and question marks.
    pub fn without_empty(mut self, optional: &[&str]) -> Table {
        for column in (0..self.rows[0].len()).rev() {
            let is_empty = self.rows[1..].iter().all(|row| ["-", "?"].contains(&row[column].as_str()));
            if is_empty && optional.contains(&self.rows[0][column].as_str()) {
                self.rows.iter_mut().for_each(|row| drop(row.remove(column)));
            }
        }
        self
    }

    /// Adds a row; it has as many cells as the header. Control characters are escaped.
    pub fn row(&mut self, cells: impl IntoIterator<Item = String>) {
        let cells: Vec<String> = cells.into_iter().map(|cell| escaped(&cell)).collect();
        assert_eq!(cells.len(), self.rows[0].len(), "a row has a cell for each column");
        self.rows.push(cells);
    }
}

impl std::fmt::Display for Table {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let width =
            |column: usize| self.rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
        let widths: Vec<usize> = (0..self.rows[0].len()).map(width).collect();
        for row in &self.rows {
            let cells: Vec<String> =
                row.iter().zip(&widths).map(|(cell, width)| format!("{cell:<width$}")).collect();
            writeln!(f, "{}", cells.join("  ").trim_end())?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::Table;

    #[test]
    fn columns_are_as_wide_as_their_widest_cell() {
        let mut table = Table::new(&["NAME", "SIZE"]);
        table.row(["a-long-name".to_string(), "1".to_string()]);
        assert_eq!(table.to_string(), "NAME         SIZE\na-long-name  1\n");
    }

    #[test]
    fn only_optional_columns_without_a_value_are_removed() {
        let mut table = Table::new(&["A", "B", "C"]);
        table.row(["-", "-", "-"].map(String::from));
        table.row(["-", "?", "1"].map(String::from));
        assert_eq!(table.without_empty(&["B", "C"]).to_string(), "A  C\n-  -\n-  1\n");
    }
}
