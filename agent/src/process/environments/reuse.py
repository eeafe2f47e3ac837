"""Links pinned packages and their dependencies from another environment into this one, so that pip skips them.

Arguments: the requirements file, the path of site-packages within an environment, and the environments to choose
from, most recently used first. pip runs afterwards, and replaces whatever does not fit the requirements.
"""

from __future__ import annotations

import os
import shutil
import sys
from collections.abc import Iterable, Iterator
from importlib import metadata
from pathlib import Path

from pip._vendor.packaging.requirements import InvalidRequirement, Requirement
from pip._vendor.packaging.utils import canonicalize_name


def applicable(lines: Iterable[str], extras: Iterable[str] = ()) -> Iterator[Requirement]:
    """The requirements that apply to this Python and come from an index."""
    for line in lines:
        try:
            requirement = Requirement(line.partition(" #")[0].strip())
        except InvalidRequirement:
            continue
        marker = requirement.marker
        if not requirement.url and (not marker or any(marker.evaluate({"extra": one}) for one in ("", *extras))):
            yield requirement


def find(site: Path, requirement: Requirement) -> metadata.Distribution | None:
    """The installed package that satisfies a requirement, if it came from an index and lists its files."""
    for found in metadata.distributions(name=requirement.name, path=[str(site)]):
        is_reusable = found.read_text("RECORD") and not found.read_text("direct_url.json")
        if is_reusable and requirement.specifier.contains(found.version, prereleases=True):
            return found
    return None


def link(distribution: metadata.Distribution, source: Path) -> None:
    """Hard-links or copies the files of a package. Both keep modification times, so bytecode stays valid."""
    for file in distribution.files or []:
        path = Path(os.path.normpath(str(distribution.locate_file(file))))
        target = sys.prefix / path.relative_to(source)
        if target.exists() or (path.suffix == ".pyc" and (path.parent.is_symlink() or not path.exists())):
            continue
        target.parent.mkdir(parents=True, exist_ok=True)
        if path.parent == source / "bin":
            # Scripts contain the path of their environment's interpreter, so rewrite it.
            target.write_bytes(path.read_bytes().replace(os.fsencode(source), os.fsencode(sys.prefix)))
            shutil.copymode(path, target)
            continue
        try:
            os.link(path, target)
        except OSError:
            shutil.copy2(path, target)


def main(requirements: str, site: str, *environments: str) -> None:
    """Links packages from only one environment, because its versions are known to work together."""
    required = list(applicable(Path(requirements).read_text(errors="replace").splitlines()))
    pins = [one for one in required if any(part.operator == "==" for part in one.specifier)]
    source = Path(max(environments, key=lambda one: sum(find(Path(one, site), pin) is not None for pin in pins)))
    if not any(find(source / site, pin) for pin in pins):
        return
    present = metadata.distributions(path=[os.path.join(sys.prefix, site)])
    seen = {canonicalize_name(one.metadata["Name"]) for one in present}
    pending = pins + required
    while pending:
        requirement = pending.pop(0)
        name = canonicalize_name(requirement.name)
        distribution = None if name in seen else find(source / site, requirement)
        seen.add(name)
        if distribution is not None:
            link(distribution, source)
            pending += applicable(distribution.requires or [], requirement.extras)
    if not (source / "complete").exists():
        sys.exit("the cached environment was evicted while being reused, so files may be missing")


if __name__ == "__main__":
    main(*sys.argv[1:])
