"""Defers SIGTERM until the script has saved a checkpoint.

The platform stops a run with SIGTERM, and kills it 30 seconds later. Deferral is opt-in: by default, a script exits on
the signal at once. If the run requested an early warning, that signal is handled too.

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

# SIGTERM is not deferred if a checkpoint was saved this recently.
_SAVED_FOR_S = 30
# A wrapper script may forward a SIGTERM that this process also received. Signals this close together count as one.
_DUPLICATE_WINDOW_S = 1
# Whether the script should save a checkpoint now.
save_requested = False
# The stop signal that is deferred until the checkpoint is saved.
_deferred_signal: Optional[int] = None
# When the deferred signal arrived, in monotonic time.
_deferred_at = 0.0
_previous_handlers: dict[int, Any] = {}
# Monotonic time of the last checkpoint that was saved while no stop was pending.
_saved_at: Optional[float] = None
_hooked = False
# Collective mode: the ranks decide together when to save and exit.
_collective = False
# Counts of the early warnings that this rank has received, and of those for which the ranks have saved. Counting
# prevents a second save when a warning reaches one rank late.
_warnings_received = 0
_warnings_handled = 0
# Whether all ranks know that the run must stop.
_stop_agreed = False


def listen() -> None:
    """Installs the signal handlers."""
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
    """Blocks the signals during a fork. The child would lose any that arrive before Python reinitializes it."""
    import signal

    signal.pthread_sigmask(signal.SIG_BLOCK, _previous_handlers)


def _unblock_signals() -> None:
    import signal

    signal.pthread_sigmask(signal.SIG_UNBLOCK, _previous_handlers)


def _restore_handlers() -> None:
    """Restores the original handlers, for example so that a forked child exits on SIGTERM as usual."""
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
    # Skip saving if the last checkpoint is recent: little has changed, and the save could be cut off.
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
    """Records that a checkpoint was saved, and delivers the deferred stop signal if there is one."""
    global save_requested, _saved_at, _deferred_at
    save_requested = False
    if _collective:
        return
    if _deferred_signal is None:
        _saved_at = time.monotonic()
    else:
        # Only the main thread can change handlers, so signal again. The handler lets the second signal through.
        _deferred_at = -_DUPLICATE_WINDOW_S
        os.kill(os.getpid(), _deferred_signal)


def is_deferred() -> bool:
    """Returns whether a stop signal is currently deferred."""
    return _deferred_signal is not None


def is_listening() -> bool:
    """Returns whether the signal handlers are installed."""
    return bool(_previous_handlers)


def wanted_by_any_rank() -> bool:
    """Returns whether to save now; all ranks agree. Exits instead if the ranks have already saved for a stop."""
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
    """If the ranks have agreed on a stop, waits until all have saved and then exits."""
    if not _stop_agreed:
        return
    from . import ranks

    try:
        ranks.barrier()
    except RuntimeError:
        # Ignore the error: a faster rank has already left the barrier and closed its connections.
        pass
    release()


def release(*, keep_listening: bool = False) -> None:
    """Leaves collective mode. Also stops deferring SIGTERM, unless `keep_listening` is set."""
    global _collective, _stop_agreed, _deferred_at, save_requested
    _collective = _stop_agreed = False
    if keep_listening:
        save_requested = save_requested or is_deferred()
        return
    import threading

    held = _deferred_signal
    if threading.current_thread() is threading.main_thread():
        _restore_handlers()
    if held is not None:
        _deferred_at = -_DUPLICATE_WINDOW_S
        os.kill(os.getpid(), held)
