"""A bounded parallel loop. An import spends most of its time waiting for the two servers."""

from __future__ import annotations

from collections import deque
from concurrent.futures import ThreadPoolExecutor

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable
    from concurrent.futures import Future
    from typing import Any, Callable

# More threads would not help, because the platform serializes its database writes.
THREADS = 8


def for_each_parallel(function: Callable[[Any], None], items: Iterable[Any]) -> None:
    """Calls `function` on each item. Consumes `items` lazily to bound memory."""
    with ThreadPoolExecutor(THREADS) as pool:
        started: deque[Future[None]] = deque()
        try:
            for item in items:
                started.append(pool.submit(function, item))
                if len(started) >= 2 * THREADS:
                    started.popleft().result()
            while started:
                started.popleft().result()
        except BaseException:
            for future in started:
                future.cancel()
            raise
