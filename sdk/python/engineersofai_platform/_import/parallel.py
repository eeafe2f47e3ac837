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


def abreast(act: Callable[[Any], None], things: Iterable[Any]) -> None:
    """Calls `act` with each thing. Things are taken as they are needed, so that few are in memory."""
    with ThreadPoolExecutor(THREADS) as pool:
        begun: deque[Future[None]] = deque()
        try:
            for thing in things:
                begun.append(pool.submit(act, thing))
                if len(begun) >= 2 * THREADS:
                    begun.popleft().result()
            while begun:
                begun.popleft().result()
        except BaseException:
            for future in begun:
                future.cancel()
            raise
