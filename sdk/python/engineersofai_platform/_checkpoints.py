"""Takes local snapshots of logged checkpoints, and locates the checkpoint that this attempt resumed from.

The node records a snapshot only after uploading it, so a partial snapshot is never restored.
docs/reference/journal.md describes the record's format.
"""

from __future__ import annotations

import contextlib
import functools
import json
import os
import re
import time
from typing import Any, NamedTuple, Optional

from . import _settings
from ._distributed import ranks
from ._errors import PlatformError, notify, reason
from ._tracking import artifacts
from ._tracking.journal import publish, store_file

MAX_FILES = 10_000
# Delays in seconds between attempts to copy files that are still being written, for example by another rank.
RETRY_DELAYS = (0.1, 0.4, 1.5, 3.0)
# A text file that still changes after this many retries (2 s) counts as a log.
TEXT_RETRIES = 3
# Must match `is_log` in the agent.
_LOG = re.compile(r"tfevents|(\.log|\.out|\.jsonl|log\.txt|metrics\.csv|\.wandb|\.lock)$")
_WEIGHTS = re.compile(r"\.(pth?|ckpt|safetensors|distcp|np[yz]|pkl|joblib|h5|keras|msgpack)\b|model|optim|shard")
# Files that earlier snapshots copied while they changed. Later snapshots do not wait for them again.
_known_logs: set[str] = set()


class Checkpoint(NamedTuple):
    """The path and step of a checkpoint. `path` is None if the checkpoint was logged without a path."""

    path: Optional[str]
    step: Optional[int]


class SnapshotFile(NamedTuple):
    """A copied file, with its name as an artifact."""

    name: str
    source: str
    sha256: str
    size_bytes: int
    modified_us: int
    # The target, if this is a symlink to a folder. Symlinks have no content and are not artifacts.
    link: Optional[str] = None


class _Entry(NamedTuple):
    """A file in a listing."""

    name: str
    source: str
    size_bytes: int
    modified_us: int


