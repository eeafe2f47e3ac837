"""Generates the pip requirements for loading a model, on this or another Python version.

Packages that the model's file depends on are pinned, because other versions may misread it. Packages with stable
formats are pinned only on the Python versions that they support, so that a node with another Python can still install
them.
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

# The requirements of `platform-server` in a replica. The ranges are wide to avoid conflicts with a model's pins. Must
# match `pyproject.toml`.
SERVING = ("numpy>=1.21", "prometheus-client>=0.16,<1", "starlette>=0.27,<2", "uvicorn>=0.22,<1")

# Common distributions whose name differs from their module's. Listing them saves a slow lookup.
_NAMES = {"sklearn": "scikit-learn", "skimage": "scikit-image", "PIL": "pillow", "cv2": "opencv-python"}


def versions_and_lines(
    packages: Iterable[str], stable: Iterable[str], framework: str
) -> tuple[dict[str, str], list[str]]:
    """Returns the installed versions and the requirement lines. All arguments name top-level modules."""
    versions: dict[str, str] = {}
    lines: list[str] = []
    owners: Any = None
    for module in sorted(packages):
        names = [_NAMES.get(module, module)]
        if not _is_installed(names[0]):
            owners = _owners() if owners is None else owners
            names = sorted(set(owners.get(module, [])))
        if not names and module == framework:
            # Require the framework even if it is not installed, as when a model file is registered. Skip other
            # missing modules, because a package index may have an unrelated package of that name.
            lines.append(_NAMES.get(module, module))
        for name in names:
            distribution = metadata.distribution(name)
            versions[name] = distribution.version
            lines += _lines(name, distribution, module in stable)
    # A package may be named both by its module and by its distribution.
    return versions, list(dict.fromkeys(lines))


def modules_from_folders() -> Iterator[str]:
    """Yields the top-level modules of packages that were installed from a local path."""
    for distribution in metadata.distributions():
        if _is_local(_origin(distribution)):
            yield from (distribution.read_text("top_level.txt") or "").split()
            yield from {path.parts[0].partition(".")[0] for path in distribution.files or []}


def _origin(distribution: metadata.Distribution) -> dict[str, Any]:
    """Where a distribution came from, when not from an index: its `direct_url.json`."""
    if (distribution.read_text("INSTALLER") or "").strip() == "conda":
        # Ignore direct_url.json for conda packages, where it only points to conda's build folder.
        return {}
    text = distribution.read_text("direct_url.json")
    try:
        origin = json.loads(text) if text else {}
    except ValueError:
        origin = {}
    return origin if isinstance(origin, dict) else {}


def _is_local(origin: dict[str, Any]) -> bool:
    """Whether the package came from a local path. An index may have an unrelated package of the same name."""
    return "dir_info" in origin or str(origin.get("url", "")).startswith("file:")


def _address(origin: dict[str, Any]) -> str:
    """Returns a URL from which pip can install the identical package."""
    url = str(origin["url"])
    fragments: list[str] = []
    if "vcs_info" in origin:
        commit = origin["vcs_info"]
        url = f"{commit['vcs']}+{url}@{commit['commit_id']}"
    archive = origin.get("archive_info") or {}
    # Fall back to the `hash` field, in which older installers wrote a single `sha256=...`.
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
        # Do not pin a development build of unknown origin, because no package index has this version.
        return [name]
    # Drop a suffix such as "+cu121" from the version, because a package index may not have that build.
    pin = f"{name}=={distribution.version.partition('+')[0]}"
    classifiers = "\n".join(distribution.metadata.get_all("Classifier") or [])
    minors = [int(minor) for minor in re.findall(r":: Python :: 3\.(\d+)$", classifiers, re.MULTILINE)]
    if not is_stable or not minors:
        return [pin]
    # Add the running Python version: the package works on it, even if its PyPI classifiers do not list it yet.
    minors.append(sys.version_info.minor)
    low, high = f'"3.{min(minors)}"', f'"3.{max(minors)}"'
    return [
        f"{pin}; python_version >= {low} and python_version <= {high}",
        f"{name}; python_version < {low} or python_version > {high}",
    ]
