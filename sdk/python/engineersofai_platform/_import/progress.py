"""Counts what is copied, tells how far it is, and collects why something was not."""

from __future__ import annotations

import sys
import threading
import time

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Optional, TextIO

# Seconds between two lines. A terminal shows one line that changes; a log would fill up with them.
_ON_TERMINAL = 0.2
_IN_LOG = 10.0
# More would only be scrolled past; their number is given.
_MAX_REASONS = 50


def size(count: float) -> str:
    """Bytes for people."""
    for unit in ("B", "KiB", "MiB", "GiB"):
        if count < 1024:
            return f"{count:.0f} {unit}" if unit == "B" else f"{count:.1f} {unit}"
        count /= 1024
    return f"{count:.1f} TiB"


class Progress:
    """What this import has done."""

    def __init__(self, stream: Optional[TextIO] = None) -> None:
        self._stream = stream or sys.stderr
        self._is_terminal = self._stream.isatty()
        self._started_at = self._shown_at = time.monotonic()
        self._width = 0
        self._lock = threading.RLock()
        self.runs = self.skipped = self.points = self.files = self.bytes = self.models = self.versions = 0
        self.reasons: list[str] = []
        self.more_reasons = 0

    def add(self, **counts: int) -> None:
        """Counts what was copied just now, and shows how far it is."""
        with self._lock:
            for name, count in counts.items():
                setattr(self, name, getattr(self, name) + count)
            self.show()

    def add_difference(self, reason: str) -> None:
        """Notes why something is not on the platform as it is at the source."""
        with self._lock:
            if reason in self.reasons:
                return
            if len(self.reasons) < _MAX_REASONS:
                self.reasons.append(reason)
            else:
                self.more_reasons += 1

    def copied(self) -> dict[str, int]:
        """Counts by what was counted."""
        return {
            "runs": self.runs,
            "metric_points": self.points,
            "files": self.files,
            "bytes": self.bytes,
            "logged_models": self.models,
            "model_versions": self.versions,
        }

    def line(self) -> str:
        """All of it in one line."""
        seconds = max(time.monotonic() - self._started_at, 0.001)
        text = (
            f"copied {self.runs:,} runs ({self.runs / seconds:,.1f}/s), {self.points:,} metric points, "
            f"{self.files:,} files ({size(self.bytes)}), {self.models + self.versions:,} models"
        )
        return text + (f"; {self.skipped:,} runs were already imported" if self.skipped else "")

    def show(self, is_last: bool = False) -> None:
        """Shows how far it is, unless that was shown just now."""
        now = time.monotonic()
        if not is_last and now - self._shown_at < (_ON_TERMINAL if self._is_terminal else _IN_LOG):
            return
        self._shown_at = now
        line = "platform: " + self.line()
        if self._is_terminal:
            # Spaces cover the rest of a longer line before.
            self._write("\r" + line.ljust(self._width) + ("\n" if is_last else ""))
            self._width = 0 if is_last else len(line)
        else:
            self._write(line + "\n")

    def notify(self, message: str) -> None:
        """A message of its own, between lines of progress."""
        clear = "\r" + " " * self._width + "\r" if self._width else ""
        self._width = 0
        self._write(f"{clear}platform: {message}\n")

    def _write(self, text: str) -> None:
        try:
            self._stream.write(text)
            self._stream.flush()
        except (OSError, ValueError):
            # Nobody reads it any more, which is no reason to end.
            pass
