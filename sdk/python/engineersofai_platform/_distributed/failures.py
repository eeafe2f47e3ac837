"""Records why a process of a multi-process run failed, so that the summary can show the first failure.

When one rank fails, the others fail too, with errors that only report a lost peer. Those are marked as secondary.
"""

from __future__ import annotations

import json
import os
import re
import signal
import sys
import time

from .. import _process, _settings
from .._tracking.journal import Journal
from . import ranks, stopping

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Optional

MAX_MESSAGE_CHARACTERS = 4000
# A lost-peer error must match both patterns: a database error or a rank's own NCCL error may match just one.
_COLLECTIVE = re.compile(r"gloo|nccl|c10d|TCPStore|torch\.distributed|Dist\w*Error|Rendezvous", re.IGNORECASE)
_LOST_PEER = re.compile(
    r"by (remote )?peer|broken pipe|timed? ?out|remote ?(process|error)|communicator was aborted|failed to recv"
    r"|(connection|socket) (was likely |unexpectedly )?(closed|refused|reset)|RendezvousConnectionError",
    re.IGNORECASE,
)
_recorded: Optional[BaseException] = None


def is_secondary(error: BaseException) -> bool:
    """Returns whether the error only reports a peer's death or the timeout of a collective."""
    text = f"{type(error).__module__}.{type(error).__name__}: {error}"
    if type(error).__name__ == "ProcessRaisedException":
        # Drop indented lines, so that source code quoted by torch.multiprocessing.spawn cannot match the patterns.
        text = "\n".join(line for line in text.splitlines() if not line.startswith(" "))
    if _COLLECTIVE.search(text) and _LOST_PEER.search(text):
        return True
    return error.__cause__ is not None and error.__cause__ is not error and is_secondary(error.__cause__)


def record(error: BaseException, rank: Optional[int]) -> None:
    """Records an uncaught exception, once. May raise OSError."""
    global _recorded
    if error is _recorded or not _settings.agent_sends():
        return
    _recorded = error
    kind = type(error).__name__
    if kind == "ChildFailedError":
        _record_worker(error)
    elif kind not in ("SignalException", "KeyboardInterrupt"):
        # The marker file tells the launcher that this process has recorded its own failure.
        open(_marker(os.getpid()), "wb").close()
        secondary = is_secondary(error) or "killed by signal: Terminated" in str(error)
        if secondary and stopping.is_deferred():
            return
        if ranks.count() > 1:
            rank = ranks.rank()
        elif kind in ("ProcessRaisedException", "ProcessExitedException"):
            # Use the failed process's index as its rank only on the first node. On other nodes the two differ.
            rank = None if rank else getattr(error, "error_index", None)
        elif "torch.distributed.run" in sys.modules and "LOCAL_WORLD_SIZE" not in os.environ:
            rank = None
        _append(rank, time.time(), _process.traceback_of(error), secondary)


def _marker(pid: int) -> str:
    return os.path.join(_settings.spool_folder(), f"failed-{pid}")


def _record_worker(error: Any) -> None:
    """Records a worker of torchrun that ended without an exception: by a signal, or by `sys.exit`."""
    # Check every worker that failed within a second of the first: torchrun's whole-second times cannot order them.
    until = error.get_first_failure()[1].timestamp + 1
    for rank, worker in error.failures.items():
        is_stopped = worker.exitcode in (-signal.SIGTERM, 128 + signal.SIGTERM)
        if is_stopped or worker.timestamp > until or os.path.exists(_marker(worker.pid)):
            continue
        how = f"was killed by {worker.signal_name()}" if worker.exitcode < 0 else f"exited with code {worker.exitcode}"
        _append(rank, min(time.time(), worker.timestamp + 1), f"process {worker.pid} {how}", False)
        return


def _append(rank: Optional[int], at_s: float, message: str, secondary: bool) -> None:
    failure = {
        "attempt": int(os.environ.get("PLATFORM_ATTEMPT", 1)),
        "member": int(os.environ.get("PLATFORM_MEMBER", 0)),
        "rank": rank,
        "at_us": int(at_s * 1e6),
        "message": message.rstrip()[-MAX_MESSAGE_CHARACTERS:],
        "secondary": secondary,
    }
    journal = Journal(_settings.spool_folder(), os.environ["PLATFORM_RUN_ID"])
    journal.append(['"k":"failure","failure":' + json.dumps(failure, ensure_ascii=False)])
    journal.close()
