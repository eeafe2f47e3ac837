//! Compares a command's output with the documented output, ignoring numbers and times.

/// Units that are ignored, along with the number before them, when output is compared with the docs.
const UNITS: &[&str] = &["ms", "s", "min", "m", "h", "d", "MiB", "GiB"];

/// Replaces each number, time and amount with `#`, and collapses whitespace.
fn mask_numbers(line: &str) -> String {
    let mut words: Vec<String> = Vec::new();
    for word in line.split_whitespace() {
        let is_after_number = words.last().is_some_and(|last| last == "#");
        let is_number = word.starts_with(|first: char| first.is_ascii_digit());
        if is_after_number
            && (is_number || UNITS.contains(&word.trim_end_matches([',', ';', ':', ')'])))
        {
            continue;
        }
        if is_number {
            words.push("#".to_owned());
            continue;
        }
        let mut plain = String::new();
        for letter in word.chars() {
            match letter.is_ascii_digit() {
                true if plain.ends_with('#') => {}
                true => plain.push('#'),
                false => plain.push(letter),
            }
        }
        words.push(plain);
    }
    words.join(" ")
}

/// Returns the first expected line that does not appear, in order, in `printed`.
pub fn first_missing_line<'a>(expected: &'a [String], printed: &str) -> Option<&'a str> {
    let mut printed = printed.lines().map(mask_numbers);
    let is_missing = |line: &&String| {
        let line = mask_numbers(line);
        line != "..." && !printed.any(|other| other == line)
    };
    expected.iter().find(is_missing).map(String::as_str)
}

#[test]
fn documented_output_is_matched_line_by_line_in_order_ignoring_numbers() {
    let printed = "run-7  running  1.5s   0.02 USD\nstarts in 57 s at the latest\nend\n";
    let lines =
        |lines: &[&str]| -> Vec<String> { lines.iter().map(|line| (*line).to_owned()).collect() };
    let expected = lines(&[
        "run-12 running 1h 05m 3.10 USD",
        "starts in 1h 59m at the latest",
        "...",
        "end",
    ]);
    assert_eq!(first_missing_line(&expected, printed), None);
    assert_eq!(
        first_missing_line(&lines(&["end", "run-1 running 2s 0 USD"]), printed),
        Some("run-1 running 2s 0 USD")
    );
    assert_eq!(
        first_missing_line(&lines(&["run-1 queued 2s 0 USD"]), printed),
        Some("run-1 queued 2s 0 USD")
    );
}
