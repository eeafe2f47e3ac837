"""Fixtures: a fake tracking store, and a runner that executes scripts in a subprocess with its own home."""

from __future__ import annotations

import os
import subprocess
import sys
import textwrap

import pytest
from fake_store import TOKEN, Store

import engineersofai_platform

PACKAGE = os.path.dirname(os.path.dirname(os.path.abspath(engineersofai_platform.__file__)))

# Heavy frameworks that are installed only for `scripts/test-sdk --system`.
SYSTEM_MODULES = {"catboost", "keras", "torch", "transformers"}


def needing(value: str, *modules: str) -> object:
    """Returns a test parameter that is marked `system` if it needs one of the heavy frameworks."""
    return pytest.param(value, marks=[pytest.mark.system] if SYSTEM_MODULES.intersection(modules) else [])


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Prints each skipped test or module in the format that scripts/test counts."""
    # Deduplicate by id, because every xdist worker reports the same skipped module.
    reasons = {report.nodeid: report.longrepr[2] for report in terminalreporter.stats.get("skipped", [])}
    for test, reason in sorted(reasons.items()):
        terminalreporter.write_line(f"skipped: test {test} ({' '.join(reason.removeprefix('Skipped: ').split())})")


class Script:
    """Starts Python code with the environment of a user, and no other platform variables."""

    def __init__(self, folder):
        self.folder = folder
        self.spool = folder / "home" / "spool"

    def environment(self, **variables):
        retained = {key: value for key, value in os.environ.items() if not key.startswith("PLATFORM_")}
        retained.update(
            PLATFORM_HOME=str(self.folder / "home"),
            XDG_CACHE_HOME=str(self.folder / "cache"),
            PLATFORM_SYSTEM_METRICS="off",
            PYTHONPATH=PACKAGE,
            PYTHONWARNINGS="ignore::DeprecationWarning",
        )
        retained.update({key: str(value) for key, value in variables.items()})
        return retained

    def start(self, code, **variables):
        path = self.folder / "script.py"
        path.write_text("import engineersofai_platform as platform\n" + textwrap.dedent(code))
        return subprocess.Popen(
            [sys.executable, str(path)],
            cwd=self.folder,
            env=self.environment(**variables),
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )

    def __call__(self, code, fails=False, **variables):
        process = self.start(code, **variables)
        try:
            out, err = process.communicate(timeout=180)
        finally:
            process.kill()
        assert (process.returncode != 0) == fails, err
        return out, err

    def module(self, *arguments, **variables):
        return subprocess.run(
            [sys.executable, "-m", *arguments],
            cwd=self.folder,
            env=self.environment(**variables),
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            timeout=180,
        )

    def sync(self, store):
        return self.module("engineersofai_platform", "sync", PLATFORM_URL=store.url, PLATFORM_TOKEN=TOKEN)

    def leftovers(self):
        return sorted(str(path.relative_to(self.spool)) for path in self.spool.rglob("*") if path.is_file())


@pytest.fixture
def script(tmp_path):
    return Script(tmp_path)


@pytest.fixture
def store():
    store = Store()
    yield store
    store.close()


@pytest.fixture
def online(store):
    return {"PLATFORM_URL": store.url, "PLATFORM_TOKEN": TOKEN}
