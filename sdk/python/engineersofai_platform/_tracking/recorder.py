"""Buffers logging calls and encodes them as journal lines.

The training thread appends a tuple and returns. The flusher thread calls `drain`, which assigns default steps, encodes
the points and appends them to the journal. If the write fails, records stay in memory up to a limit. Records above the
limit are counted and reported as lost.
"""

from __future__ import annotations

import json
import os
import threading
from collections import deque

from .._errors import notify, reason
from .journal import Journal

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from typing import Any, Optional

# Buffer length at which the background thread that writes to disk is woken early.
WAKE_ENTRIES = 4096
# Buffer length, about 12 MB, above which the caller flushes synchronously.
INLINE_ENTRIES = 32768
# Maximum metric points per record: about 200 kB, well under the 4 MiB request limit.
RECORD_POINTS = 4096
# Maximum parameters or tags per record. At 4,096 characters each, they stay well under the 4 MiB request limit.
RECORD_FIELDS = 100
NAME_BYTES = 250
TEXT_CHARACTERS = 4096
# Maximum points held in memory while disk writes fail: about 15 MB.
MAX_PENDING_POINTS = 200_000

_MINIMUM_STEP, _MAXIMUM_STEP = -(2**63), 2**63 - 1


def to_json(value: object) -> str:
    """Encodes compact JSON. Rejects NaN and infinities."""
    return json.dumps(value, ensure_ascii=False, allow_nan=False, separators=(",", ":"))


def encode_non_finite(value: float) -> str:
    """Encodes NaN or an infinity as a JSON string."""
    if value != value:
        return '"NaN"'
    return '"Infinity"' if value > 0 else '"-Infinity"'


class Recorder:
    """The buffer and journal of one run in one process."""

    def __init__(self, spool: str, run: str, wake: Callable[[], None]) -> None:
        self.spool = spool
        self.run = run
        self.journal = Journal(spool, run)
        self.dropped = 0
        # The server's results by sequence number. Unused when the agent uploads the journal.
        self.results: dict[int, dict[str, Any]] = {}
        # True once the journal is closed and fully uploaded.
        self.delivered = False
        # True if the server has permanently rejected this run's records.
        self.rejected = False
        self._wake = wake
        self._steps: dict[str, int] = {}
        # If set, receives the latest value of each metric, so that it can be read without a server.
        self.newest: Optional[dict[str, float]] = None
        self._start()

    def _start(self) -> None:
        # An entry is (time_ns, step, {key: float}) or (kind, rest of the record).
        self.buffer: deque[tuple[Any, ...]] = deque()
        self.wake_entries = WAKE_ENTRIES
        self._lock = threading.Lock()
        self._waiting: list[tuple[str, int]] = []
        self._waiting_points = 0
        self._progress: Optional[str] = None
        self._full = False

    def after_fork(self) -> None:
        """Starts a new journal in a forked child, and discards the entries that the parent buffered."""
        self.journal.abandon()
        self.journal = Journal(self.spool, self.run)
        self.dropped = 0
        self.results = {}
        self.delivered = False
        self.rejected = False
        self._start()
        # Make the next entry call `on_buffer_full`, which restarts the background threads lost in the fork.
        self.wake_entries = 0

    def wake_with(self, wake: Callable[[], None]) -> None:
        """Replaces the callback that requests a flush."""
        self._wake = wake

    def on_buffer_full(self) -> None:
        """Called by the training thread when the buffer is longer than `wake_entries`."""
        if self.wake_entries == 0:
            self.wake_entries = WAKE_ENTRIES
            self._wake()
        elif len(self.buffer) > INLINE_ENTRIES:
            self.drain()
        elif self.wake_entries == WAKE_ENTRIES:
            # Wake the flusher thread only once per flush, because waking it costs more than buffering an entry.
            self.wake_entries = INLINE_ENTRIES
            self._wake()

    def record(self, kind: str, **fields: object) -> None:
        """Buffers a record that is not a metric value."""
        self.buffer.append((kind, to_json(fields)[1:-1]))
        if self.wake_entries == 0:
            self.on_buffer_full()

    def record_now(self, kind: str, **fields: object) -> Optional[int]:
        """Flushes the buffer and writes a record. Returns its sequence number, or None if the write failed."""
        if self.wake_entries == 0:
            self.on_buffer_full()
        line = (f'"k":"{kind}",' + to_json(fields)[1:-1], 0)
        with self._lock:
            self._encode()
            self._waiting.append(line)
            self._write()
            return None if self._waiting else self.journal.sequence

    def set_step(self, key: str, step: int) -> None:
        """Sets the default step of the next point of `key`."""
        with self._lock:
            self._steps[key] = step

    def next_steps(self) -> dict[str, int]:
        """The default step that the next point of each metric gets."""
        with self._lock:
            self._encode()
            return dict(self._steps)

    def drain(self) -> bool:
        """Writes the buffer to the journal. Returns False if the write failed and records are still pending."""
        with self._lock:
            self._encode()
            self._write()
            return not self._waiting

    def finish(self) -> None:
        """Writes what is left and closes the journal."""
        with self._lock:
            self._encode()
            self._write()
            lost = self.dropped + len(self._waiting)
            try:
                self.journal.close()
            except OSError as error:
                notify(f"run {self.run}: cannot write its records to disk ({reason(error)})")
        if lost:
            notify(
                f"run {self.run}: {lost} records were lost because {self.spool} could not be written; "
                "free some space, or set PLATFORM_SPOOL to another disk"
            )

    def _encode(self) -> None:
        buffer = self.buffer
        self.wake_entries = WAKE_ENTRIES
        keys: dict[str, int] = {}
        # A flat list with four items per point: key index, step, time and value.
        points: list[object] = []
        steps = self._steps
        add = points.extend
        while buffer:
            try:
                entry = buffer.popleft()
            except IndexError:
                break
            if len(entry) == 3:
                nanoseconds, step, metrics = entry
                microseconds = nanoseconds // 1000
                if self.newest is not None:
                    self.newest.update(metrics)
                for key, value in metrics.items():
                    index = keys.get(key)
                    if index is None:
                        key = clean_key(key)
                        index = keys.setdefault(key, len(keys))
                    at = steps.get(key, 0) if step is None else step
                    steps[key] = at + 1
                    add((index, at, microseconds, value if value - value == 0.0 else encode_non_finite(value)))
                if len(points) >= 4 * RECORD_POINTS:
                    self._put_points(keys, points)
            else:
                kind, rest = entry
                if kind == "progress":
                    # Keep only the latest progress record.
                    self._progress = rest
                    continue
                self._put_points(keys, points)
                self._waiting.append((f'"k":"{kind}",{rest}', 0))
        self._put_points(keys, points)
        if self._progress is not None:
            self._waiting.append((f'"k":"progress",{self._progress}', 0))
            self._progress = None

    def _put_points(self, keys: dict[str, int], points: list[object]) -> None:
        if points:
            # Encode all points with one `%` operation, the fastest way, because encoding competes with training for
            # the GIL. Python formats finite floats as valid JSON.
            count = len(points) // 4
            written = ("[%s,%s,%s,%s]," * count)[:-1] % tuple(points)
            self._waiting.append((f'"k":"points","keys":{to_json(list(keys))},"points":[{written}]', count))
            self._waiting_points += count
            keys.clear()
            points.clear()

    def _write(self) -> None:
        if not self._waiting:
            return
        try:
            self.journal.append([record for record, _ in self._waiting])
        except OSError as error:
            if not self._full:
                self._full = True
                notify(
                    f"cannot write to {self.spool} ({reason(error)}); keeping up to {MAX_PENDING_POINTS} "
                    "points in memory and trying again; free some space"
                )
            while self._waiting_points > MAX_PENDING_POINTS:
                # Drop the newest points, so that the remaining series has no gap.
                for index in range(len(self._waiting) - 1, -1, -1):
                    count = self._waiting[index][1]
                    if count:
                        del self._waiting[index]
                        self._waiting_points -= count
                        self.dropped += count
                        break
            return
        self._waiting.clear()
        self._waiting_points = 0
        if self._full:
            self._full = False
            notify(f"{self.spool} is writable again; all buffered records were saved")


