"""The active pipeline driver of this process, and helpers for exceptions that end a run."""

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
    """Routes step calls and deployments to `driver` within the block."""
    global pipeline
    pipeline = driver
    try:
        yield
    finally:
        pipeline = None


def is_clean_exit(error: BaseException) -> bool:
    """Whether the exception is a normal exit, such as `sys.exit(0)`."""
    if isinstance(error, SystemExit):
        return error.code in (None, 0)
    return isinstance(error, GeneratorExit)


def traceback_of(error: BaseException) -> str:
    """Formats an exception with its traceback."""
    import traceback

    return "".join(traceback.format_exception(type(error), error, error.__traceback__))
