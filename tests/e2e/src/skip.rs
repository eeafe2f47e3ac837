//! Reports skipped tests. Rust's test harness counts a test that returns early as passed, so
//! `scripts/test_summary.py` counts these lines instead.
//!
//! A test may skip only on a precondition that it checks without running the product; see [`crate::preconditions`].
//! CI accepts only reasons that start with an identifier from `tests/allowed-skips.txt`.

use std::cell::Cell;
use std::fs::File;
use std::io::Write as _;

/// Reports that the current test does not run. Call it on the test's own thread.
pub fn skip(reason: &str) {
    thread_local! {
        static REPORTED: Cell<bool> = const { Cell::new(false) };
    }
    // Report only once, although a property test calls this for every case.
    if !REPORTED.replace(true) {
        report(&format!("test {}", test_name()), reason);
    }
}

/// Reports that the current test skips one part, while the rest of it runs.
pub fn skip_part(part: &str, reason: &str) {
    report(&format!("{part} of {}", test_name()), reason);
}

/// Returns the full name of the current test, which the test harness uses as the thread name.
pub fn test_name() -> String {
    let thread = std::thread::current();
    thread
        .name()
        .expect("must be called on the test's thread")
        .to_owned()
}

fn report(what: &str, reason: &str) {
    // Avoid `eprintln!`, which the test harness captures. Start a new line in case the harness is mid-line, and use a
    // single write so that parallel tests do not interleave.
    let line = format!("\nskipped: {what} ({reason})\n");
    let written = std::io::stderr().write_all(line.as_bytes());
    written.expect("failed to write to stderr");

    // nextest discards the output of a test that passes.
    if let Some(path) = std::env::var_os("TEST_SKIPS_FILE") {
        let file = File::options().append(true).open(path);
        let written = file.and_then(|mut file| file.write_all(line.as_bytes()));
        written.expect("failed to record the skip");
    }
}
