"""Prints the Python stacks of this attempt's processes on this node as JSON, for `platform runs stacks`.

The start-up hook (startup/sitecustomize.py) gives each process a locked file in the spool, whose first line is `PID RANK`.
On SIGURG, faulthandler appends the stacks. It needs neither the GIL nor ptrace, which a confined run does not allow.
"""

from __future__ import annotations

import contextlib
import fcntl
import json
import os
import re
import signal
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, BinaryIO, Optional

TIMEOUT_S = 5.0
# A stack dump counts as complete after this long without new output, because faulthandler writes no end marker.
QUIET_S = 0.25
MAX_PARALLEL_DUMPS = 128
NO_RESPONSE = "no response: the process is suspended, is blocked in the kernel, or has its own handler for SIGURG\n"
# Launchers and helper processes, which inherit RANK but are not workers.
_HELPERS = re.compile(
    r"\S+( -\w+)* (\S*/)?(torchrun|accelerate|deepspeed(\.launcher\.launch)?|torch\.distributed\.(run|launch)"
    r"|engineersofai_platform\.launch|from multiprocessing\S*) "
)


def _is_locked(file: BinaryIO) -> bool:
    try:
        os.lockf(file.fileno(), os.F_TEST, 0)
    except (BlockingIOError, PermissionError):
        return True
    return False


def _dump(pid: int, file: BinaryIO) -> str:
    file.truncate(file.tell())
    os.kill(pid, signal.SIGURG)
    deadline = time.monotonic() + TIMEOUT_S
    dump = b""
    while time.monotonic() < deadline:
        time.sleep(QUIET_S)
        more = file.read()
        if dump.endswith(b"\n") and not more:
            break
        dump += more
    return dump.decode(errors="replace") or NO_RESPONSE


def _inspect(path: Path) -> Optional[dict[str, Any]]:
    """Returns the stacks of the process that owns this file, or None if it has ended or is still starting."""
    with contextlib.suppress(OSError, ValueError), open(path, "r+b", buffering=0) as file:
        if _is_locked(file):
            pid, rank = file.readline().decode().split()
            command = Path("/proc", pid, "cmdline").read_bytes().replace(b"\0", b" ").decode(errors="replace")
            return {
                "rank": None if rank == "-" or _HELPERS.match(command) else int(rank),
                "pid": int(pid),
                "command": command.strip(),
                "stack": _dump(int(pid), file),
            }
    return None


def main() -> None:
    """Prints the stacks of the workers in rank order, then those of the other processes."""
    spool = os.environ.get("PLATFORM_SPOOL")
    if not spool:
        sys.exit("error: this command works only inside a run; use `platform runs stacks RUN`")
    with open(Path(spool, "stacks.lock"), "wb") as lock, ThreadPoolExecutor(MAX_PARALLEL_DUMPS) as pool:
        # Without this lock, concurrent callers would truncate each other's stack dumps.
        fcntl.flock(lock, fcntl.LOCK_EX)
        processes = [process for process in pool.map(_inspect, Path(spool).glob("stack-*")) if process]
    processes.sort(key=lambda process: (process["rank"] is None, process["rank"], process["pid"]))
    print(json.dumps(processes))


if __name__ == "__main__":
    main()
