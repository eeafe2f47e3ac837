//! Checks the table renderer with examples and with generated tables.

use super::*;
use fastrand::Rng;
use unicode_width::UnicodeWidthStr;

fn terminal(columns: u16) -> Paint {
    Paint {
        on: false,
        columns: Some(columns),
    }
}

fn rows<const N: usize>(rows: &[[&str; N]]) -> Vec<Vec<String>> {
    let row = |row: &[&str; N]| row.map(str::to_owned).to_vec();
    rows.iter().map(row).collect()
}

#[test]
fn narrow_terminal_hides_least_important_columns_and_names_them() {
    let heading = [("run", 0), ("tags", 3), ("name", 1), ("started", 2)];
    let rows = rows(&[["run-1", "project=ranking", "nightly-reranker", "12m ago"]]);
    let at = |columns| ranked_table(&heading, rows.clone(), terminal(columns));
    assert_eq!(
        at(49),
        ranked_table(&heading, rows.clone(), Paint::default())
    );
    assert_eq!(
        at(48),
        "RUN    NAME              STARTED\n\
         run-1  nightly-reranker  12m ago\n\
         hidden: TAGS (widen, pipe or use --json)\n"
    );
}

#[test]
fn oversized_value_does_not_widen_other_rows() {
    let path = "/data".repeat(10);
    let rows = rows(&[["path", &path], ["note", "one two three four five six"]]);
    assert_eq!(
        ranked_table(&[("key", 0), ("value", 0)], rows, terminal(24)),
        format!("KEY   VALUE\npath  {path}\nnote  one two three four\n      five six\n")
    );
}

#[test]
fn comparison_on_narrow_terminal_uses_one_table_per_item() {
    let heading = ["", "run-1", "run-2"];
    let rows = rows(&[["model", "distilbert-base", "roberta-base"]]);
    let at = |columns| side_by_side(&heading, rows.clone(), terminal(columns));
    assert_eq!(at(36).lines().count(), 2);
    assert_eq!(
        at(35),
        "       run-1\nmodel  distilbert-base\n\n       run-2\nmodel  roberta-base\n"
    );
}

#[test]
fn shortens_long_name_only_on_terminal() {
    let name = format!("{} [3]", "模".repeat(30));
    let short = format!("{}… [3]", "模".repeat(12));
    assert_eq!(short_name(&name, terminal(80)), short);
    assert_eq!(short_name(&name, terminal(200)), name);
    assert_eq!(short_name(&name, Paint::default()), name);
}

/// Generates words that start with their column's letter, so that each can be traced in the output.
fn generated_cell(rng: &mut Rng, column: char, max_words: usize) -> String {
    let chars = ['x', 'y', '7', '-', '=', '/', 'é', '模'];
    let words = (0..rng.usize(1..=max_words)).map(|_| {
        let max_length = if rng.u8(..20) == 0 { 40 } else { 8 };
        let tail = (0..rng.usize(..max_length)).map(|_| chars[rng.usize(..chars.len())]);
        [column].into_iter().chain(tail).collect::<String>()
    });
    words.collect::<Vec<_>>().join(" ")
}

#[test]
fn random_tables_fit_without_splitting_words() {
    let names = ["a", "b", "c", "d", "e", "f", "g", "h"];
    let (mut with_hidden, mut with_wrapped) = (0, 0);
    for seed in 0..500 {
        let mut rng = Rng::with_seed(seed);
        let mut heading = vec![(names[0], KEY_RANK)];
        let others = names[1..rng.usize(1..=names.len())].iter();
        heading.extend(others.map(|name| (*name, rng.usize(1..6))));
        let rows: Vec<Vec<String>> = (0..rng.usize(0..5))
            .map(|_| {
                let cell = |(ch, _)| {
                    let max_words = if ch == 'a' { 1 } else { rng.usize(1..9) };
                    generated_cell(&mut rng, ch, max_words)
                };
                ('a'..).zip(&heading).map(cell).collect()
            })
            .collect();
        let columns = rng.u16(1..160);
        let text = ranked_table(&heading, rows.clone(), terminal(columns));
        let piped = ranked_table(&heading, rows.clone(), Paint::default());
        let context = format!("seed {seed}, {columns} columns:\n{text}");

        for line in text.lines() {
            let fits = line.width() <= usize::from(columns);
            assert!(fits || !line.contains(' '), "{context}");
        }
        assert_eq!(piped.lines().count(), rows.len() + 1, "{context}");
        let (body, note) = text.split_once("hidden:").unwrap_or((&text, ""));
        for (index, (name, rank)) in heading.iter().enumerate() {
            let words = |text: &str| -> Vec<String> {
                let words = text
                    .split_whitespace()
                    .filter(|word| word.starts_with(name));
                words.map(str::to_owned).collect()
            };
            let all: Vec<String> = rows.iter().flat_map(|row| words(&row[index])).collect();
            assert_eq!(words(&piped), all, "{context}");
            let title = name.to_uppercase();
            let is_hidden = note.contains(&title);
            assert_ne!(body.contains(&title), is_hidden, "{context}");
            assert!(!is_hidden || *rank != KEY_RANK, "{context}");
            let expected = if is_hidden { Vec::new() } else { all };
            assert_eq!(words(body), expected, "{context}");
        }
        with_hidden += usize::from(!note.is_empty());
        with_wrapped += usize::from(body.lines().count() > rows.len() + 1);
    }
    assert!(with_hidden > 50 && with_wrapped > 50);
}
