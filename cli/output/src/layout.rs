//! Fits text and table columns into the width of a terminal without splitting a word.

use unicode_width::UnicodeWidthStr;

pub const GAP: u16 = 2;
/// Rank of a column that is always shown. On a narrow terminal, the columns with the highest rank are hidden first.
pub const KEY_RANK: usize = 0;
/// Cells up to this width are never wrapped, which keeps values such as `2026-11-23 08:00:00 UTC` on one line.
const MAX_UNWRAPPED_WIDTH: usize = 23;

/// Width requirements and priority of a column.
pub struct Column {
    rank: usize,
    /// Width with long cells wrapped.
    min: usize,
    /// Width with no cell wrapped.
    max: usize,
}

impl Column {
    pub fn measure<'a>(cells: impl Iterator<Item = &'a str> + Clone, rank: usize) -> Self {
        let widest = |limit| {
            let lines = cells.clone().flat_map(|cell| wrap(cell, limit));
            lines.map(UnicodeWidthStr::width).max().unwrap_or(0)
        };
        Self {
            rank,
            min: widest(MAX_UNWRAPPED_WIDTH),
            max: widest(usize::MAX),
        }
    }
}

/// Returns the width at which to wrap each column, or `None` for a column that must be hidden.
///
/// Columns get space in order of rank. A column that is too wide is hidden, but later columns may still fit.
pub fn widths(columns: &[Column], terminal: usize) -> Vec<Option<usize>> {
    let gap = usize::from(GAP);
    let mut order: Vec<usize> = (0..columns.len()).collect();
    order.sort_by_key(|index| columns[*index].rank);
    let mut widths = vec![None; columns.len()];
    // Add one gap, because each column is counted with a trailing gap but the last column has none.
    let mut free = terminal + gap;
    for index in order {
        let column = &columns[index];
        // Wrap the first column only as a last resort: it names the row, and may be indented to show a hierarchy.
        let width = if index == 0 { column.max } else { column.min };
        if column.rank == KEY_RANK || width + gap <= free {
            widths[index] = Some(width.min(free.saturating_sub(gap)));
            free = free.saturating_sub(width + gap);
        }
    }
    // Wrapped columns share the remaining space equally.
    loop {
        let before = free;
        for (width, column) in widths.iter_mut().zip(columns) {
            if let Some(width) = width
                && *width < column.max
                && free > 0
            {
                *width += 1;
                free -= 1;
            }
        }
        if free == before {
            return widths;
        }
    }
}

/// Breaks text into lines at spaces. A word that is wider than `width` gets a line of its own.
pub fn wrap(text: &str, width: usize) -> Vec<&str> {
    let mut lines = Vec::new();
    for mut rest in text.split('\n') {
        while rest.width() > width {
            let mut ends = rest
                .match_indices(' ')
                .map(|(at, _)| at)
                .filter(|at| !rest[..*at].trim_end_matches(' ').is_empty());
            let Some(first) = ends.next() else { break };
            let fitting = ends.take_while(|at| rest[..*at].width() <= width);
            let (line, tail) = rest.split_at(fitting.last().unwrap_or(first));
            let (line, tail) = (line.trim_end_matches(' '), tail.trim_start_matches(' '));
            if tail.is_empty() {
                rest = line;
                break;
            }
            lines.push(line);
            rest = tail;
        }
        lines.push(rest);
    }
    lines
}

/// Truncates each word that is wider than `width`, adding an ellipsis.
pub fn shorten_words(text: &str, width: usize) -> String {
    let shorten = |word: &str| {
        if word.width() <= width {
            return word.to_owned();
        }
        let starts = word.char_indices().map(|(at, _)| &word[..at]);
        let start = starts.take_while(|start| start.width() < width).last();
        format!("{}…", start.unwrap_or_default())
    };
    text.split(' ').map(shorten).collect::<Vec<_>>().join(" ")
}
