"""Runs untrusted code in a child process, limits its output, measures its memory and describes its exit.

The child stays in its parent's process group, so stopping the run stops it too.
"""

from __future__ import annotations

import contextlib
import os
import re
import signal
import subprocess
import sys
import threading

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Optional

# How much output is forwarded to the log, and how much is retained to find the cause of an exit.
RELAYED_BYTES = 64 * 1024
TAIL_BYTES = 16 * 1024
# How long to read output after the child exits. Its descendants may keep the pipe open indefinitely.
DRAIN_SECONDS = 2.0


class Child:
    """A child process that starts on construction. Always call `stop`."""

    def __init__(self, command: list[str], folder: str, environment: dict[str, str]) -> None:
        self.process = subprocess.Popen(
            command,
            cwd=folder,
            # Enable faulthandler, which prints stack traces on a native crash and for `dump_stacks`.
            env={**environment, "PYTHONFAULTHANDLER": "1"},
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
        )
        # Make the OOM killer choose the child, so that the parent survives to report it.
        with contextlib.suppress(OSError), open(f"/proc/{self.process.pid}/oom_score_adj", "w") as file:
            file.write("1000")
        self._tail = b""
        self._reader = threading.Thread(target=self._relay, name="output", daemon=True)
        self._reader.start()

    def _relay(self) -> None:
        assert self.process.stdout is not None
        output, left = self.process.stdout.fileno(), RELAYED_BYTES
        while True:
            try:
                chunk = os.read(output, 64 * 1024)
            except OSError:
                return
            if not chunk:
                return
            self._tail = (self._tail + chunk)[-TAIL_BYTES:]
            if left <= 0:
                continue
            text = chunk[:left].decode("utf-8", "replace")
            left -= len(chunk)
            if left <= 0:
                text += f"\n(more than {RELAYED_BYTES >> 10} KiB of output: the rest is left out)\n"
            with contextlib.suppress(OSError, ValueError):
                sys.stderr.write(text)
                sys.stderr.flush()

    def tail(self) -> str:
        """Returns the end of the child's output."""
        if self.process.poll() is not None:
            self._reader.join(DRAIN_SECONDS)
        return self._tail.decode("utf-8", "replace")

    def reason(self) -> Optional[str]:
        """Returns the last error message that `platform-server` printed."""
        # Match anywhere in a line, because the model's preceding output may not end with a newline.
        output = re.findall(r"platform: error: (.*)$", self.tail(), re.MULTILINE)
        return output[-1] if output else None

    def end(self) -> Optional[str]:
        """Describes how the child exited. Returns None while it runs."""
        code = self.process.poll()
        if code is None:
            return None
        if code >= 0:
            return f"ended with exit code {code}"
        name = signal.Signals(-code).name if -code in set(signal.Signals) else f"signal {-code}"
        if name == "SIGKILL":
            return "was killed (SIGKILL; probably out of memory)"
        return f"crashed ({name})"

    def memory_mib(self) -> Optional[float]:
        """Returns the memory of the child and its descendants, or None if it cannot be measured."""
        readings = [_memory_kib(process) for process in _process_tree(self.process.pid)]
        return sum(readings) / 1024 if any(readings) else None

    def reset_peak_memory(self) -> None:
        """Resets peak memory to exclude model loading, when cached pages of the weights file inflate it."""
        for process in _process_tree(self.process.pid):
            with contextlib.suppress(OSError), open(f"/proc/{process}/clear_refs", "w", encoding="ascii") as file:
                # "5" resets only the peak RSS; see proc_pid_clear_refs(5).
                file.write("5")

    def peak_memory_mib(self) -> Optional[float]:
        """Returns the peak memory of the child and its descendants."""
        memory = self.memory_mib()
        freed = sum(_freed_kib(process) for process in _process_tree(self.process.pid))
        return None if memory is None else memory + freed / 1024

    def dump_stacks(self) -> None:
        """Aborts the child, which prints the stack of each thread."""
        with contextlib.suppress(OSError, subprocess.TimeoutExpired):
            self.process.send_signal(signal.SIGABRT)
            self.process.wait(DRAIN_SECONDS)
            self._reader.join(DRAIN_SECONDS)

    def stop(self) -> None:
        """Kills the child and its descendants."""
        for process in reversed(_process_tree(self.process.pid)):
            if process != self.process.pid:
                with contextlib.suppress(OSError):
                    os.kill(process, signal.SIGKILL)
        self.process.kill()
        self.process.wait()
        self._reader.join(DRAIN_SECONDS)


def _process_tree(first: int) -> list[int]:
    """The process and its descendants, parents before children."""
    children: dict[int, list[int]] = {}
    try:
        processes = [int(name) for name in os.listdir("/proc") if name.isdecimal()]
    except OSError:
        return [first]
    for process in processes:
        with contextlib.suppress(OSError), open(f"/proc/{process}/stat", "rb") as file:
            # Split at the last ")", as the command name may contain any character. State and parent id follow.
            parent = int(file.read().rpartition(b")")[2].split()[1])
            children.setdefault(parent, []).append(process)
    tree = [first]
    for process in tree:
        tree += children.get(process, [])
    return tree


def _memory_kib(process: int) -> int:
    """Returns the proportional set size, so that shared pages count only once in a sum."""
    with contextlib.suppress(OSError), open(f"/proc/{process}/smaps_rollup", encoding="ascii") as file:
        for line in file:
            if line.startswith("Pss:"):
                return int(line.split()[1])
    return 0


def _freed_kib(process: int) -> int:
    """Returns the peak RSS minus the current RSS."""
    with contextlib.suppress(OSError), open(f"/proc/{process}/status", encoding="ascii", errors="replace") as file:
        sizes = dict(re.findall(r"^(VmHWM|VmRSS):\s+(\d+) kB$", file.read(), re.MULTILINE))
        return max(0, int(sizes.get("VmHWM", 0)) - int(sizes.get("VmRSS", 0)))
    return 0
