"""`python -m engineersofai_platform sync`: uploads the journals left in the spool."""

from __future__ import annotations

import json
import os
import re

from .. import _settings
from .._client.transport import Client, Rejected, Unreachable
from .._errors import notify
from .journal import lock_segment, segment_name
from .upload import Uploader, parse

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Optional

# The same exit codes as the `platform` CLI.
DONE, FAILED, UNAUTHENTICATED, UNAVAILABLE = 0, 1, 3, 6

UNCLOSED_ERROR = "the process ended without closing the run"


def sync(spool: str) -> int:
    """Uploads all journals in the spool, prints a summary and returns the exit code."""
    uploaders = [Uploader(folder) for folder in writers(spool)]
    if not uploaders:
        print(f"nothing to send in {spool}")
        return DONE
    server = _settings.server()
    if server is None:
        notify("no server configured; run `platform login`, or set PLATFORM_URL and PLATFORM_TOKEN")
        return FAILED
    client: Optional[Client] = None
    sent: dict[str, int] = {}
    rejected = 0
    try:
        client = Client(server)
        for uploader in uploaders:
            ended = end_if_dead(uploader.folder)
            if _opens_formerly_private_run(uploader):
                notify(
                    f"{uploader.run} was recorded by SDK 0.1, when runs were private, but your tenant can now read new "
                    f"runs; to hide it: platform runs unshare {uploader.run}"
                )
            try:
                while uploader.step(client):
                    pass
            except Rejected as rejection:
                if rejection.status == 401:
                    raise
                # Report the rejection and continue: the server may still accept the other runs.
                notify(f"run {uploader.run}: {server.url} rejected its records ({rejection.message})")
                rejected += 1
                ended = False
            rejected += uploader.rejected
            sent[uploader.run] = sent.get(uploader.run, 0) + uploader.sent
            if ended:
                uploader.clear()
    except Unreachable as error:
        notify(f"{server.url} {error.condition} ({error}); nothing is lost, run `platform sync` again later")
        return UNAVAILABLE
    except Rejected as rejection:
        notify(f"{server.url} rejected the token ({rejection.message}); run `platform login`")
        return UNAUTHENTICATED
    finally:
        if client is not None:
            client.close()
        for run, count in sorted(sent.items()):
            print(f"run {run}: {count} records sent")
    return FAILED if rejected else DONE


def _opens_formerly_private_run(uploader: Uploader) -> bool:
    """Whether the unsent records start a run that SDK 0.1 tracked outside the platform."""
    if uploader.watermark or uploader.run.startswith("run-"):
        return False
    try:
        with open(os.path.join(uploader.folder, segment_name(1)), "rb") as file:
            record = json.loads(file.readline())
        return record["context"]["sdk"] == "0.1.0" and "platform.visibility" not in record["tags"]
    except (OSError, ValueError, KeyError, TypeError, RecursionError):
        return False


def writers(spool: str) -> list[str]:
    """Returns the journal folders in the spool, oldest first."""
    found = []
    try:
        runs = os.listdir(spool)
    except OSError:
        return []
    for run in runs:
        folder = os.path.join(spool, run)
        if not os.path.isdir(folder):
            continue
        for writer in os.listdir(folder):
            path = os.path.join(folder, writer)
            if re.fullmatch(r"w-[0-9a-f]{16}", writer) and os.path.isdir(path):
                found.append((os.stat(path).st_mtime_ns, path))
    return [path for _, path in sorted(found)]


def end_if_dead(folder: str) -> bool:
    """Returns whether the journal is closed, and closes it if its writer has died.

    Closing removes a partial last line, and marks a run that was left open as failed.
    """
    marker = os.path.join(folder, "closed")
    if os.path.exists(marker):
        return True
    segments = Uploader(folder).segments()
    if not segments:
        return False
    path = os.path.join(folder, segment_name(segments[-1]))
    try:
        with open(path, "r+b") as file:
            if not lock_segment(file.fileno()):
                # Leave the journal open: the process that writes it is alive and still holds the lock.
                return False
            written_us = os.fstat(file.fileno()).st_mtime_ns // 1000
            content = file.read()
            file.truncate(content.rfind(b"\n") + 1)
            last = _unclosed(folder, segments)
            if last is not None:
                file.seek(0, os.SEEK_END)
                # Close the run as failed, using the time of the last write as the best estimate of when it ended.
                record = {
                    "s": last + 1,
                    "k": "close",
                    "status": "failed",
                    "error": UNCLOSED_ERROR,
                    "ended_us": written_us,
                }
                file.write(json.dumps(record, separators=(",", ":")).encode() + b"\n")
            file.flush()
            with open(marker, "wb"):
                pass
    except OSError:
        return False
    return True


def _unclosed(folder: str, segments: list[int]) -> Optional[int]:
    """Returns the last sequence number if this writer left its run open and no other writer resumed it."""
    last, opened, closed = 0, False, False
    for number in segments:
        with open(os.path.join(folder, segment_name(number)), "rb") as file:
            for line in file:
                if not line.endswith(b"\n"):
                    break
                # Skip unreadable lines silently here, because the uploader reports them.
                last, kind = parse(line) or (last, None)
                opened = opened or kind == "open"
                closed = closed or kind == "close"
    if segments[0] != 1:
        # The first segment, with the `open` record, was already uploaded and deleted.
        opened = True
    run_folder = os.path.dirname(folder)
    others = [name for name in os.listdir(run_folder) if name.startswith("w-") and name != os.path.basename(folder)]
    return last if opened and not closed and not others else None
