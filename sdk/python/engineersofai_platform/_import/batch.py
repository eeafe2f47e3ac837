"""Batches a run's metrics, parameters and tags into as few requests as MLflow's API allows."""

from __future__ import annotations

import math

from .._client.transport import Rejected

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Optional

    from .progress import Progress
    from .target import Platform

MAX_METRICS = 1000
# Limit per request. It is low because each parameter or tag may have thousands of characters.
MAX_PARAMS_OR_TAGS = 100
METRICS, PARAMS, TAGS = "metrics", "params", "tags"


def number(value: float) -> Any:
    """Encodes NaN and infinities as strings, because JSON has no such numbers."""
    if math.isfinite(value):
        return value
    return "NaN" if math.isnan(value) else "Infinity" if value > 0 else "-Infinity"


class Batch:
    """Buffers log-batch requests for one run. Each request is stored atomically."""

    def __init__(self, platform: Platform, progress: Progress, run: str, label: str) -> None:
        self._platform = platform
        self._progress = progress
        self._run = run
        self._label = label
        self._waiting: dict[str, list[dict[str, Any]]] = {METRICS: [], PARAMS: [], TAGS: []}
        # False once the platform has rejected an entry.
        self.is_complete = True

    def add(self, kind: str, entry: dict[str, Any]) -> None:
        """Buffers an entry, and flushes if the batch is full."""
        waiting = self._waiting[kind]
        waiting.append(entry)
        if len(waiting) >= MAX_PARAMS_OR_TAGS and kind != METRICS or self._count() >= MAX_METRICS:
            self.flush()

    def pairs(self, kind: str, mapping: dict[str, str]) -> None:
        """Logs parameters or tags."""
        for key, value in mapping.items():
            self.add(kind, {"key": key, "value": str(value)})

    def point(self, point: Any, metadata: Optional[dict[str, str]] = None) -> None:
        """Logs a value of a metric; `metadata` names the logged model and the data set that it belongs to."""
        position = {"key": point.key, "timestamp": point.timestamp, "step": point.step}
        self.add(METRICS, {**position, "value": number(point.value), **(metadata or {})})

    def _count(self) -> int:
        return sum(len(entries) for entries in self._waiting.values())

    def flush(self) -> None:
        """Sends the buffered entries."""
        if self._count():
            self._send([(kind, entry) for kind, entries in self._waiting.items() for entry in entries])
            self._waiting = {METRICS: [], PARAMS: [], TAGS: []}

    def _send(self, entries: list[tuple[str, dict[str, Any]]]) -> None:
        fields: dict[str, Any] = {"run_id": self._run}
        for kind, entry in entries:
            fields.setdefault(kind, []).append(entry)
        try:
            self._platform.request("POST", "runs/log-batch", fields)
        except Rejected as error:
            if len(entries) > 1:
                # One invalid entry fails the entire request, so bisect to find it.
                middle = len(entries) // 2
                self._send(entries[:middle])
                self._send(entries[middle:])
                return
            kind, entry = entries[0]
            self.is_complete = False
            self._progress.add_difference(
                f"{self._label}: the platform rejected {entry['key']!r} in its {kind} ({error})"
            )
            return
        self._progress.add(points=len(fields.get(METRICS, [])))