def _listing(paths: list[str]) -> list[_Entry]:
    entries = []
    for name, file in (pair for path in paths for pair in artifacts.files_of(path, None)):
        with contextlib.suppress(FileNotFoundError):
            info = os.stat(file)
            entries.append(_Entry(name, file, info.st_size, info.st_mtime_ns // 1000))
    return entries


def _folder_links(paths: list[str]) -> dict[str, str]:
    """Returns symlinks to folders, such as `latest`. Targets that move between attempts are made relative."""
    links = {}
    for parent, folders, _ in (entry for path in paths for entry in os.walk(path)):
        for link in filter(os.path.islink, (os.path.join(parent, name) for name in folders)):
            target = os.readlink(link)
            moves = os.path.isabs(target) and not _portable(target).startswith(("/", "~/"))
            links[link] = os.path.relpath(target, parent) if moves else target
    return links


def snapshot(paths: list[str], files_folder: str) -> list[SnapshotFile]:
    """Makes a consistent copy of the files, with logs as they are. Raises OSError on failure."""
    import shutil

    # Stage the copies in a separate folder, so that a failed snapshot frees its space.
    staging = os.path.join(files_folder, ".snapshot-" + os.urandom(8).hex())
    try:
        copied = _stage(paths, staging)
        for link, target in _folder_links(paths).items():
            copied.append(SnapshotFile("", link, *store_file(staging, os.devnull), time.time_ns() // 1000, target))

        for sha256 in {file.sha256 for file in copied}:
            publish(os.path.join(staging, sha256), os.path.join(files_folder, sha256))
        return copied
    finally:
        shutil.rmtree(staging, ignore_errors=True)


def _stage(paths: list[str], staging: str) -> list[SnapshotFile]:
    """Copies the files, and again those that changed meanwhile, until only logs change."""
    copies: dict[_Entry, SnapshotFile] = {}
    listing = _listing(paths)
    for retry, delay in enumerate((0.0, *RETRY_DELAYS)):
        time.sleep(delay)
        before = listing
        _update_copies(copies, before, staging)

        listing = _listing(paths)
        stable = copies.keys() & set(listing)
        changing = {*before, *listing} - stable
        if stable:
            changing = {entry for entry in changing if not _LOG.search(os.path.basename(entry.source))}
        max_size_bytes = max((entry.size_bytes for entry in stable), default=0)
        unfinished = [entry.source for entry in changing if not (stable and _is_log_like(entry, retry, max_size_bytes))]
        if unfinished:
            continue

        for source in sorted({entry.source for entry in changing} - _known_logs):
            notify(f"{source} keeps changing, so checkpoints copy it as it is, like a log")
            _known_logs.add(source)
        return [copies[entry] for entry in before if entry in copies]
    raise OSError(f"its files keep changing, such as {min(unfinished)}; log the checkpoint after it is fully written")


def _update_copies(copies: dict[_Entry, SnapshotFile], listing: list[_Entry], staging: str) -> None:
    """Deletes outdated copies, and copies the files that have none."""
    outdated = {copies.pop(entry).sha256 for entry in copies.keys() - set(listing)}
    for sha256 in outdated - {file.sha256 for file in copies.values()}:
        os.unlink(os.path.join(staging, sha256))

    for entry in listing:
        if entry not in copies:
            # A temporary file may have been renamed. The next listing shows that as a change.
            with contextlib.suppress(FileNotFoundError):
                stored = store_file(staging, entry.source)
                copies[entry] = SnapshotFile(entry.name, entry.source, *stored, entry.modified_us)


def _is_log_like(entry: _Entry, retry: int, max_size_bytes: int) -> bool:
    """Whether to stop waiting for a changing file. Half-written weights must never replace a good checkpoint."""
    if entry.source in _known_logs:
        return True
    if retry < TEXT_RETRIES:
        return False

    with contextlib.suppress(FileNotFoundError), open(entry.source, "rb") as file:
        start = file.read(4096)
        if start and not re.search(rb"[\x00-\x06]", start):
            return True

    # Plots, traces and databases are small compared with the weights.
    is_small = entry.size_bytes * 10 <= max_size_bytes
    return retry == len(RETRY_DELAYS) and is_small and not _WEIGHTS.search(os.path.basename(entry.source))


def _number(variable: str, default: int) -> int:
    text = os.environ.get(variable, "")
    return int(text) if text.isdecimal() else default


def _rank_and_count() -> tuple[int, int]:
    """This process's rank, and the number of ranks."""
    # Workers of torch.multiprocessing.spawn inherit RANK from their parent, so prefer the process group.
    if ranks.has_group():
        return ranks.rank(), ranks.count()
    return _number("RANK", 0), _number("WORLD_SIZE", 1)


def _min_shards(paths: list[str]) -> int:
    """Infers the minimum shard count. Scripts save from rank 0, from one rank per node, or from all ranks."""
    rank, world = _rank_and_count()
    nodes = max(1, _number("PET_NNODES", 1))
    if rank % max(1, world // nodes) or any(re.search(rf"(rank|shard)[-_=]?0*{rank}(?!\d)", path) for path in paths):
        return world
    return nodes if rank else 1


def _portable(path: str) -> str:
    """Rewrites a path so that it stays valid in an attempt with another working directory and home."""
    path = os.path.abspath(path)
    work = os.environ.get("PLATFORM_WORK_DIR", "")
    for root, prefix in ((work, ""), (os.path.dirname(work).rstrip("/"), "../"), (os.environ.get("HOME"), "~/")):
        if root and (path + "/").startswith(root.rstrip("/") + "/"):
            relative = os.path.relpath(path, root)
            return prefix + ("./" + relative if relative.startswith("~") else relative)
    return path


def _local(path: str) -> str:
    return os.path.normpath(os.path.join(os.environ.get("PLATFORM_WORK_DIR", ""), os.path.expanduser(path)))


class Sequence:
    """Groups a process's `log_checkpoint` calls into checkpoints. A new step or a repeated path starts a new group."""

    def __init__(self) -> None:
        self._step: Optional[int] = None
        self._number = 0
        self._series: set[str] = set()
        self._previous: set[str] = set()
        self._calls = self._previous_calls = 0
        self._saved_us = 0

    def expects_more(self) -> bool:
        """Whether this checkpoint has had fewer `log_checkpoint` calls so far than the previous one."""
        return self._calls < self._previous_calls and self._series < self._previous

    def shard(
        self, paths: list[str], files: list[SnapshotFile], step: Optional[int], shards: Optional[int], saved_us: int
    ) -> dict[str, Any]:
        """The `shard` field of a checkpoint record."""
        paths = [_portable(path) for path in paths]
        # If no step is given, a different number in a file name starts a new checkpoint.
        series = {re.sub(r"\d" if step is None else rf"0*{step}(?!\d)", "", path) for path in paths}
        if paths:
            if step != self._step or series & self._series:
                self._number = self._number + 1 if step == self._step else 0
                self._previous, self._previous_calls = self._series, self._calls
                self._step, self._series, self._calls = step, set(), 0
            self._series |= series
            self._calls += 1
        # Checkpoints are ordered by this timestamp, so keep it monotonic.
        self._saved_us = max(saved_us, self._saved_us + 1)
        return {
            "attempt": _number("PLATFORM_ATTEMPT", 1),
            "member": _number("PLATFORM_MEMBER", 0),
            "rank": _rank_and_count()[0],
            "step": step,
            "sequence": self._number,
            "count": shards or _min_shards(paths),
            "is_count_exact": shards is not None,
            "saved_us": self._saved_us,
            "started_us": _plan().get("resume", {}).get("at_us", 0),
            "retain": _node_settings().get("retain"),
            "paths": paths,
            "files": [
                {
                    "path": _portable(file.source),
                    "sha256": file.sha256,
                    "size_bytes": file.size_bytes,
                    "modified_us": 0 if _came_with_code(file.source) else file.modified_us,
                    **({"link": file.link} if file.link else {}),
                }
                for file in files
            ],
        }


sequence = Sequence()


@functools.cache
def _node_settings() -> dict[str, Any]:
    try:
        with open(os.path.join(_settings.spool_folder(), "checkpoints.json"), encoding="utf-8") as file:
            return dict(json.load(file))
    except FileNotFoundError:
        return {}


def _plan() -> dict[str, Any]:
    return (_node_settings().get("plan") or {}) if _settings.agent_sends() else {}


@functools.cache
def _restored_paths() -> set[str]:
    return {file["path"] for file in _plan().get("files", ()) if file["modified_us"]}


def _came_with_code(path: str) -> bool:
    """Whether the file is part of the submitted code. Resuming in a new run does not overwrite such files."""
    name = _portable(path)
    if name.startswith(("/", "~/", "../")) or name in _restored_paths():
        return False
    try:
        unpacked_ns = os.stat(os.path.join(_settings.spool_folder(), "checkpoints.json")).st_mtime_ns
        return os.stat(path).st_ctime_ns <= unpacked_ns
    except FileNotFoundError:
        return False


def next_steps() -> dict[str, int]:
    """Returns the default step of each metric's next value after a resume."""
    return dict(_plan().get("next_steps", {}))


def restored() -> Optional[Checkpoint]:
    """Returns the checkpoint that this attempt resumed from, with this rank's path or else the lowest rank's."""
    checkpoint = _plan().get("resume", {}).get("checkpoint")
    if checkpoint is None:
        return None
    paths = {int(rank): _local(path) for rank, path in _plan()["path_by_rank"].items()}
    return Checkpoint(paths.get(_rank_and_count()[0], paths[min(paths)]) if paths else None, checkpoint["step"])


def restore_external(staging: str) -> None:
    """Moves the restored files that belong outside the working directory, where the node's agent must not write."""
    import fcntl
    import shutil

    with open(os.path.join(_settings.spool_folder(), "checkpoints.json"), "rb") as lock:
        # Take the lock, so that the other ranks of this node wait until all files are restored.
        fcntl.flock(lock, fcntl.LOCK_EX)
        indices = os.listdir(staging)
        if indices:
            _warn_of_foreign_files()
        for index in indices:
            file = _plan()["files"][int(index)]
            staged, target = os.path.join(staging, index), _local(file["path"])
            try:
                if "link" in file:
                    os.makedirs(os.path.dirname(target), exist_ok=True)
                    temporary = f"{target}.{os.urandom(4).hex()}.part"
                    os.symlink(file["link"], temporary)
                    os.replace(temporary, target)
                elif not _is_in_place(target, file):
                    os.makedirs(os.path.dirname(target), exist_ok=True)
                    temporary = f"{target}.{os.urandom(4).hex()}.part"
                    shutil.copy2(staged, temporary)
                    # Back up the existing file: it may be half-written, but it may also be newer work on shared
                    # storage.
                    with contextlib.suppress(FileNotFoundError):
                        if not _is_in_place(target, file):
                            shutil.copy2(target, target + ".before-restore")
                            notify(f"{target} differs from the checkpoint; backed up as {target}.before-restore")
                    os.replace(temporary, target)
                os.unlink(staged)
            except OSError as error:
                raise PlatformError(
                    f"cannot restore checkpoint file {target} ({reason(error)}); save checkpoints in the working directory"
                ) from error


def _warn_of_foreign_files() -> None:
    """Warns about extra files, such as a later, half-written save on shared storage. Never deletes them."""
    restored = {_local(file["path"]) for file in _plan()["files"]}
    for folder in filter(os.path.isdir, map(_local, _plan()["resume"]["checkpoint"]["paths"])):
        present = (os.path.join(parent, name) for parent, _, names in os.walk(folder) for name in names)
        foreign = next((file for file in present if file not in restored), None)
        if foreign:
            notify(f"{foreign} is not part of the restored checkpoint, and may be incomplete")


def _is_in_place(target: str, file: dict[str, Any]) -> bool:
    try:
        info = os.stat(target)
    except FileNotFoundError:
        return False
    return bool((info.st_size, info.st_mtime_ns // 1000) == (file["size_bytes"], file["modified_us"]))
