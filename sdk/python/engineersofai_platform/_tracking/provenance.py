"""Collects what is needed to repeat a run: the git state of its script and the installed package versions."""

from __future__ import annotations

import contextlib
import functools
import os
import re
import subprocess
import sys
import time

from .. import _settings
from .._version import __version__

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Optional

# Time limit for all git commands together: `git status` can take minutes on a network file system.
GIT_TIMEOUT_SECONDS = 3.0
# Bytes read from a package's metadata file. Name and version are near the top; the rest is the README.
_METADATA_HEAD_BYTES = 4096


@functools.cache
def collect() -> dict[str, Any]:
    """Returns `git` and `packages`. Never raises: a part that cannot be determined is left out."""
    provenance: dict[str, Any] = {}
    # Skip git in a submitted run, whose copy of the project has no repository. The CLI records the git state.
    if not _settings.agent_sends():
        with contextlib.suppress(Exception):
            git = _git_state(_script_folder())
            if git is not None:
                provenance["git"] = git
    with contextlib.suppress(Exception):
        provenance["packages"] = _packages()
    return provenance


def _script_folder() -> str:
    script = getattr(sys.modules.get("__main__"), "__file__", None)
    # Use the working directory if the main module is an installed tool, as in a notebook or `python -m pytest`.
    if not script or not os.path.isfile(script) or re.search(r"(site|dist)-packages", script):
        return os.getcwd()
    return os.path.dirname(os.path.realpath(str(script)))


def _git_state(folder: str) -> Optional[dict[str, Any]]:
    deadline = time.monotonic() + GIT_TIMEOUT_SECONDS

    def git(*arguments: str) -> Optional[str]:
        try:
            output = subprocess.check_output(
                ["git", "--no-optional-locks", "-C", folder, *arguments],
                stdin=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                timeout=max(0.0, deadline - time.monotonic()),
            )
        except (OSError, subprocess.SubprocessError):
            return None
        return output.decode(errors="replace").strip()

    commit = git("rev-parse", "--verify", "HEAD")
    if not commit:
        return None
    branch = git("symbolic-ref", "--short", "HEAD")
    remotes = (git("remote") or "").split()
    url = git("remote", "get-url", "origin" if "origin" in remotes else remotes[0]) if remotes else None
    return {
        "commit": commit,
        "branch": branch,
        "remote": without_credentials(url) if url else None,
        # If `git status` times out, report the working tree as dirty.
        "dirty": git("status", "--porcelain") != "",
    }


def without_credentials(url: str) -> str:
    """Removes user, password, query and fragment from a URL or from git's `user@host:path`."""
    scheme, separator, rest = url.partition("://")
    if not separator:
        scheme, rest = "", url
    # The first alternative also covers a password with an unescaped `/`, `?` or `#`.
    rest = re.sub(r"^(?:[^/@:]*:(?!\d+/)[^@]*@)?(?:[^/]*@)?", "", rest)
    return scheme + separator + rest.partition("?")[0].partition("#")[0]


def _packages() -> dict[str, str]:
    """Versions by normalised name. Avoids `importlib.metadata`, which parses every README."""
    versions: dict[str, str] = {}
    for folder in sys.path:
        try:
            entries = sorted(os.listdir(folder or "."))
        except OSError:
            continue
        for entry in entries:
            if not entry.endswith((".dist-info", ".egg-info")):
                continue
            head = _metadata_head(os.path.join(folder, entry))
            name, version = (re.search(rf"^{field}: *(\S+)", head, re.MULTILINE) for field in ("Name", "Version"))
            if name and version:
                # If a package is installed twice, record the copy that Python imports: the first on sys.path.
                versions.setdefault(re.sub(r"[-_.]+", "-", name[1]).lower(), version[1])
    return dict(sorted(versions.items()))


def _metadata_head(distribution: str) -> str:
    for path in (os.path.join(distribution, "METADATA"), os.path.join(distribution, "PKG-INFO"), distribution):
        with contextlib.suppress(OSError), open(path, "rb") as file:
            return file.read(_METADATA_HEAD_BYTES).decode(errors="replace")
    return ""


def context() -> dict[str, str]:
    """Describes the script, interpreter and host that started the run."""
    known = {
        "script": sys.argv[0] if sys.argv else "",
        "python": ".".join(str(part) for part in sys.version_info[:3]),
        "sdk": __version__,
        "host": os.uname().nodename if hasattr(os, "uname") else os.environ.get("COMPUTERNAME", ""),
        "process": str(os.getpid()),
    }
    for key in ("PLATFORM_ATTEMPT", "PLATFORM_MEMBER"):
        if os.environ.get(key):
            known[key[9:].lower()] = os.environ[key]
    return known
