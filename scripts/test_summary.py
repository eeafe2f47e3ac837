"""Prints the summary of scripts/test: each skip, one count over all steps, and each failed test with its cause.

Failures come last, because a CI service often keeps only the end of a log. Exits with 1 if anything failed or no test ran.
"""

from __future__ import annotations

import argparse
import re
import sys
from collections import Counter
from pathlib import Path

# Patterns for the final summary lines printed by nextest, cargo, pytest and tests/released.
CLOSING_LINES = (
    r"^ +Summary \[.*\] .* run: .*$",
    r"^test result: .*$",
    r"^=*\s*((?:\d+ \w+, )*\d+ (?:passed|failed|skipped|error)[^=\n]*) in [\d.]+s",
    r"^\d+ passed, \d+ failed$",
)
OUTCOMES = {"passed": "passed", "failed": "failed", "error": "failed", "timed out": "failed"}
NEXTEST_STATUS = r"^ *([A-Z][A-Z +]*) \[[ >\d.]+s\] (?:\(.*?\) )?(.*)$"
CAUSE_LINES = 6
LINE_WIDTH = 240


def skips(log: str) -> list[str]:
    """What was skipped, as `NAME (REASON)`."""
    named: list[str] = re.findall(r"^skipped: (.*)$", log, re.M)
    # Remove duplicates, because a skipped test may report the same missing precondition twice.
    return list(dict.fromkeys(named))


def identifier(skip: str) -> str | None:
    """The identifier in `NAME (IDENTIFIER)` or `NAME (IDENTIFIER: TEXT)`."""
    found = re.search(r" \(([a-z0-9-]+)(?:: .*)?\)$", skip)
    return found[1] if found else None


def count(log: str) -> Counter[str]:
    """How many tests passed and failed."""
    counts: Counter[str] = Counter()
    for pattern in CLOSING_LINES:
        for line in re.findall(pattern, log, re.M):
            for number, word in re.findall(rf"(\d+) ({'|'.join(OUTCOMES)})", line):
                counts[OUTCOMES[word]] += int(number)
    # Subtract skipped Rust tests: they return early, which Rust's test harness counts as passing.
    if re.search(CLOSING_LINES[0], log, re.M):
        counts["passed"] -= len({skip.split()[1] for skip in skips(log) if skip.startswith("test ")})
    return counts


def cause(output: str) -> list[str]:
    """The first lines of a Rust test's first panic or its error. Later panics are often caused by the first."""
    text = "\n".join(line.removeprefix("    ") for line in output.splitlines())
    found = re.search(r"(?:panicked (?=at )|^(?=Error: ))(.*?)(?:^stack backtrace:|^note: run |\Z)", text, re.M | re.S)
    return indented(found[1].strip().splitlines()[:CAUSE_LINES]) if found else []


def indented(lines: list[str]) -> list[str]:
    return [f"    {line[:LINE_WIDTH]}" for line in lines]


def failed_tests(log: str) -> list[str]:
    """The tests that failed under nextest and pytest, as lines to print."""
    lines = [line[:LINE_WIDTH] for line in re.findall(r"^(?:FAILED|ERROR) \S+\.py\b.*$", log, re.M)]

    # nextest prints a test's output below its status, and repeats the status of failed tests at the end.
    _, *parts = re.split(NEXTEST_STATUS, re.split(CLOSING_LINES[0], log, flags=re.M)[0], flags=re.M)
    for status, test, output in zip(parts[::3], parts[1::3], parts[2::3]):
        if status not in ("PASS", "LEAK", "SLOW", "TERMINATING"):
            lines += [f"{status} {test}", *cause(output.partition("\n───")[0])]
    return lines


def failed_step(log: str) -> list[str]:
    """If the step failed: its name, then its failed tests or else its last lines. An unfinished step has failed."""
    *output, last = log.strip().splitlines() or [""]
    if re.fullmatch(r"== .*: (ok|skipped), \d+ s", last):
        return []
    closing = re.fullmatch(r"== (.*): FAILED, \d+ s", last)
    name = closing[1] if closing else "a step that did not finish"
    return [f"failed: {name}", *(failed_tests(log) or indented(output[-CAUSE_LINES:]))]


def summary(logs: list[str], allowed: list[str] | None, has_tests: bool) -> tuple[list[str], bool]:
    """The lines to print, and whether the run passed. `allowed` has identifiers of skips; None allows all."""
    skipped = sorted(skip for log in logs for skip in skips(log))
    passed = sum(count(log)["passed"] for log in logs)
    # A step that fails without printing a test count counts as one failed test.
    failed = sum(count(log)["failed"] or bool(failed_step(log)) for log in logs)
    problems = [line for log in logs for line in failed_step(log)]
    if allowed is not None:
        unexpected = [skip for skip in skipped if identifier(skip) not in allowed]
        problems += [f"failed: this skip is not allowed in CI: {skip}" for skip in unexpected]
    if has_tests and not (passed or failed or problems):
        problems.append("failed: no test ran")
    if not has_tests:
        passed = sum(bool(re.search(r": ok, \d+ s$", log)) for log in logs)
    counts = f"{passed} passed, {failed} failed, {len(skipped)} skipped"
    return [*(f"skipped: {skip}" for skip in skipped), counts, *problems], not (failed or problems)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("logs", type=Path, nargs="+", help="folders with one .log file for each step")
    parser.add_argument("--no-tests", action="store_true", help="count steps, because they run no tests")
    parser.add_argument("--allowed-skips", type=Path, help="fail on skips whose identifier is not in this file")
    arguments = parser.parse_args()
    allowed = None
    if arguments.allowed_skips:
        lines = map(str.strip, arguments.allowed_skips.read_text().splitlines())
        allowed = [line for line in lines if line and not line.startswith("#")]
    logs = [log.read_text(errors="replace") for folder in arguments.logs for log in sorted(folder.glob("*.log"))]
    report, passed = summary(logs, allowed, not arguments.no_tests)
    print("\n".join(report))
    return 0 if passed else 1


if __name__ == "__main__":
    sys.exit(main())