def clean_key(key: object) -> str:
    """Normalizes a name for the server: printable, not empty, and at most 250 bytes."""
    text = key if isinstance(key, str) else str(key)
    if text.isprintable() and 0 < len(text) <= 62:
        return text
    text = "".join("?" if ord(letter) < 32 or 127 <= ord(letter) < 160 else letter for letter in text)
    return text.encode("utf-8", "replace")[:NAME_BYTES].decode("utf-8", "ignore") or "?"


def batches(fields: dict[str, Any]) -> list[dict[str, Any]]:
    """Splits a mapping into chunks that each fit in one record."""
    names = list(fields)
    return [
        {name: fields[name] for name in names[at : at + RECORD_FIELDS]} for at in range(0, len(names), RECORD_FIELDS)
    ]


def clean_step(step: object) -> Optional[int]:
    """Converts a step to a 64-bit integer, or returns None if that is impossible."""
    try:
        number: int = int(step)  # type: ignore[call-overload]
    except (TypeError, ValueError, OverflowError):
        return None
    return min(max(number, _MINIMUM_STEP), _MAXIMUM_STEP - 1)


def clean_metrics(metrics: Mapping[Any, Any]) -> dict[str, float]:
    """Converts metric values to floats. Skips non-numeric values with one warning per key."""
    numbers: dict[str, float] = {}
    for key, value in metrics.items():
        name = key if isinstance(key, str) else str(key)
        if isinstance(value, (str, bytes, bytearray)):
            _not_a_number(name, value)
            continue
        try:
            numbers[name] = float(value)
        except Exception:  # frameworks raise various errors, for example for a tensor with several elements
            _not_a_number(name, value)
    return numbers


def _not_a_number(key: str, value: object) -> None:
    shown = repr(value)
    if len(shown) > 80:
        shown = shown[:77] + "..."
    notify(
        f"metric {key!r} skipped: {shown} ({type(value).__name__}) is not a number; log a number, or use "
        "log_params for text",
        once=("metric", key),
    )


def clean_param(value: object) -> object:
    """Converts a parameter to a JSON scalar. Other types become strings."""
    text: object
    if value is None or isinstance(value, (bool, str)):
        text = value
    elif isinstance(value, int):
        return int(value) if -(2**63) <= value < 2**63 else str(value)
    elif isinstance(value, float):
        return float(value) if value - value == 0.0 else str(value)
    elif hasattr(value, "item") and getattr(value, "shape", None) == ():
        text = clean_param(value.item())
    else:
        text = os.fspath(value) if isinstance(value, os.PathLike) else str(value)
    return clean_text(text) if isinstance(text, str) else text


def clean_text(text: str) -> str:
    """Truncates text to `TEXT_CHARACTERS`."""
    return text if len(text) <= TEXT_CHARACTERS else text[: TEXT_CHARACTERS - 3] + "..."
