"""Gathers what is logged to a run into as few calls as MLflow's API allows."""

from __future__ import annotations

import math

from .._client.transport import Refused

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Optional

    from .progress import Tally
    from .target import Platform

MOST_METRICS = 1000
# Parameters and tags may have thousands of characters each.
MOST_OTHERS = 100
METRICS, PARAMS, TAGS = "metrics", "params", "tags"


def number(value: float) -> Any:
    """A value as JSON has it: there are no digits for some."""
    if math.isfinite(value):
        return value
    return "NaN" if math.isnan(value) else "Infinity" if value > 0 else "-Infinity"


class Batch:
    """Calls to log-batch of one run. A call is stored whole or not at all."""

    def __init__(self, platform: Platform, tally: Tally, run: str, of: str) -> None:
        self._platform = platform
        self._tally = tally
        self._run = run
        self._of = of
        self._waiting: dict[str, list[dict[str, Any]]] = {METRICS: [], PARAMS: [], TAGS: []}
        # Whether everything was taken.
        self.is_whole = True

    def add(self, kind: str, entry: dict[str, Any]) -> None:
        """Logs something, now or with what follows."""
        waiting = self._waiting[kind]
        waiting.append(entry)
        if len(waiting) >= MOST_OTHERS and kind != METRICS or self._count() >= MOST_METRICS:
            self.flush()

    def pairs(self, kind: str, of: dict[str, str]) -> None:
        """Logs parameters or tags."""
        for key, value in of.items():
            self.add(kind, {"key": key, "value": str(value)})

    def point(self, point: Any, about: Optional[dict[str, str]] = None) -> None:
        """Logs a value of a metric; `about` names the logged model and the data set that it belongs to."""
        place = {"key": point.key, "timestamp": point.timestamp, "step": point.step}
        self.add(METRICS, {**place, "value": number(point.value), **(about or {})})

    def _count(self) -> int:
        return sum(len(entries) for entries in self._waiting.values())

    def flush(self) -> None:
        """Sends what waits."""
        if self._count():
            self._send([(kind, entry) for kind, entries in self._waiting.items() for entry in entries])
            self._waiting = {METRICS: [], PARAMS: [], TAGS: []}

    def _send(self, entries: list[tuple[str, dict[str, Any]]]) -> None:
        fields: dict[str, Any] = {"run_id": self._run}
        for kind, entry in entries:
            fields.setdefault(kind, []).append(entry)
        try:
            self._platform.ask("POST", "runs/log-batch", fields)
        except Refused as error:
            if len(entries) > 1:
                # One that is refused takes all others of its call with it: halves find it.
                middle = len(entries) // 2
                self._send(entries[:middle])
                self._send(entries[middle:])
                return
            kind, entry = entries[0]
            self.is_whole = False
            self._tally.differs(f"{self._of}: the platform rejected {entry['key']!r} in its {kind} ({error})")
            return
        self._tally.add(points=len(fields.get(METRICS, [])))
