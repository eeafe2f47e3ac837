"""A process that runs code nobody vouches for: what it prints is bounded, what it uses is read from outside,
and how it ended is told in words by the process that started it.

It stays in the process group of its parent, so that whoever ends a run ends it too.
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

# Of its output: what a person reads, and what is looked at for the reason of an end.
RELAYED_BYTES = 64 * 1024
TAIL_BYTES = 16 * 1024
# How long output may come after the end: something that it has started may hold the pipe open for ever.
DRAIN_SECONDS = 2.0


class Child:
    """Started at once; call `stop` whatever happens."""

    def __init__(self, command: list[str], folder: str, environment: dict[str, str]) -> None:
        self.process = subprocess.Popen(
            command,
            cwd=folder,
            # A crash in native code then says where it was, and so does a process that hangs, when asked.
            env={**environment, "PYTHONFAULTHANDLER": "1"},
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
        )
        # When memory runs out, the system ends this process and not the one that tells of it.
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
        """The end of what it printed."""
        if self.process.poll() is not None:
            self._reader.join(DRAIN_SECONDS)
        return self._tail.decode("utf-8", "replace")

    def reason(self) -> Optional[str]:
        """What `platform-server` said that it ends for."""
        # Not anchored to the start of a line: the model's own output may end without a newline.
        output = re.findall(r"platform: error: (.*)$", self.tail(), re.MULTILINE)
        return output[-1] if output else None

    def end(self) -> Optional[str]:
        """How it ended, None while it lives."""
        code = self.process.poll()
        if code is None:
            return None
        if code >= 0:
            return f"ended with exit code {code}"
        name = signal.Signals(-code).name if -code in set(signal.Signals) else f"signal {-code}"
        if name == "SIGKILL":
            return "was killed (SIGKILL; most likely memory ran out)"
        return f"crashed ({name})"

    def memory_mib(self) -> Optional[float]:
        """Memory of it and all that it has started, where the system says."""
        readings = [_memory_kib(process) for process in _process_tree(self.process.pid)]
        return sum(readings) / 1024 if any(readings) else None

    def reset_peak_memory(self) -> None:
        """Counts `most_memory_mib` from here on. Files of weights are in memory twice while they are loaded, and the
        system takes that back whenever it wants."""
        for process in _process_tree(self.process.pid):
            with contextlib.suppress(OSError), open(f"/proc/{process}/clear_refs", "w", encoding="ascii") as file:
                # Resets the largest size alone: proc_pid_clear_refs(5).
                file.write("5")

    def peak_memory_mib(self) -> Optional[float]:
        """The most that it and all that it has started had at once."""
        memory = self.memory_mib()
        freed = sum(_freed_kib(process) for process in _process_tree(self.process.pid))
        return None if memory is None else memory + freed / 1024

    def dump_stacks(self) -> None:
        """Has each of its threads print where it is, which ends it."""
        with contextlib.suppress(OSError, subprocess.TimeoutExpired):
            self.process.send_signal(signal.SIGABRT)
            self.process.wait(DRAIN_SECONDS)
            self._reader.join(DRAIN_SECONDS)

    def stop(self) -> None:
        """Ends it and all that it has started."""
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
            # The name, in brackets, may hold anything; state and parent follow it.
            parent = int(file.read().rpartition(b")")[2].split()[1])
            children.setdefault(parent, []).append(process)
    tree = [first]
    for process in tree:
        tree += children.get(process, [])
    return tree


def _memory_kib(process: int) -> int:
    """Its share of what it has in memory: pages that several processes use count once."""
    with contextlib.suppress(OSError), open(f"/proc/{process}/smaps_rollup", encoding="ascii") as file:
        for line in file:
            if line.startswith("Pss:"):
                return int(line.split()[1])
    return 0


def _freed_kib(process: int) -> int:
    """By how much it once had more in memory than it has."""
    with contextlib.suppress(OSError), open(f"/proc/{process}/status", encoding="ascii", errors="replace") as file:
        sizes = dict(re.findall(r"^(VmHWM|VmRSS):\s+(\d+) kB$", file.read(), re.MULTILINE))
        return max(0, int(sizes.get("VmHWM", 0)) - int(sizes.get("VmRSS", 0)))
    return 0
