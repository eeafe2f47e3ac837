"""Reports the progress of an import, and collects its failures."""

from __future__ import annotations

import sys
import threading
import time

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Optional, TextIO

# Seconds between progress updates. A terminal redraws one line, but a log gets a new line each time.
_TERMINAL_INTERVAL_SECONDS = 0.2
_LOG_INTERVAL_SECONDS = 10.0
# Maximum number of differences to describe. Any further ones are only counted.
_MAX_REASONS = 50


def size(count: float) -> str:
    """Formats a byte count with a binary unit."""
    for unit in ("B", "KiB", "MiB", "GiB"):
        if count < 1024:
            return f"{count:.0f} {unit}" if unit == "B" else f"{count:.1f} {unit}"
        count /= 1024
    return f"{count:.1f} TiB"


class Progress:
    """The counters and failures of one import."""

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
        """Increments counters and updates the progress line."""
        with self._lock:
            for name, count in counts.items():
                setattr(self, name, getattr(self, name) + count)
            self.show()

    def add_difference(self, reason: str) -> None:
        """Records a difference between the source and the platform."""
        with self._lock:
            if reason in self.reasons:
                return
            if len(self.reasons) < _MAX_REASONS:
                self.reasons.append(reason)
            else:
                self.more_reasons += 1

    def copied(self) -> dict[str, int]:
        """Returns the counters for the JSON output."""
        return {
            "runs": self.runs,
            "metric_points": self.points,
            "files": self.files,
            "bytes": self.bytes,
            "logged_models": self.models,
            "model_versions": self.versions,
        }

    def line(self) -> str:
        """Formats the progress line."""
        seconds = max(time.monotonic() - self._started_at, 0.001)
        text = (
            f"copied {self.runs:,} runs ({self.runs / seconds:,.1f}/s), {self.points:,} metric points, "
            f"{self.files:,} files ({size(self.bytes)}), {self.models + self.versions:,} models"
        )
        return text + (f"; {self.skipped:,} runs were already imported" if self.skipped else "")

    def show(self, is_last: bool = False) -> None:
        """Prints the progress line, at a limited rate."""
        now = time.monotonic()
        if not is_last and now - self._shown_at < (
            _TERMINAL_INTERVAL_SECONDS if self._is_terminal else _LOG_INTERVAL_SECONDS
        ):
            return
        self._shown_at = now
        line = "platform: " + self.line()
        if self._is_terminal:
            # Pad with spaces to overwrite a longer previous line.
            self._write("\r" + line.ljust(self._width) + ("\n" if is_last else ""))
            self._width = 0 if is_last else len(line)
        else:
            self._write(line + "\n")

    def notify(self, message: str) -> None:
        """Prints a message without garbling the progress line."""
        clear = "\r" + " " * self._width + "\r" if self._width else ""
        self._width = 0
        self._write(f"{clear}platform: {message}\n")

    def _write(self, text: str) -> None:
        try:
            self._stream.write(text)
            self._stream.flush()
        except (OSError, ValueError):
            # Drop the message if the output stream is closed, so that the import continues.
            pass
