//! Borderless text tables with two spaces between columns, easy to read and to process with shell tools.

use super::layout::{self, GAP, KEY_RANK, wrap};
use super::paint::{Paint, state_colour};
use comfy_table::{Attribute, Cell, Color, ContentArrangement, Table, presets};

/// Ends the bold text of a heading.
const RESET: &str = "\x1b[0m";

/// Renders a table. A narrow terminal hides the rightmost columns first. Empty cells show `-`, and a `state` column is
/// coloured by value.
pub fn table(heading: &[&str], rows: Vec<Vec<String>>, paint: Paint) -> String {
    let ranked: Vec<(&str, usize)> = heading.iter().copied().zip(KEY_RANK..).collect();
    ranked_table(&ranked, rows, paint)
}

/// Renders a [`table`] with ranked columns. A narrow terminal hides the highest ranks first, and never rank 0.
pub fn ranked_table(heading: &[(&str, usize)], rows: Vec<Vec<String>>, paint: Paint) -> String {
    let titles = heading.iter().map(|(title, _)| title.to_uppercase());
    render(titles.collect(), heading, rows, paint)
}

/// Renders a [`table`] without upper-casing the headings. Use it when the headings are data values, not labels.
pub fn table_of_values(heading: &[&str], rows: Vec<Vec<String>>, paint: Paint) -> String {
    let titles = heading.iter().map(|title| (*title).to_owned());
    let ranked: Vec<(&str, usize)> = heading.iter().copied().zip(KEY_RANK..).collect();
    render(titles.collect(), &ranked, rows, paint)
}

/// Renders a comparison with labels in the first column and one column per item. No item may be hidden, so a narrow
/// terminal gets a separate table for each.
pub fn side_by_side(heading: &[&str], rows: Vec<Vec<String>>, paint: Paint) -> String {
    let titles: Vec<String> = heading.iter().map(|title| (*title).to_owned()).collect();
    if !widths(&titles, &rows, KEY_RANK.., paint).contains(&None) {
        return table_of_values(heading, rows, paint);
    }
    let item = |index: usize| {
        let pick = |row: &Vec<String>| vec![row[0].clone(), row[index].clone()];
        let both = [(heading[0], KEY_RANK), (heading[index], KEY_RANK)];
        render(pick(&titles), &both, rows.iter().map(pick).collect(), paint)
    };
    (1..heading.len()).map(item).collect::<Vec<_>>().join("\n")
}

/// Truncates a name for terminal output, so that one long name cannot make its column too wide to be shown.
pub fn short_name(name: &str, paint: Paint) -> String {
    match paint.columns {
        Some(columns) => layout::shorten_words(name, usize::from(columns / 3).max(20)),
        None => name.to_owned(),
    }
}

/// Returns the width at which to wrap each column, or `None` for a column that must be hidden.
fn widths(
    titles: &[String],
    rows: &[Vec<String>],
    ranks: impl Iterator<Item = usize>,
    paint: Paint,
) -> Vec<Option<usize>> {
    let Some(terminal) = paint.columns else {
        return vec![Some(usize::MAX); titles.len()];
    };
    let column = |(index, rank): (usize, usize)| {
        let cells = [titles].into_iter().chain(rows.iter().map(Vec::as_slice));
        let cells = cells.filter_map(|row| row.get(index));
        layout::Column::measure(cells.map(String::as_str), rank)
    };
    let columns: Vec<_> = (0..titles.len()).zip(ranks).map(column).collect();
    layout::widths(&columns, terminal.into())
}

fn render(
    titles: Vec<String>,
    heading: &[(&str, usize)],
    mut rows: Vec<Vec<String>>,
    paint: Paint,
) -> String {
    for cell in rows.iter_mut().flatten().filter(|cell| cell.is_empty()) {
        cell.push('-');
    }
    let terminal = paint.columns.map(usize::from);
    let widths = widths(&titles, &rows, heading.iter().map(|(_, rank)| *rank), paint);
    let cell = |text: &str, width: Option<usize>| Some(Cell::new(wrap(text, width?).join("\n")));

    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    // Disable comfy-table's wrapping, because it breaks lines inside words.
    table.set_content_arrangement(ContentArrangement::Disabled);
    if paint.on {
        table.enforce_styling();
    } else {
        table.force_no_tty();
    }
    let header = titles.iter().zip(&widths);
    table.set_header(
        header
            .filter_map(|(title, width)| cell(title, *width))
            .map(|title| title.add_attribute(Attribute::Bold)),
    );
    for row in &rows {
        let cells = row.iter().zip(heading).zip(&widths);
        table.add_row(cells.filter_map(|((text, (title, _)), width)| {
            let cell = cell(text, *width)?;
            Some(match state_colour(text).filter(|_| *title == "state") {
                Some(colour) => cell.fg(Color::AnsiValue(colour)),
                None => cell,
            })
        }));
    }
    let visible = widths.iter().flatten().count();
    for (index, column) in table.column_iter_mut().enumerate() {
        column.set_padding((0, if index + 1 == visible { 0 } else { GAP }));
    }
    let mut text = trim_line_ends(&table.to_string());

    let hidden = titles.iter().zip(&widths);
    let hidden: Vec<&str> = hidden
        .filter(|(_, width)| width.is_none())
        .map(|(title, _)| title.as_str())
        .collect();
    if let Some(terminal) = terminal.filter(|_| !hidden.is_empty()) {
        let note = format!("hidden: {} (widen, pipe or use --json)", hidden.join(", "));
        for line in wrap(&note, terminal) {
            text += &(paint.dim(line) + "\n");
        }
    }
    text
}

/// Returns the width of the terminal on standard output, if known.
pub fn terminal_columns() -> Option<u16> {
    Table::new().width().filter(|columns| *columns > 0)
}

/// Formats aligned name-value pairs, one per line, skipping empty values.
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

/// Indents each line by two spaces.
pub fn indented(text: &str) -> String {
    text.lines().map(|line| format!("  {line}\n")).collect()
}

/// Removes trailing padding from each line, including padding before a colour reset.
fn trim_line_ends(text: &str) -> String {
    let line = |line: &str| match line.strip_suffix(RESET) {
        Some(line) => format!("{}{RESET}\n", line.trim_end()),
        None => format!("{}\n", line.trim_end()),
    };
    text.lines().map(line).collect()
}

/// Replaces control characters, so that untrusted text cannot inject escape sequences or break a row.
pub fn plain(text: &str) -> String {
    text.chars()
        .map(|c| match c {
            '\t' | '\n' | '\r' => ' ',
            c if c.is_control() => '\u{fffd}',
            c => c,
        })
        .collect()
}

/// Escapes a CSV field, quoting it as RFC 4180 requires.
pub fn csv_cell(text: &str) -> String {
    // Prevent formula injection: spreadsheets evaluate cells that start with = + - or @.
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

pub fn escape_markup(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
        .replace('"', "&quot;")
}

#[cfg(test)]
mod tests;
