"""The end of what scripts/test prints: what was skipped, one count over all steps, and each failed test with its cause.

Usage: test_summary.py FOLDER_OF_LOGS [FAILED_STEP...]

Failures come last, because a CI service often keeps only the end of a log.
"""

from __future__ import annotations

import re
import sys
from collections import Counter
from pathlib import Path

# The closing lines of cargo, pytest and tests/released.
CLOSING_LINES = (
    r"^test result: .*$",
    r"^=*\s*((?:\d+ \w+, )*\d+ (?:passed|failed|skipped|error)[^=\n]*) in [\d.]+s",
    r"^\d+ passed, \d+ failed$",
)
OUTCOMES = {"passed": "passed", "failed": "failed", "error": "failed", "skipped": "skipped", "ignored": "skipped"}
CAUSE_LINES = 6
LINE_WIDTH = 240


def count(log: str) -> Counter[str]:
    """How many tests passed, failed and were skipped."""
    counts: Counter[str] = Counter()
    for pattern in CLOSING_LINES:
        for line in re.findall(pattern, log, re.M):
            for number, word in re.findall(rf"(\d+) ({'|'.join(OUTCOMES)})", line):
                counts[OUTCOMES[word]] += int(number)
    return counts


def cause(log: str, test: str) -> list[str]:
    """The first lines of a Rust test's first panic. Later ones are often the result of it."""
    output = log.partition(f"\n---- {test} stdout ----\n")[2]
    output = re.split(r"^(?:---- \S+ stdout ----|failures:)$", output, maxsplit=1, flags=re.M)[0]
    panic = re.search(r"panicked (at .*?)(?:^stack backtrace:|^note: run with|\Z)", output, re.M | re.S)
    lines = (panic[1] if panic else output).strip().splitlines()
    return [f"    {line[:LINE_WIDTH]}" for line in lines[:CAUSE_LINES]]


def failures(log: str) -> list[str]:
    """The tests that failed under cargo and pytest, as lines to print."""
    lines = [line[:LINE_WIDTH] for line in re.findall(r"^(?:FAILED|ERROR) \S+\.py\b.*$", log, re.M)]
    listed = re.findall(r"^failures:\n((?:    \S+\n)+)", log, re.M)
    for test in dict.fromkeys("".join(listed).split()):
        lines += [f"FAILED {test}", *cause(log, test)]
    # A test program that a signal ends lists no failures.
    return lines + re.findall(r"^ +(process didn't exit successfully: .*\(signal: .*)$", log, re.M)


def summary(logs: list[str], failed_steps: list[str]) -> list[str]:
    """All lines to print. A step that fails without a count of its own counts as one failed test."""
    counts = sum(map(count, logs), Counter[str]())
    skipped = sorted({line for log in logs for line in re.findall(r"^skipped: .*$", log, re.M)})
    failed = counts["failed"] or len(failed_steps)
    return [
        *skipped,
        f"{counts['passed']} passed, {failed} failed, {counts['skipped'] + len(skipped)} skipped",
        *(f"failed: {step}" for step in failed_steps),
        *(line for log in logs for line in failures(log)),
    ]


if __name__ == "__main__":
    texts = [log.read_text(errors="replace") for log in sorted(Path(sys.argv[1]).iterdir())]
    print("\n".join(summary(texts, sys.argv[2:])))
