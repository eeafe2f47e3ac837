"""Removes a run's local projects from a shared environment, and lists them.

Their code changes between runs but their dependencies rarely do, so each run installs them in its own layer.
Arguments: the environment's site-packages, and the run's working directory.
"""

import contextlib
import json
import os
import pathlib
import shutil
import sys
import urllib.parse
from importlib import metadata


def folder_of(distribution: metadata.Distribution) -> "tuple[str, bool]":
    """Returns the source folder, if any, and whether the install is editable."""
    origin = json.loads(distribution.read_text("direct_url.json") or "{}")
    if "dir_info" not in origin:
        return "", False
    path = urllib.parse.unquote(urllib.parse.urlsplit(origin["url"]).path)
    return os.path.realpath(path), bool(origin["dir_info"].get("editable"))


def remove(distribution: metadata.Distribution) -> None:
    """Removes a package's files and empty folders, which Python would import as namespace packages."""
    for file in distribution.files or []:
        path = pathlib.Path(str(distribution.locate_file(file)))
        if path.name == "METADATA":
            shutil.rmtree(path.parent)
        path.unlink(missing_ok=True)
        shutil.rmtree(path.parent / "__pycache__", ignore_errors=True)
        with contextlib.suppress(OSError):
            os.removedirs(path.parent)


def main(packages: str, work: str) -> None:
    """Prints a list of pairs: the folder within the run's, and whether the project is editable."""
    work = os.path.realpath(work)
    found = []
    for distribution in list(metadata.distributions(path=[packages])):
        folder, is_editable = folder_of(distribution)
        if folder and os.path.commonpath([folder, work]) == work:
            found.append((os.path.relpath(folder, work), is_editable))
            remove(distribution)
    print(json.dumps(sorted(found)))


if __name__ == "__main__":
    main(*sys.argv[1:])
