"""Holds a stop back until the work is saved.

A stop is SIGTERM, 30 seconds ahead of the end. Nothing is held until a script asks for it: one that never
does ends by the signal at once, as any program. Where a warning was asked for, its signal is heard too.

Ranks receive a signal at different steps, and a rank that exits breaks the collectives of the others. So once a script
calls `wanted_by_any_rank`, no rank acts on a signal by itself: all save at the same step, and exit when all have saved.
"""

from __future__ import annotations

import os
import time

from .._errors import notify

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Optional

# A stop so soon after the work was saved waits for nothing.
_SAVED_FOR_S = 30
# A script may pass on the stop that its programs have heard already: so soon after the first it is the same one.
_DUPLICATE_WINDOW_S = 1
# Whether the work should be saved now.
save_requested = False
# The stop that waits for it.
_deferred_signal: Optional[int] = None
# When that came, by time.monotonic.
_deferred_at = 0.0
# What each signal did before.
_previous_handlers: dict[int, Any] = {}
# When the work was last saved without a stop that waited for it, by time.monotonic.
_saved_at: Optional[float] = None
_hooked = False
# Whether the ranks decide together.
_collective = False
# Warnings that this rank has received, and those for which the ranks have saved. Counted, so that a warning which reaches
# one rank late causes no second save.
_warnings_received = 0
_warnings_handled = 0
# Whether all ranks know of the stop.
_stop_agreed = False


def listen() -> None:
    """Hears of stops from now on."""
    global _hooked
    if _previous_handlers:
        return
    import signal

    numbers = [signal.SIGTERM]
    warning = getattr(signal, os.environ.get("PLATFORM_WARN_SIGNAL", ""), None)
    if warning is not None:
        numbers.append(warning)
    if not _hooked and hasattr(os, "register_at_fork"):
        os.register_at_fork(before=_block_signals, after_in_parent=_unblock_signals, after_in_child=_restore_handlers)
        _hooked = True
    try:
        for number in numbers:
            _previous_handlers[number] = signal.signal(number, _handle_signal)
    except ValueError:
        notify(
            "cannot handle stop signals in this thread; call should_checkpoint or before_stop in the main thread first",
            once="listen",
        )


def _block_signals() -> None:
    """What a child is sent before Python has set it up would be lost to it."""
    import signal

    signal.pthread_sigmask(signal.SIG_BLOCK, _previous_handlers)


def _unblock_signals() -> None:
    import signal

    signal.pthread_sigmask(signal.SIG_UNBLOCK, _previous_handlers)


def _restore_handlers() -> None:
    """Children of the process that hears signals end by them, as ever."""
    global save_requested, _deferred_signal, _saved_at, _collective, _stop_agreed
    import signal

    numbers = list(_previous_handlers)
    for number in numbers:
        signal.signal(number, _previous_handlers.pop(number) or signal.SIG_DFL)
    save_requested, _deferred_signal, _saved_at = False, None, None
    _collective = _stop_agreed = False
    signal.pthread_sigmask(signal.SIG_UNBLOCK, numbers)


def _handle_signal(number: int, _frame: object) -> None:
    global save_requested, _deferred_signal, _deferred_at, _warnings_received
    import signal

    if number != signal.SIGTERM:
        _warnings_received += 1
    if _collective:
        save_requested = True
        if number == signal.SIGTERM:
            _deferred_signal = number
        return
    if number == _deferred_signal and time.monotonic() - _deferred_at < _DUPLICATE_WINDOW_S:
        return
    # Nobody has done much since a warning made it save: a second time would only be cut off in its midst.
    is_saved = number == signal.SIGTERM and _saved_at is not None and time.monotonic() - _saved_at < _SAVED_FOR_S
    if number == _deferred_signal or is_saved:
        signal.signal(number, _previous_handlers.get(number) or signal.SIG_DFL)
        os.kill(os.getpid(), number)
        return
    save_requested = True
    if number == signal.SIGTERM:
        _deferred_signal = number
        _deferred_at = time.monotonic()


def saved() -> None:
    """The work is saved: a stop that waited for it goes on."""
    global save_requested, _saved_at, _deferred_at
    save_requested = False
    if _collective:
        return
    if _deferred_signal is None:
        _saved_at = time.monotonic()
    else:
        # Who hears it a second time lets it through; only the main thread may say what a signal does.
        _deferred_at = -_DUPLICATE_WINDOW_S
        os.kill(os.getpid(), _deferred_signal)


def is_held() -> bool:
    """Returns whether this process has received a stop that it has not yet obeyed."""
    return _deferred_signal is not None


def is_listening() -> bool:
    """Returns whether stops are held back."""
    return bool(_previous_handlers)


def wanted_by_any_rank() -> bool:
    """Returns whether to save now, with the same result on every rank. The call after a save for a stop does not return."""
    global _collective, _deferred_signal, _stop_agreed, _warnings_handled
    from . import ranks

    exit_together()
    _collective = True
    listen()
    stop, warnings = ranks.all_reduce("MAX", _deferred_signal or 0, _warnings_received)
    is_warned = warnings > _warnings_handled
    _warnings_handled = warnings
    if stop:
        _deferred_signal, _stop_agreed = stop, True
    return _stop_agreed or is_warned


def exit_together() -> None:
    """If the ranks have agreed on a stop, waits until all have saved and then obeys it."""
    if not _stop_agreed:
        return
    from . import ranks

    try:
        ranks.barrier()
    except RuntimeError:
        # A faster rank has left the barrier and closed its connections.
        pass
    release()


def release(*, keep_listening: bool = False) -> None:
    """Ends the agreement between ranks. Unless the script saves by itself, a stop is no longer held back."""
    global _collective, _stop_agreed, _deferred_at, save_requested
    _collective = _stop_agreed = False
    if keep_listening:
        save_requested = save_requested or is_held()
        return
    import threading

    held = _deferred_signal
    if threading.current_thread() is threading.main_thread():
        _restore_handlers()
    if held is not None:
        _deferred_at = -_DUPLICATE_WINDOW_S
        os.kill(os.getpid(), held)
