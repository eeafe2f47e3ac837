"""The runs that this process has open, and what becomes of them when it forks or ends."""

from __future__ import annotations

import atexit
import contextlib
import os
import sys
import threading

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator
    from typing import Any, Optional

    from ._runs import Run
    from ._tracking.engine import Engine

lock = threading.RLock()
open_runs: list[Run] = []
# The driver of the pipeline that this process runs.
pipeline: Any = None
_engine: Optional[Engine] = None
_end_watched = False


@contextlib.contextmanager
def driving(driver: Any) -> Iterator[None]:
    """Has steps and deployments go to the driver of a pipeline."""
    global pipeline
    pipeline = driver
    try:
        yield
    finally:
        pipeline = None


def enclosing_run() -> Optional[str]:
    """The run that a nested one belongs to: the last of this thread, else of any."""
    here = threading.get_ident()
    for run in reversed(open_runs):
        if run._thread == here:
            return run.id
    return open_runs[-1].id if open_runs else None


def surrounding_block() -> Optional[str]:
    """The run in whose `with` block this thread is."""
    here = threading.get_ident()
    return next((run.id for run in reversed(open_runs) if run._block == here), None)


def is_a_good_end(error: BaseException) -> bool:
    """Whether this ends a block or a process as planned."""
    if isinstance(error, SystemExit):
        return error.code in (None, 0)
    return isinstance(error, GeneratorExit)


def traceback_of(error: BaseException) -> str:
    """What Python would print of it."""
    import traceback

    return "".join(traceback.format_exception(type(error), error, error.__traceback__))


def engine_of_this_process() -> Engine:
    """Started with the first run."""
    global _engine
    if _engine is None:
        from ._tracking.engine import Engine

        _engine = Engine()
        if hasattr(os, "register_at_fork"):
            os.register_at_fork(after_in_child=_after_fork)
        _watch_the_end()
    return _engine


def _watch_the_end() -> None:
    """Closes what is open when this process ends."""
    global _end_watched
    if not _end_watched:
        atexit.register(_at_end)
        _end_watched = True
    processes = sys.modules.get("multiprocessing.process")
    if processes is not None and processes.parent_process() is not None:
        # A child of multiprocessing ends without atexit, but runs these.
        from multiprocessing.util import Finalize

        Finalize(None, _at_end, exitpriority=100)


def _after_fork() -> None:
    global lock
    lock = threading.RLock()
    if _engine is not None:
        _engine.after_fork()
        wake = _engine.wake

        def first_record() -> None:
            _watch_the_end()
            wake()

        for run in open_runs:
            run._after_fork()
            run._recorder.wake_with(first_record)


def _at_end() -> None:
    """Closes what the script left open, as failed when it ended by an error nobody caught."""
    for run in reversed(list(open_runs)):
        error = getattr(sys, "last_value", None)
        # An interactive shell keeps the last error of any cell: that says nothing about the run.
        if error is None or error is run._last_error or "IPython" in sys.modules or is_a_good_end(error):
            run.close()
        else:
            run.close("failed", traceback_of(error))
