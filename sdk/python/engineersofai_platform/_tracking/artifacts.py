"""Maps local files and folders to artifact names."""

from __future__ import annotations

import os
import re

from .._errors import PlatformError

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator
    from typing import Optional, Union


def clean_name(name: str) -> str:
    """Normalizes an artifact name to a relative `/` path. Rejects names that escape the run's folder."""
    parts = [part for part in name.replace(os.sep, "/").split("/") if part not in ("", ".")]
    if name.startswith("/") or not parts or ".." in parts or name[1:2] == ":":
        raise PlatformError(
            f"artifact name {name!r} is outside the run's folder; use a relative path without '..', such as "
            "plots/loss.png"
        )
    # Replace characters that are invalid in paths on some operating system.
    return re.sub(r"[\x00-\x1f\x7f-\x9f\\]", "_", "/".join(parts))


def files_of(path: Union[str, os.PathLike[str]], name: Optional[str]) -> Iterator[tuple[str, str]]:
    """Returns sorted (artifact name, local file) pairs for a file, or for all regular files in a folder."""
    source = os.fspath(path)
    base = clean_name(name if name is not None else os.path.basename(os.path.abspath(source)))
    if os.path.isfile(source):
        return iter([(base, source)])
    if not os.path.isdir(source):
        raise PlatformError(f"no file or folder {source!r} in {os.getcwd()}; pass an existing path")
    found = []
    for folder, _, files in os.walk(source):
        for file in files:
            full = os.path.join(folder, file)
            if os.path.isfile(full):
                relative = os.path.relpath(full, source).replace(os.sep, "/")
                found.append((clean_name(f"{base}/{relative}"), full))
    return iter(sorted(found))
