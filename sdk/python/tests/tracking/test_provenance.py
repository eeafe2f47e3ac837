"""The git state and package versions that a run records."""

import json
import os
import subprocess

import pytest

from engineersofai_platform._tracking import provenance

COLLECT = """
import json, os
from engineersofai_platform._tracking.provenance import collect
os.chdir("/")
print(json.dumps(collect()))
"""


def test_git_state_is_read_from_the_folder_containing_the_script(script):
    def git(line):
        settings = ["-c", "user.name=a", "-c", "user.email=a@example.org", "-c", "commit.gpgsign=false"]
        return subprocess.check_output(["git", *settings, *line.split()], cwd=script.folder, text=True).strip()

    def collect(**variables):
        return json.loads(script(COLLECT, **variables)[0])

    git("init --initial-branch tuning")
    assert "git" not in collect(), "there is no commit yet"
    git("add .")
    git("commit -m first")
    commit = git("rev-parse HEAD")
    assert collect()["git"] == {"commit": commit, "branch": "tuning", "remote": None, "dirty": False}
    git("checkout --detach")
    git("remote add upstream https://ana:secret@git.example/a")
    (script.folder / "new.py").touch()
    assert collect()["git"] == {"commit": commit, "branch": None, "remote": "https://git.example/a", "dirty": True}
    assert "git" not in collect(PLATFORM_SENDER="agent", PLATFORM_RUN_ID="run-1")
    without_git = collect(PATH=script.folder)
    assert "git" not in without_git and without_git["packages"]["pytest"] == pytest.__version__


def test_hanging_git_command_times_out(tmp_path, monkeypatch):
    (tmp_path / "git").write_text("#!/bin/sh\nexec sleep 1000\n")
    (tmp_path / "git").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    monkeypatch.setattr(provenance, "GIT_TIMEOUT_SECONDS", 0.1)
    assert provenance._git_state(str(tmp_path)) is None


@pytest.mark.parametrize(
    ("url", "expected"),
    [
        ("https://token@git.example/a.git?token=1#x", "https://git.example/a.git"),
        ("https://ana:p@ss@git.example/a", "https://git.example/a"),
        ("https://ana:p/s#s@git.example/a", "https://git.example/a"),
        ("ssh://git.example:22/a@b", "ssh://git.example:22/a@b"),
        ("git@git.example:team/a.git", "git.example:team/a.git"),
        ("../a@b", "../a@b"),
    ],
)
def test_credentials_are_stripped_from_git_remote_urls(url, expected):
    assert provenance.without_credentials(url) == expected
