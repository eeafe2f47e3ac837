"""Takes the projects of a run's folder out of an environment that other runs share, and says which they are.

Their code differs from run to run, and what they depend on seldom does: each run has them installed on top.
Arguments: the environment's folder of packages, and the folder of the run.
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
    """Where its source lies, if it is a folder, and whether it is imported from there."""
    origin = json.loads(distribution.read_text("direct_url.json") or "{}")
    if "dir_info" not in origin:
        return "", False
    path = urllib.parse.unquote(urllib.parse.urlsplit(origin["url"]).path)
    return os.path.realpath(path), bool(origin["dir_info"].get("editable"))


def remove(distribution: metadata.Distribution) -> None:
    """Removes its files, and the folders that are empty without them: Python would import those."""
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
