"""The lines of a requirements file by which a model can be loaded again, on this Python or another.

What a model's file is made of is pinned: other versions may read it wrongly. Packages whose formats
are stable are pinned where that version is built for the Python in use, and left open elsewhere, so
that a node with another Python than the laptop's still finds one.
"""

from __future__ import annotations

import json
import re
import sys
from importlib import metadata

from .._errors import notify

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator
    from typing import Any

# What `platform-server` needs beside a model's own packages, for the environment of a replica.
# Wide, so that they agree with what a model names; `pyproject.toml` has the same.
SERVING = ("numpy>=1.21", "prometheus-client>=0.16,<1", "starlette>=0.27,<2", "uvicorn>=0.22,<1")

# Distributions that are not named as their module is, and are so common that a look is saved.
_NAMES = {"sklearn": "scikit-learn", "skimage": "scikit-image", "PIL": "pillow", "cv2": "opencv-python"}


def versions_and_lines(
    packages: Iterable[str], stable: Iterable[str], framework: str
) -> tuple[dict[str, str], list[str]]:
    """Versions of what provides these top-level modules, and the requirements; `stable` are modules too."""
    versions: dict[str, str] = {}
    lines: list[str] = []
    owners: Any = None
    for module in sorted(packages):
        names = [_NAMES.get(module, module)]
        if not _is_installed(names[0]):
            owners = _owners() if owners is None else owners
            names = sorted(set(owners.get(module, [])))
        if not names and module == framework:
            # A saved file may be registered where nothing can load it. Of other names, only what is installed
            # here is known to be what an index has under it.
            lines.append(_NAMES.get(module, module))
        for name in names:
            distribution = metadata.distribution(name)
            versions[name] = distribution.version
            lines += _lines(name, distribution, module in stable)
    return versions, lines


def modules_from_folders() -> Iterator[str]:
    """Top-level modules of what was installed from a folder or a file of this machine."""
    for distribution in metadata.distributions():
        if _is_local(_origin(distribution)):
            yield from (distribution.read_text("top_level.txt") or "").split()
            yield from {path.parts[0].partition(".")[0] for path in distribution.files or []}


def _origin(distribution: metadata.Distribution) -> dict[str, Any]:
    """Where a distribution came from, when not from an index: its `direct_url.json`."""
    if (distribution.read_text("INSTALLER") or "").strip() == "conda":
        # It names the folder in which conda's own builders made the package.
        return {}
    text = distribution.read_text("direct_url.json")
    try:
        origin = json.loads(text) if text else {}
    except ValueError:
        origin = {}
    return origin if isinstance(origin, dict) else {}


def _is_local(origin: dict[str, Any]) -> bool:
    """Whether no other machine can install it from there. An index may have another package of the same name."""
    return "dir_info" in origin or str(origin.get("url", "")).startswith("file:")


def _address(origin: dict[str, Any]) -> str:
    """From where pip installs the same again."""
    url = str(origin["url"])
    fragments: list[str] = []
    if "vcs_info" in origin:
        commit = origin["vcs_info"]
        url = f"{commit['vcs']}+{url}@{commit['commit_id']}"
    archive = origin.get("archive_info") or {}
    # Older installers wrote one hash as `sha256=...`.
    hashes = archive.get("hashes") or dict([str(archive["hash"]).split("=", 1)] if "hash" in archive else [])
    if "sha256" in hashes:
        fragments.append(f"sha256={hashes['sha256']}")
    if origin.get("subdirectory"):
        fragments.append(f"subdirectory={origin['subdirectory']}")
    return "#".join([url, "&".join(fragments)]) if fragments else url


def _is_installed(name: str) -> bool:
    try:
        metadata.distribution(name)
        return True
    except metadata.PackageNotFoundError:
        return False


def _owners() -> dict[str, list[str]]:
    """Distributions by top-level module."""
    if hasattr(metadata, "packages_distributions"):
        return dict(metadata.packages_distributions())
    owners: dict[str, list[str]] = {}
    for distribution in metadata.distributions():
        for module in (distribution.read_text("top_level.txt") or "").split():
            owners.setdefault(module, []).append(distribution.metadata["Name"])
    return owners


def _lines(name: str, distribution: metadata.Distribution, is_stable: bool) -> list[str]:
    origin = _origin(distribution)
    if _is_local(origin):
        notify(
            f"{name} was installed from a local path and is not pure Python, so it cannot be bundled or installed "
            "from an index; it will be missing when the model is served"
        )
        return []
    if "url" in origin:
        return [f"{name} @ {_address(origin)}"]
    if re.search(r"dev|\+git", distribution.version):
        # Built from a repository that nobody knows any more: no index has it.
        return [name]
    # A local part ("2.1+cu121") names a build that an index may not have.
    pin = f"{name}=={distribution.version.partition('+')[0]}"
    classifiers = "\n".join(distribution.metadata.get_all("Classifier") or [])
    minors = [int(minor) for minor in re.findall(r":: Python :: 3\.(\d+)$", classifiers, re.MULTILINE)]
    if not is_stable or not minors:
        return [pin]
    # A new Python is older than what a package says of itself, and this one works.
    minors.append(sys.version_info.minor)
    low, high = f'"3.{min(minors)}"', f'"3.{max(minors)}"'
    return [
        f"{pin}; python_version >= {low} and python_version <= {high}",
        f"{name}; python_version < {low} or python_version > {high}",
    ]
