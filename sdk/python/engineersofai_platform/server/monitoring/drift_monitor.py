"""Monitors a model's inputs and predictions for drift from its training data.

Requests only add rows to a sample. Once a minute, a background thread compares each column with the reference, and
reports to the replica's run, to Prometheus and to the log.
"""

from __future__ import annotations

import math
import random
import threading
import time

from prometheus_client import Gauge

from ... import _settings
from ..._errors import notify
from ..._models.drift_reference import MAX_COLUMNS, category_of
from ..._models.signatures import to_jsonable
from ..._starting import training_run
from . import drift
from .drift_columns import input_columns, output_columns

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Optional

    from prometheus_client import CollectorRegistry

    from ..._runs import Run
    from ..schema.inputs import Inputs

# Minimum rows for a drift check. Smaller samples are too noisy, and carry over to the next check.
MIN_ROWS = 200
# Sample size per check: enough for the large-sample tests and for a PSI error of 0.01. More would slow down large
# requests.
MAX_ROWS = 1200
# Interval between drift checks until the first result. Short, because users look for it right after deploying.
INITIAL_INTERVAL_SECONDS = 10.0
# Pause between columns, which releases the GIL for requests.
PAUSE_SECONDS = 0.005
# How long shutdown waits for a check in progress.
CLOSE_SECONDS = 10.0


class Reservoir:
    """A uniform reservoir sample of the rows since the last check.

    Uses K.-H. Li's algorithm L (ACM Transactions on Mathematical Software 20, 1994), which computes in advance how many
    rows to skip.
    """

    def __init__(self, names: list[str], capacity: int = MAX_ROWS, seed: int = 0) -> None:
        # Only these fields of a record are stored.
        self._names = names
        self._capacity = capacity
        self._random = random.Random(seed)
        self._lock = threading.Lock()
        self._start()

    def _start(self) -> None:
        self._rows: list[tuple[Any, Any]] = []
        self._seen = 0
        self._next = 0
        self._weight = 1.0

    def add(self, rows: list[Any], predictions: Any) -> None:
        """Offers a request's rows and their predictions to the sample."""
        with self._lock:
            first, self._seen = self._seen, self._seen + len(rows)
            if self._next >= self._seen:
                return
            if not isinstance(predictions, list):
                predictions = to_jsonable(predictions)
            if isinstance(predictions, dict) and all(isinstance(values, list) for values in predictions.values()):
                # Convert a table of predictions from columns to one dictionary per row.
                predictions = [dict(zip(predictions, row)) for row in zip(*predictions.values())]
            if not isinstance(predictions, list) or len(predictions) != len(rows):
                predictions = [None] * len(rows)
            while self._next < self._seen:
                index = self._next - first
                pair = self._bounded(rows[index]), self._bounded(to_jsonable(predictions[index]))
                if len(self._rows) < self._capacity:
                    self._rows.append(pair)
                else:
                    self._rows[self._random.randrange(self._capacity)] = pair
                self._next += 1
                if len(self._rows) == self._capacity:
                    self._skip_ahead()

    def _skip_ahead(self) -> None:
        self._weight *= math.exp(math.log(1 - self._random.random()) / self._capacity)
        self._next += int(math.log(1 - self._random.random()) / math.log1p(-self._weight))

    def _bounded(self, row: Any) -> Any:
        """Drops unmonitored fields and truncates values, to bound the sample's memory."""
        if isinstance(row, list):
            return [value if type(value) is float else _short(value) for value in row[:MAX_COLUMNS]]
        if isinstance(row, dict):
            return {
                name: row[name] if type(row[name]) is float else _short(row[name])
                for name in self._names
                if name in row
            }
        return _short(row)

    def take(self, minimum: int = MIN_ROWS) -> list[tuple[Any, Any]]:
        """Returns the sample and resets it. Returns an empty list while it has fewer than `minimum` rows."""
        with self._lock:
            if len(self._rows) < minimum:
                return []
            retained = self._rows
            self._start()
            return retained


def _short(value: Any) -> Any:
    if type(value) in (float, bool) or type(value) is int and value.bit_length() <= 256:
        return value
    return category_of(value)


class ReplicaMetrics:
    """The metrics of this replica's run, from which the platform raises alerts."""

    def __init__(self) -> None:
        self._run: Optional[Run] = None
        self._lock = threading.Lock()

    def log(self, metrics: dict[str, float]) -> None:
        """Logs metrics if the server runs as a replica."""
        if _settings.platform_run() is None:
            return
        with self._lock:
            # Open the run lazily, so that a server under validation records nothing.
            self._run = self._run or training_run(system_metrics_seconds=0)
            # Use the time as the step, so that steps keep increasing across restarts.
            self._run.log_metrics(metrics, step=int(time.time()))

    def close(self) -> None:
        """Flushes the metrics and closes the run."""
        if self._run is not None:
            self._run.close()


class DriftMonitor:
    """Periodically compares sampled requests with the model's reference."""

    def __init__(
        self,
        reference: dict[str, Any],
        input_schema: Inputs,
        seconds: float,
        registry: CollectorRegistry,
        recording: ReplicaMetrics,
    ) -> None:
        self._inputs = input_columns(reference["inputs"], input_schema)
        self._outputs = output_columns(reference["answers"], {item["name"] for item in reference["inputs"]})
        self._seconds = seconds
        self._sample = Reservoir(list({key for column in self._inputs + self._outputs for key in column.keys}))
        self._recording = recording
        self._ended = threading.Event()
        self._gauge = Gauge(
            "platform_server_drift_psi",
            "Population stability index of a column against the model's reference; above 0.25 it has drifted.",
            ["column"],
            registry=registry,
        )
        self.observe = self._sample.add
        self._thread = threading.Thread(target=self._loop, name="drift", daemon=True)
        self._thread.start()

    def _loop(self) -> None:
        seconds = min(INITIAL_INTERVAL_SECONDS, self._seconds)
        while not self._ended.wait(seconds):
            try:
                pairs = self._sample.take()
                if pairs:
                    self._report(pairs)
                    seconds = self._seconds
            except Exception as error:  # a broken reference must not stop serving
                notify(f"drift monitoring stopped: {type(error).__name__}: {error}")
                return

    def _report(self, pairs: list[tuple[Any, Any]]) -> None:
        metrics: dict[str, float] = {}
        moved = 0
        rows, predictions = map(list, zip(*pairs))
        for column in self._inputs + self._outputs:
            name, is_output = column.title, column in self._outputs
            if is_output and all(isinstance(item, dict) and column.keys[0] not in item for item in predictions):
                notify(f"{name} is not monitored for drift: the predictions have no such field", once=("field", name))
                continue
            found = drift.compare(column.reference, column.values(predictions if is_output else rows))
            metrics[f"drift/psi/{name}"] = found.index
            metrics[f"drift/{found.test}/{name}"] = found.score
            self._gauge.labels(name).set(found.index)
            if found.index > drift.PSI_DRIFT:
                moved += 1
                notify(f"column {name} has drifted: {found.description} (PSI {found.index:.2f})", once=("drift", name))
            self._ended.wait(PAUSE_SECONDS)
        metrics["drift/moved"] = moved
        self._recording.log(metrics)

    def close(self) -> None:
        """Stops the monitor after the check in progress."""
        self._ended.set()
        self._thread.join(CLOSE_SECONDS)
