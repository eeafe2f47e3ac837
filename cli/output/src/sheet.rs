//! Table export. Spreadsheets parse CSV according to their locale: `12.50` may become text or a date, and the comma may
//! not be a separator. [`spreadsheet`] writes a locale-independent format.

use super::tables::{csv_cell, plain};
use platform_proto::http::exact_amount;

#[derive(Debug, Clone)]
pub enum Cell {
    /// Text that must not be interpreted as a number, date or formula.
    Text(String),
    Integer(u64),
    /// A decimal number stored in millionths: 1,500,000 means 1.5.
    Micro(u64),
}

#[derive(Debug, Clone)]
pub struct Sheet {
    pub heading: Vec<String>,
    pub rows: Vec<Vec<Cell>>,
}

impl Sheet {
    fn lines(&self, separator: &str, write: fn(&Cell) -> String) -> String {
        let heading: Vec<Cell> = self.heading.iter().cloned().map(Cell::Text).collect();
        let line =
            |row: &Vec<Cell>| row.iter().map(write).collect::<Vec<_>>().join(separator) + "\r\n";
        [&heading].into_iter().chain(&self.rows).map(line).collect()
    }
}

/// Formats the sheet as RFC 4180 CSV with decimal points.
pub fn csv(sheet: &Sheet) -> String {
    sheet.lines(",", |cell| match cell {
        Cell::Text(text) => csv_cell(text),
        Cell::Integer(number) => number.to_string(),
        Cell::Micro(micro) => exact_amount(*micro),
    })
}

/// Formats the sheet as tab-separated UTF-16, which Excel splits into columns in every locale. Fractions are written as
/// division formulas to avoid a decimal mark.
pub fn spreadsheet(sheet: &Sheet) -> Vec<u8> {
    let text = sheet.lines("\t", |cell| match cell {
        Cell::Text(text) => text_cell(text),
        Cell::Integer(number) => number.to_string(),
        Cell::Micro(micro) => format!("={micro}/1000000"),
    });
    "\u{feff}"
        .encode_utf16()
        .chain(text.encode_utf16())
        .flat_map(u16::to_le_bytes)
        .collect()
}

fn text_cell(text: &str) -> String {
    // `="TEXT"` stops Excel from reading `2026-11` as a date or `0042` as a number. These characters need no escaping.
    let is_plain = |ch: char| ch.is_ascii_alphanumeric() || "-./:".contains(ch);
    if text.starts_with(|first: char| first.is_ascii_digit()) && text.chars().all(is_plain) {
        return format!("=\"{text}\"");
    }
    let text = plain(text).replace('"', "\"\"");
    let guard = if text.trim_start().starts_with(['=', '+', '-', '@']) {
        "'"
    } else {
        ""
    };
    format!("\"{guard}{text}\"")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spreadsheet_avoids_decimal_marks_and_formula_injection() {
        let names = ["2026-11", "größe, \"x\"", "=1+1", "1\"&A1&\""];
        let sheet = Sheet {
            heading: vec!["key".to_owned(), "cost".to_owned()],
            rows: names
                .map(|name| vec![Cell::Text(name.to_owned()), Cell::Micro(12_500_001)])
                .into(),
        };
        let bytes = spreadsheet(&sheet);
        let units: Vec<u16> = bytes
            .chunks(2)
            .map(|pair| u16::from_le_bytes([pair[0], pair[1]]))
            .collect();
        assert_eq!(
            String::from_utf16(&units)
                .unwrap()
                .replace("\t=12500001/1000000\r\n", "|"),
            "\u{feff}\"key\"\t\"cost\"\r\n=\"2026-11\"|\"größe, \"\"x\"\"\"|\"'=1+1\"|\"1\"\"&A1&\"\"\"|"
        );
        assert!(csv(&sheet).starts_with("key,cost\r\n2026-11,12.500001\r\n"));
    }
}
