//! The summary of `scripts/test` is often the only record of a CI run, so it must name what failed and why.

use std::fs;
use std::process::Command;

const CARGO: &str = "running 5 tests
test disks::a_failed_fsync_is_fatal ... ok

skipped: test docker::starts (no Docker daemon)
test docker::starts ... ok
test crash::child ... ignored, started by its parent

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

test result: FAILED. 2 passed; 2 failed; 1 ignored; 0 measured; 0 filtered out; finished in 0.87s
== Rust: FAILED, 1 s
";

const PYTEST: &str = "skipped: test tests/test_run.py::test_fork (no fork)
FAILED tests/test_run.py::test_tags - assert 1 == 2
1 failed, 40 passed, 1 skipped, 1 error in 4.20s
== SDK: FAILED, 5 s
";

const PASSED: &str = "16 passed, 0 failed\n== released data: ok, 9 s\n";
const NO_GPU: &str = "skipped: gpu (no NVIDIA device)\n== GPU tests: skipped, 0 s\n";

/// Returns the summary of `logs`, and whether it reports success.
fn summary(logs: &[&str], allowed_skips: Option<&str>) -> (String, bool) {
    let folder = tempfile::tempdir().expect("failed to create a folder");
    for (number, log) in logs.iter().enumerate() {
        fs::write(folder.path().join(format!("{number}.log")), log)
            .expect("failed to write the log");
    }
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../../scripts/test_summary.py");
    let mut command = Command::new("python3");
    command.arg(script).arg(folder.path());
    if let Some(patterns) = allowed_skips {
        let list = folder.path().join("allowed.txt");
        fs::write(&list, patterns).expect("failed to write the skip list");
        command.arg("--allowed-skips").arg(list);
    }
    let output = command.output().expect("failed to run python3");
    assert!(output.stderr.is_empty(), "{output:?}");
    let printed = String::from_utf8(output.stdout).expect("output should be UTF-8");
    (printed, output.status.success())
}

#[test]
fn summary_lists_skipped_tests_then_failed_tests_with_their_causes() {
    let expected = "skipped: gpu (no NVIDIA device)
skipped: ignored test crash::child (started by its parent)
skipped: test docker::starts (no Docker daemon)
skipped: test tests/test_run.py::test_fork (no fork)
57 passed, 4 failed, 4 skipped
failed: Rust
FAILED runs::one_ends
    at tests/runs.rs:12:5:
    waited 300s in vain: it ends
FAILED runs::one_starts
    Error: no such pool
failed: SDK
FAILED tests/test_run.py::test_tags - assert 1 == 2
";
    let logs = [CARGO, PYTEST, PASSED, NO_GPU];
    assert_eq!(summary(&logs, None), (expected.to_owned(), false));
}

#[test]
fn killed_test_binary_counts_as_failure() {
    let killed = "process didn't exit successfully: `deps/agent-94e3` (signal: 9, SIGKILL: kill)";
    let log = format!("Caused by:\n  {killed}\n== Rust: FAILED, 1 s\n");
    let expected = format!("0 passed, 1 failed, 0 skipped\nfailed: Rust\n{killed}\n");
    assert_eq!(summary(&[&log], None), (expected, false));
}

#[test]
fn failed_ci_step_without_tests_shows_its_last_log_lines() {
    let log = "error: rejected licence\n== licences: FAILED, 1 s\n";
    let expected =
        "16 passed, 1 failed, 0 skipped\nfailed: licences\n    error: rejected licence\n";
    assert_eq!(summary(&[PASSED, log], None), (expected.to_owned(), false));
}

#[test]
fn summary_fails_if_a_ci_step_is_unfinished_or_no_tests_ran() {
    for logs in [&[PASSED, "Compiling\n"][..], &[PASSED, ""], &[NO_GPU], &[]] {
        assert!(!summary(logs, None).1, "{logs:?}");
    }
}

#[test]
fn only_listed_skips_are_allowed_in_ci() {
    let logs = [PASSED, NO_GPU];
    assert!(summary(&logs, None).1);
    assert!(summary(&logs, Some("# Hardware.\n* (no NVIDIA device)\n")).1);
    let (printed, passed) = summary(&logs, Some("* (no Landlock)\n"));
    assert!(!passed);
    assert!(printed.ends_with("not allowed in CI: gpu (no NVIDIA device)\n"));
}
