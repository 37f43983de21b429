//! Formats plain text tables, with columns separated by spaces and no borders.

use comfy_table::{CellAlignment, ColumnConstraint, Table, presets};

/// Lays out `rows` under `header`; the columns in `numbers` are aligned to the right.
pub(crate) fn table<const N: usize>(
    header: [&str; N],
    rows: Vec<[String; N]>,
    numbers: &[usize],
) -> String {
    table_without(header, rows, numbers, &[])
}

/// Like [`table`], but leaves out the columns in `hidden`, which must not include the last.
pub(crate) fn table_without<const N: usize>(
    header: [&str; N],
    rows: Vec<[String; N]>,
    numbers: &[usize],
    hidden: &[usize],
) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_header(header);
    table.add_rows(rows);
    for (index, column) in table.column_iter_mut().enumerate() {
        let last = index + 1 == N;
        column.set_padding((0, if last { 0 } else { 2 }));
        if hidden.contains(&index) {
            column.set_constraint(ColumnConstraint::Hidden);
        }
        if numbers.contains(&index) {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    table.trim_fmt()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hidden_column_takes_no_space() {
        let rows = vec![["1", "2", "3"].map(str::to_owned)];
        assert_eq!(table_without(["a", "b", "c"], rows, &[], &[1]), "a  c\n1  3");
    }

    #[test]
    fn numbers_are_right_aligned_and_lines_have_no_trailing_spaces() {
        let rows = vec![["a".to_owned(), "1000".to_owned()], ["bcd".to_owned(), "7".to_owned()]];
        assert_eq!(table(["", "n"], rows, &[1]), "        n\na    1000\nbcd     7");
    }
}
