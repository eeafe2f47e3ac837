//! Tables for people. Columns by two spaces, no lines: they read well and cut well.

use super::paint::{Paint, state_colour};
use comfy_table::{
    Attribute, Cell, Color, ColumnConstraint, ContentArrangement, Table, Width, presets,
};

/// Spaces between columns.
const GAP: u16 = 2;
/// As long as `succeeded` and `cancelled`.
const SHORT_WORD: u16 = 9;

/// A table with a heading; empty cells show `-`. A column headed `state` is coloured by what it says.
pub fn table(heading: &[&str], rows: Vec<Vec<String>>, paint: Paint) -> String {
    let titles: Vec<String> = heading.iter().map(|title| title.to_uppercase()).collect();
    titled(&titles, heading, rows, paint)
}

/// A table whose columns are named by values, which keep their case.
pub fn table_of_values(heading: &[&str], rows: Vec<Vec<String>>, paint: Paint) -> String {
    let titles: Vec<String> = heading.iter().map(|title| (*title).to_owned()).collect();
    titled(&titles, heading, rows, paint)
}

fn titled(titles: &[String], heading: &[&str], rows: Vec<Vec<String>>, paint: Paint) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    match paint.columns {
        // What is too wide goes on below within its own column, not below the first.
        Some(columns) => table
            .set_content_arrangement(ContentArrangement::Dynamic)
            .set_width(columns),
        None => table.set_content_arrangement(ContentArrangement::Disabled),
    };
    if paint.on {
        table.enforce_styling();
    } else {
        table.force_no_tty();
    }
    table.set_header(
        titles
            .iter()
            .map(|title| Cell::new(title).add_attribute(Attribute::Bold)),
    );
    let whole = paint
        .columns
        .map(|columns| whole_words(titles, &rows, columns));
    for row in rows {
        table.add_row(row.into_iter().zip(heading).map(|(text, title)| {
            let cell = Cell::new(if text.is_empty() { "-" } else { &text });
            match state_colour(&text).filter(|_| *title == "state") {
                Some(colour) => cell.fg(Color::AnsiValue(colour)),
                None => cell,
            }
        }));
    }
    for column in table.column_iter_mut() {
        column.set_padding((0, GAP));
    }
    let whole = whole.into_iter().flatten();
    for (column, width) in table.column_iter_mut().zip(whole) {
        column.set_constraint(ColumnConstraint::LowerBoundary(Width::Fixed(width + GAP)));
    }
    trimmed(&table.to_string())
}

/// How wide each column has to be for no word in it to be broken. Where there is no room for that, long words give way,
/// names last; short ones (ids, states, sums) and headings never do.
fn whole_words(titles: &[String], rows: &[Vec<String>], columns: u16) -> Vec<u16> {
    let longest = |text: &String| {
        let words = text.split_whitespace().map(|word| word.chars().count());
        u16::try_from(words.max().unwrap_or(0)).map_or(columns, |width| width.min(columns))
    };
    let headings: Vec<u16> = titles.iter().map(longest).collect();
    let mut widths = headings.clone();
    for row in rows {
        for (width, text) in widths.iter_mut().zip(row) {
            *width = longest(text).max(*width);
        }
    }
    let least: Vec<u16> = widths
        .iter()
        .zip(headings)
        .map(|(width, heading)| match *width {
            short @ ..=SHORT_WORD => short,
            _ => heading,
        })
        .collect();
    let fits = |widths: &[u16]| {
        let all: u32 = widths.iter().map(|width| u32::from(width + GAP)).sum();
        all <= u32::from(columns)
    };
    while !fits(&widths) {
        let widest = (0..widths.len())
            .filter(|column| widths[*column] > least[*column])
            .max_by_key(|column| (titles[*column] != "NAME", widths[*column]));
        match widest {
            Some(column) => widths[column] -= 1,
            None => break,
        }
    }
    widths
}

/// Columns of the terminal that standard output is.
pub fn terminal_columns() -> Option<u16> {
    Table::new().width()
}

/// Names and values, one pair a line; pairs without a value are left out.
pub fn pairs(rows: &[(&str, String)]) -> String {
    let width = rows
        .iter()
        .filter(|(_, value)| !value.is_empty())
        .map(|(name, _)| name.len())
        .max()
        .unwrap_or(0);
    let mut text = String::new();
    for (name, value) in rows.iter().filter(|(_, value)| !value.is_empty()) {
        for (index, line) in value.lines().enumerate() {
            let name = if index == 0 { *name } else { "" };
            text.push_str(format!("{name:width$}  {line}").trim_end());
            text.push('\n');
        }
    }
    text
}

/// Lines moved right.
pub fn indented(text: &str) -> String {
    text.lines().map(|line| format!("  {line}\n")).collect()
}

fn trimmed(text: &str) -> String {
    text.lines()
        .map(|line| format!("{}\n", line.trim_end()))
        .collect()
}

/// What a workload or another user named must not steer the terminal, nor break a row.
pub fn plain(text: &str) -> String {
    text.chars()
        .map(|c| match c {
            '\t' | '\n' | '\r' => ' ',
            c if c.is_control() => '\u{fffd}',
            c => c,
        })
        .collect()
}

/// A cell of a CSV, quoted by RFC 4180 where it must be.
pub fn csv_cell(text: &str) -> String {
    // A leading = + - @ makes a spreadsheet compute what another user wrote.
    let guarded = if text.starts_with(['=', '+', '-', '@']) {
        format!("'{text}")
    } else {
        text.to_owned()
    };
    if guarded.contains([',', '"', '\n', '\r']) {
        format!("\"{}\"", guarded.replace('"', "\"\""))
    } else {
        guarded
    }
}

/// Text that stays text in HTML and SVG.
pub fn markup(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
        .replace('"', "&quot;")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_words_give_way_before_names_do_and_headings_never() {
        let titles = ["NAME", "STATE", "DEVICES"].map(str::to_owned);
        let row = ["finetune-llama", "succeeded", "2 (simulated-by-hand)"].map(str::to_owned);
        let widths = |columns| whole_words(&titles, &[row.to_vec()], columns);
        assert_eq!(widths(80), [14, 9, 19]);
        assert_eq!(widths(40), [14, 9, 11]);
        assert_eq!(widths(34), [12, 9, 7]);
        assert_eq!(widths(10), [4, 9, 7]);
    }
}
