"""The runs that this process has open, and what becomes of them when it forks or ends."""

from __future__ import annotations

import contextlib

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator
    from typing import Any


# The driver of the pipeline that this process runs.
pipeline: Any = None


@contextlib.contextmanager
def using_driver(driver: Any) -> Iterator[None]:
    """Has steps and deployments go to the driver of a pipeline."""
    global pipeline
    pipeline = driver
    try:
        yield
    finally:
        pipeline = None


def is_clean_exit(error: BaseException) -> bool:
    """Whether this ends a block or a process as planned."""
    if isinstance(error, SystemExit):
        return error.code in (None, 0)
    return isinstance(error, GeneratorExit)


def traceback_of(error: BaseException) -> str:
    """What Python would print of it."""
    import traceback

    return "".join(traceback.format_exception(type(error), error, error.__traceback__))
