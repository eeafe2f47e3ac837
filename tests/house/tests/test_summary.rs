//! The summary of `scripts/test` is often all that is kept of a CI run, so it must name what failed and why.

use std::fs;
use std::process::Command;

const CARGO: &str = "running 3 tests

successes:

---- disks::a_failed_fsync_is_fatal stdout ----
skipped: gpu (no NVIDIA device)
thread 'driver' (7) panicked at src/files.rs:259:13:
an expected panic

successes:
    disks::a_failed_fsync_is_fatal

failures:

---- runs::one_ends stdout ----
some output

thread 'runs::one_ends' (8) panicked at tests/runs.rs:12:5:
waited 300s in vain: it ends
stack backtrace:
   0: __rustc::rust_begin_unwind

---- runs::one_starts stdout ----
Error: no such pool

failures:
    runs::one_ends
    runs::one_starts

test result: FAILED. 1 passed; 2 failed; 1 ignored; 0 measured; 0 filtered out; finished in 0.87s
";

const PYTEST: &str = "FAILED tests/test_run.py::test_tags - assert 1 == 2
1 failed, 40 passed, 3 skipped, 1 error in 4.20s
";

fn summary(logs: &[&str], failed_steps: &[&str]) -> String {
    let folder = tempfile::tempdir().expect("a folder");
    for (number, log) in logs.iter().enumerate() {
        fs::write(folder.path().join(number.to_string()), log).expect("a log");
    }
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../../scripts/test_summary.py");
    let output = Command::new("python3")
        .arg(script)
        .arg(folder.path())
        .args(failed_steps)
        .output()
        .expect("Python");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).expect("text")
}

#[test]
fn the_summary_ends_with_each_failed_test_and_its_cause() {
    let expected = "skipped: gpu (no NVIDIA device)
57 passed, 4 failed, 5 skipped
failed: Rust
failed: SDK
FAILED runs::one_ends
    at tests/runs.rs:12:5:
    waited 300s in vain: it ends
FAILED runs::one_starts
    Error: no such pool
FAILED tests/test_run.py::test_tags - assert 1 == 2
";
    let logs = [CARGO, PYTEST, "16 passed, 0 failed\n"];
    assert_eq!(summary(&logs, &["Rust", "SDK"]), expected);
}

#[test]
fn a_test_program_that_is_killed_counts_as_a_failure() {
    let killed = "process didn't exit successfully: `deps/agent-94e3` (signal: 9, SIGKILL: kill)";
    assert_eq!(
        summary(&[&format!("Caused by:\n  {killed}\n")], &["Rust"]),
        format!("0 passed, 1 failed, 0 skipped\nfailed: Rust\n{killed}\n")
    );
}
