"""Does several things at once: most of an import is waiting for two servers."""

from __future__ import annotations

from collections import deque
from concurrent.futures import ThreadPoolExecutor

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable
    from concurrent.futures import Future
    from typing import Any, Callable

# More would only wait for each other: the platform writes to its database one after the other.
THREADS = 8


def for_each_parallel(function: Callable[[Any], None], items: Iterable[Any]) -> None:
    """Calls `act` with each thing. Things are taken as they are needed, so that few are in memory."""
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
