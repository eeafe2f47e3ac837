"""Requests to presigned URLs. This module never sees the platform's token, so it cannot send it to the store."""

from __future__ import annotations

import collections
import functools
import http.client
import ssl
import threading
import time
from concurrent.futures import Future
from urllib.parse import urlsplit

from .._errors import notify, reason
from .proxy import https_connection

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator
    from typing import Optional, TypeVar

    Item = TypeVar("Item")
    Result = TypeVar("Result")

PARALLEL_PARTS = 4
STALL_SECONDS = 20.0
# How long to avoid an unreachable bucket, so that not every file waits for the same timeouts.
SUSPENSION_SECONDS = 300.0
BLOCK_BYTES = 256 * 1024

_suspended_until = 0.0
_ssl_context = functools.cache(ssl.create_default_context)


class BucketError(Exception):
    """A request to the bucket failed. It may succeed with a new URL."""


def is_suspended() -> bool:
    return time.monotonic() < _suspended_until


def suspend(url: str, cause: str) -> None:
    """Stops direct transfers for a while, and warns the user."""
    global _suspended_until
    _suspended_until = time.monotonic() + SUSPENSION_SECONDS
    host = urlsplit(url).netloc
    notify(f"cannot use the bucket at {host} ({cause}); files go through the coordinator instead", once=host)


def put(url: str, headers: dict[str, str], path: str, offset: int, size: int) -> None:
    """Uploads a range of the file at `path`."""
    with open(path, "rb") as file:
        file.seek(offset)
        blocks = (file.read(min(BLOCK_BYTES, size - sent)) for sent in range(0, size, BLOCK_BYTES))
        # 412 means that the bucket already has this part.
        _request("PUT", url, {**headers, "Content-Length": str(size)}, blocks, (200, 201, 412))


def get(url: str, start: int, end: int) -> bytes:
    content = _request("GET", url, {"Range": f"bytes={start}-{end - 1}"}, None, (206,))
    if len(content) != end - start:
        raise BucketError(f"received {len(content)} bytes instead of {end - start}")
    return content


def _request(
    method: str, url: str, headers: dict[str, str], body: Optional[Iterable[bytes]], accepted: tuple[int, ...]
) -> bytes:
    parts = urlsplit(url)
    connection: http.client.HTTPConnection
    try:
        if parts.scheme == "https":
            connection = https_connection(parts.hostname or "", parts.port or 443, STALL_SECONDS, _ssl_context())
        else:
            connection = http.client.HTTPConnection(parts.netloc, timeout=STALL_SECONDS)
        try:
            connection.request(method, f"{parts.path}?{parts.query}", body, headers)
            response = connection.getresponse()
            if response.status not in accepted:
                raise BucketError(f"status {response.status}")
            return response.read()
        finally:
            connection.close()
    except (OSError, http.client.HTTPException) as error:
        raise BucketError(reason(error)) from None


def in_parallel(function: Callable[[Item], Result], items: Iterable[Item]) -> Iterator[Result]:
    """Like `map`, with a few calls running ahead. An executor would reject the uploads that start at exit."""

    def run(item: Item, future: Future[Result]) -> None:
        try:
            future.set_result(function(item))
        except Exception as error:
            future.set_exception(error)

    running: collections.deque[Future[Result]] = collections.deque()
    for item in items:
        running.append(Future())
        try:
            threading.Thread(target=run, args=(item, running[-1]), daemon=True).start()
        except RuntimeError:
            # Python 3.12 starts no threads at exit.
            run(item, running[-1])
        if len(running) == PARALLEL_PARTS:
            yield running.popleft().result()
    while running:
        yield running.popleft().result()
