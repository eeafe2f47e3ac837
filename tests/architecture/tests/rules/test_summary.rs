//! The summary of `scripts/test` is often the only record of a CI run, so it must name what failed and why.

use std::fs;
use std::process::Command;

const NEXTEST: &str = "    Starting 4 tests across 1 binary
        PASS [   0.004s] (1/4) agent disks::a_failed_fsync_is_fatal
        FAIL [ 300.004s] (2/4) agent runs::one_ends
  stdout ───
    test result: FAILED. 0 passed; 1 failed; 0 ignored; 0 measured; 3 filtered out; finished in 0.87s
  stderr ───
    some output

    thread 'runs::one_ends' (8) panicked at tests/runs.rs:12:5:
    waited 300s in vain: it ends
    stack backtrace:
       0: __rustc::rust_begin_unwind

        PASS [   0.004s] (3/4) agent docker::starts
        FAIL [   0.004s] (4/4) agent runs::one_starts
  stderr ───
    Error: no such pool

────────────
     Summary [ 300.870s] 4 tests run: 2 passed, 2 failed, 9 skipped
        FAIL [ 300.004s] (2/4) agent runs::one_ends
        FAIL [   0.004s] (4/4) agent runs::one_starts

skipped: test docker::starts (no Docker daemon)
== Rust: FAILED, 1 s
";

const PYTEST: &str = "skipped: test tests/test_run.py::test_fork (no fork)
FAILED tests/test_run.py::test_tags - assert 1 == 2
1 failed, 40 passed, 1 skipped, 1 error in 4.20s
== SDK: FAILED, 5 s
";

const PASSED: &str = "16 passed, 0 failed\n== released data: ok, 9 s\n";
const NO_GPU: &str = "skipped: gpu (no-gpu: no NVIDIA device)\n== GPU tests: skipped, 0 s\n";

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
    if let Some(identifiers) = allowed_skips {
        let list = folder.path().join("allowed.txt");
        fs::write(&list, identifiers).expect("failed to write the skip list");
        command.arg("--allowed-skips").arg(list);
    }
    let output = command.output().expect("failed to run python3");
    assert!(output.stderr.is_empty(), "{output:?}");
    let printed = String::from_utf8(output.stdout).expect("output should be UTF-8");
    (printed, output.status.success())
}

#[test]
fn summary_lists_skipped_tests_then_failed_tests_with_their_causes() {
    let expected = "skipped: gpu (no-gpu: no NVIDIA device)
skipped: test docker::starts (no Docker daemon)
skipped: test tests/test_run.py::test_fork (no fork)
57 passed, 4 failed, 3 skipped
failed: Rust
FAIL agent runs::one_ends
    at tests/runs.rs:12:5:
    waited 300s in vain: it ends
FAIL agent runs::one_starts
    Error: no such pool
failed: SDK
FAILED tests/test_run.py::test_tags - assert 1 == 2
";
    let logs = [NEXTEST, PYTEST, PASSED, NO_GPU];
    assert_eq!(summary(&logs, None), (expected.to_owned(), false));
}

#[test]
fn killed_and_hung_tests_count_as_failures() {
    let log = "     SIGKILL [   0.004s] (1/2) agent killed
 TERMINATING [>600.000s] (───) agent hangs
     TIMEOUT [ 600.004s] (2/2) agent hangs
     Summary [ 600.005s] 2 tests run: 0 passed, 1 failed, 1 timed out, 0 skipped
== Rust: FAILED, 1 s
";
    let expected =
        "0 passed, 2 failed, 0 skipped\nfailed: Rust\nSIGKILL agent killed\nTIMEOUT agent hangs\n";
    assert_eq!(summary(&[log], None), (expected.to_owned(), false));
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
    assert!(summary(&logs, Some("# Hardware.\nno-gpu\n")).1);
    let (printed, passed) = summary(&logs, Some("no-landlock\n"));
    assert!(!passed);
    assert!(printed.ends_with("not allowed in CI: gpu (no-gpu: no NVIDIA device)\n"));
}
