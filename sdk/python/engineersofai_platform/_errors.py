"""The SDK's exception type, and its messages on stderr.

Delivery problems, such as an unreachable server or a full disk, are reported but never raised, so that training
continues.
"""

from __future__ import annotations

import os
import sys

_reported: set[object] = set()


class PlatformError(Exception):
    """An SDK call failed. The message names the invalid value, what is allowed and what to do."""


def notify(message: str, once: object = None) -> None:
    """Writes one line to stderr; with `once`, only the first time for that key in this process."""
    if once is not None:
        if once in _reported:
            return
        _reported.add(once)
    try:
        sys.stderr.write("platform: " + message + "\n")
        sys.stderr.flush()
    except (OSError, ValueError, AttributeError):
        # Drop the message if stderr is closed or missing (pythonw, daemons), so that training continues.
        pass


def reason(error: BaseException) -> str:
    """Returns a short description of an error, without errno and path."""
    if isinstance(error, OSError) and error.errno is not None:
        return os.strerror(error.errno).lower() if error.errno > 0 else str(error)
    return str(error) or type(error).__name__
