"""Resumable uploads and downloads. Large files move directly to and from the bucket, if the platform has one.

This is the protocol of `transport/src/transfer`: after any failure, request new URLs and continue.
"""

from __future__ import annotations

import contextlib
import functools
import hashlib
import json
import os
import sys
import time

from .._errors import PlatformError, reason
from . import bucket
from .transport import BLOCK_BYTES, Client, Rejected, Unreachable, quoted

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from typing import Any, BinaryIO, Optional

# Must match `MIN_DIRECT_BYTES` in the crate platform-proto.
MIN_DIRECT_BYTES = 32 << 20
RANGE_BYTES = 8 << 20
# Attempts without progress, while the coordinator can reach the bucket, after which the bucket is avoided.
MAX_BUCKET_FAILURES = 2
# Attempts at a transfer that has not begun, and at a download that fails its checksum.
MAX_ATTEMPTS = 3
# How long to retry a transfer that has begun: enough for a leader election or a restart of the store.
RETRY_SECONDS = 60.0


class _Retries:
    """Counts the failures since a transfer last made progress."""

    def __init__(self) -> None:
        self._position, self._count, self._since = 0, 0, time.monotonic()

    def wait(self, position: int) -> bool:
        """Sleeps after a failure at `position`. Returns False if it is time to give up."""
        if position > self._position:
            self._position, self._count, self._since = position, 0, time.monotonic()
        self._count += 1
        if time.monotonic() - self._since >= RETRY_SECONDS if self._position else self._count >= MAX_ATTEMPTS:
            return False
        time.sleep(min(0.025 * 2**self._count, 1.0))
        return True


@contextlib.contextmanager
def _progress(label: str, size: int) -> Iterator[Callable[[int], None]]:
    """Shows the percentage of a large transfer on a terminal or in a notebook."""
    shown = ""

    def write(text: str) -> None:
        with contextlib.suppress(OSError, ValueError, AttributeError):
            if sys.stderr.isatty() or "ipykernel" in sys.modules:
                sys.stderr.write(text)
                sys.stderr.flush()

    def show(done: int) -> None:
        nonlocal shown
        line = f"platform: {label}: {100 * done // size}% of {size >> 20} MiB" if size >= MIN_DIRECT_BYTES else ""
        if line != shown:
            shown = line
            write("\r" + line)

    try:
        yield show
    finally:
        if shown:
            write("\r" + " " * len(shown) + "\r")


def _negotiate(client: Client, method: str, path: str, body: Optional[bytes] = None) -> dict[str, Any]:
    """Requests URLs. The result is empty if the server is too old, or has rejected the uploaded parts."""
    try:
        return client.expect(method, path, body)
    except Rejected as rejection:
        if rejection.status == 404 or rejection.body.get("code") == "invalid":
            return {}
        raise


def upload(client: Client, sha256: str, path: str, name: str) -> None:
    """Uploads the file at `path`, unless the platform already has it. `name` labels the progress."""
    blob = f"/v1/blobs/{sha256}"
    if client.call("HEAD", blob)[0] == 200:
        return
    size = os.path.getsize(path)
    if size >= MIN_DIRECT_BYTES and not bucket.is_suspended():
        with _progress(f"uploading {name}", size) as show:
            if _upload_direct(client, blob, path, size, show):
                return
    with open(path, "rb") as file:
        client.expect("PUT", blob, file, size, "application/octet-stream")


def _upload_direct(client: Client, blob: str, path: str, size: int, show: Callable[[int], None]) -> bool:
    """Sends the parts that the bucket lacks. Returns False if the file must go through the coordinator instead."""

    def send(headers: dict[str, str], part: dict[str, Any]) -> int:
        bucket.put(part["url"], headers, path, part["offset"], part["size_bytes"])
        return int(part["size_bytes"])

    retries, position = _Retries(), 0
    received, failures, cause = None, 0, "the parts did not arrive"
    while True:
        try:
            status = _negotiate(client, "POST", blob + "/upload", json.dumps({"size_bytes": size}).encode())
        except Unreachable:
            client.fail_over()
            if not retries.wait(position):
                return False
            # The store may be down for everybody, so the last attempt says nothing about this client's network.
            received = None
            continue
        if status.get("state") != "pending":
            return status.get("state") == "stored"
        failures = failures + 1 if status["parts"] and status["received_bytes"] == received else 0
        if failures == MAX_BUCKET_FAILURES:
            bucket.suspend(status["parts"][0]["url"], cause)
            return False
        received = sent = status["received_bytes"]
        position = sent + status["verified_bytes"]
        try:
            # Without missing parts, the coordinator is verifying. It delays its responses, so no pause is needed.
            for part_size in bucket.in_parallel(functools.partial(send, status["headers"]), status["parts"]):
                sent += part_size
                position += part_size
                show(sent)
        except bucket.BucketError as error:
            cause = str(error)
            retries.wait(position)


class _HashingWriter:
    """Appends to a file, and keeps the SHA-256 of its complete content."""

    def __init__(self, file: BinaryIO, show: Callable[[int], None]) -> None:
        self._file, self._show = file, show
        self.digest = hashlib.sha256()
        file.seek(0)
        while block := file.read(BLOCK_BYTES):
            self.digest.update(block)

    def tell(self) -> int:
        return self._file.tell()

    def write(self, block: bytes) -> None:
        try:
            self._file.write(block)
            self._file.flush()
        except OSError as error:
            # Raise PlatformError, so that a local disk error is not retried like a network error.
            raise PlatformError(f"cannot save the download ({reason(error)}); free some space") from error
        self.digest.update(block)
        self._show(self.tell())


def download(client: Client, sha256: str, size: Optional[int], file: BinaryIO, name: str) -> bool:
    """Completes `file`, which holds the first bytes of a blob or nothing. Returns whether the checksum matches."""
    is_large = size is None or size >= MIN_DIRECT_BYTES
    with _progress(f"downloading {name}", size or 0) as show:
        for attempt in range(MAX_ATTEMPTS):
            writer = _HashingWriter(file, show)
            if not size or writer.tell() < size:
                # After a mismatch, read through the coordinator, which quarantines a damaged copy.
                _download_rest(client, f"/v1/blobs/{quoted(sha256)}", writer, is_large and attempt == 0)
            if writer.digest.hexdigest() == sha256:
                return True
            file.truncate(0)
    return False


def _download_rest(client: Client, blob: str, writer: _HashingWriter, is_direct: bool) -> None:
    retries, failures = _Retries(), 0
    while True:
        before = writer.tell()
        try:
            location = _negotiate(client, "GET", blob + "/location") if is_direct and not bucket.is_suspended() else {}
            if location.get("url"):
                _read_bucket(location["url"], location["size_bytes"], writer)
            else:
                client.fetch(blob, writer)
            return
        except bucket.BucketError as error:
            failures = failures + 1 if writer.tell() == before else 0
            if failures >= MAX_BUCKET_FAILURES:
                bucket.suspend(location["url"], str(error))
        except Unreachable:
            client.fail_over()
            if not retries.wait(writer.tell()):
                raise


def _read_bucket(url: str, size: int, writer: _HashingWriter) -> None:
    starts = range(writer.tell(), size, RANGE_BYTES)
    for block in bucket.in_parallel(lambda start: bucket.get(url, start, min(start + RANGE_BYTES, size)), starts):
        writer.write(block)
