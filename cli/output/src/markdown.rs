//! Renders the Markdown of the adoption report for a terminal: headings, paragraphs, lists and tables.

use super::layout::wrap;
use super::paint::Paint;
use super::tables::table;

/// Formats `markdown` for the terminal, or returns it unchanged if the output is not a terminal.
pub fn rendered(markdown: &str, paint: Paint) -> String {
    let Some(width) = paint.columns.map(usize::from) else {
        return markdown.to_owned();
    };
    let blocks = markdown.split("\n\n");
    let blocks: Vec<String> = blocks.map(|source| block(source, width, paint)).collect();
    blocks.join("\n")
}

fn block(markdown: &str, width: usize, paint: Paint) -> String {
    if markdown.starts_with('|') {
        let mut lines = markdown.lines().map(cells);
        let heading = lines.next().unwrap_or_default();
        // Skip the `|---|` line below the table's header.
        let rows = lines.skip(1);
        let rows = rows.map(|row| row.into_iter().map(unescape).collect());
        return table(&heading, rows.collect(), paint);
    }
    let mut text = String::new();
    for line in markdown.lines() {
        if line.starts_with('#') {
            for part in wrap(&unescape(line.trim_start_matches(['#', ' '])), width) {
                text += &(paint.bold(part) + "\n");
            }
        } else if let Some(item) = line.strip_prefix("- ") {
            let item = unescape(item);
            text += &format!("• {}\n", wrap(&item, width.saturating_sub(2)).join("\n  "));
        } else {
            text += &(wrap(&unescape(line), width).join("\n") + "\n");
        }
    }
    text
}

fn cells(line: &str) -> Vec<&str> {
    line.trim_matches('|').split('|').map(str::trim).collect()
}

fn unescape(markdown: &str) -> String {
    let mut text = String::new();
    let mut chars = markdown.chars();
    while let Some(ch) = chars.next() {
        text.push(match ch {
            '\\' => chars.next().unwrap_or(ch),
            _ => ch,
        });
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    const REPORT: &str = r"## Report

### Summary

- User Adoption: 67% (2/3 engineers); target: 80%, not met
- eng\_03 (\<b\> \\)

|     Week |    Users |
| -------: | -------: |
| 2026-W51 |      67% |
";

    #[test]
    fn renders_wrapped_plain_text_on_terminal() {
        let paint = Paint {
            on: false,
            columns: Some(40),
        };
        let expected = r"Report

Summary

• User Adoption: 67% (2/3 engineers);
  target: 80%, not met
• eng_03 (<b> \)

WEEK      USERS
2026-W51  67%
";
        assert_eq!(rendered(REPORT, paint), expected);
    }

    #[test]
    fn leaves_markdown_unchanged_when_piped() {
        assert_eq!(rendered(REPORT, Paint::default()), REPORT);
    }
}
