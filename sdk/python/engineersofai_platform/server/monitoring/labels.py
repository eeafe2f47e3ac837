"""Measures a served classifier's accuracy from true labels that users send days or weeks after the prediction.

Users send the rows again with the labels, so that no request has to be stored until its label is known.
"""

from __future__ import annotations

import collections
import difflib
import re
import threading

from prometheus_client import Gauge

from ..schema.inputs import InvalidRequest

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Optional

    from prometheus_client import CollectorRegistry

    from .drift_monitor import ReplicaMetrics

# Number of recent rows over which accuracy is measured. Gives an error of two percentage points, yet tracks changes.
MAX_ROWS = 1000
# Maximum number of distinct predictions remembered as classes, if the model does not list its classes.
MAX_CLASSES = 10_000
_DECLARE = "declare a class that the model never learned with --new-class (?new_class=)"


def split(body: Any) -> tuple[Any, list[Any]]:
    """Splits a request body into the inputs and the labels."""
    if not isinstance(body, dict) or not isinstance(body.get("labels"), list):
        raise InvalidRequest(
            'the request has no labels; expected {"rows": [...], "labels": [...]}, a label for each row'
        )
    return {key: value for key, value in body.items() if key != "labels"}, body["labels"]


def known_classes(classes: Any, new_classes: list[str]) -> Optional[list[Any]]:
    """The model's classes and those that the caller declares; None if the model does not list its own."""
    return [*classes, *new_classes] if isinstance(classes, list) and classes else None


def check(labels: list[Any], rows: int, classes: Optional[list[Any]]) -> None:
    """Rejects malformed labels, and a request in which no label is a class of the model."""
    if len(labels) != rows:
        raise InvalidRequest(f"the request has {rows} rows and {len(labels)} labels; expected a label for each row")
    odd = [label for label in labels if _class_of(label) is None]
    if odd:
        raise InvalidRequest(f"{odd[0]!r} is not a valid label; expected a string, an integer or a boolean")
    known = _names(classes or [])
    unknown = [name for name in _resolved(labels, known) if name not in known]
    if known and unknown and len(unknown) == len(labels):
        raise InvalidRequest(
            f"no label is a class of the model: {_with_suggestion(unknown, known)}; its classes are "
            f"{_listed(sorted(known))}. Nothing was counted. Correct the labels, or {_DECLARE}"
        )


def _with_suggestion(unknown: list[str], known: set[str]) -> str:
    spellings = {_folded(name): name for name in sorted(known)}
    close = difflib.get_close_matches(_folded(unknown[0][:100]), spellings, 1)
    return _listed(unknown) + (f" (did you mean {spellings[close[0]]!r}?)" if close else "")


def _listed(names: list[str]) -> str:
    distinct = list(dict.fromkeys(names))
    return ", ".join(repr(name[:100]) for name in distinct[:20]) + (", ..." if len(distinct) > 20 else "")


def _folded(name: str) -> str:
    return name.strip().casefold()


def _names(classes: list[Any]) -> set[str]:
    return {name for name in map(_class_of, classes) if name is not None}


def _resolved(labels: list[Any], known: set[str]) -> list[str]:
    """Maps each label to its class, including numbers and booleans written as text, such as `1.0` and `TRUE`."""

    def resolve(name: str) -> str:
        number = {"true": "1", "false": "0"}.get(name.lower()) or re.sub(r"^(-?\d+)\.0+$", r"\1", name)
        return number if name not in known and number in known else name

    return [resolve(_class_of(label) or "") for label in labels]


def _respelled(labels: list[str], known: set[str]) -> dict[str, str]:
    """Maps each unknown label that differs from exactly one class only in case or spaces to that class."""
    spellings = collections.defaultdict(list)
    for name in known:
        spellings[_folded(name)].append(name)

    candidates = {label: spellings[_folded(label)] for label in labels if label not in known}
    return {label: classes[0] for label, classes in candidates.items() if len(classes) == 1}


def _class_of(value: Any) -> Optional[str]:
    """Normalizes `1`, `1.0`, `true` and `"1"` to one string. Returns None if the value cannot be a class."""
    if isinstance(value, dict):
        # Transformers classifiers return a dictionary with the class under "label".
        return _class_of(value.get("label"))
    if isinstance(value, int) or isinstance(value, float) and value.is_integer():
        return str(int(value))
    return value if isinstance(value, str) else None


class Accuracy:
    """Accuracy over a sliding window of labelled rows."""

    def __init__(self, recording: ReplicaMetrics, registry: CollectorRegistry) -> None:
        self._recording = recording
        self._correct: collections.deque[bool] = collections.deque(maxlen=MAX_ROWS)
        self._predicted: set[str] = set()
        self._lock = threading.Lock()
        message = "Accuracy on the latest labelled rows."
        self._gauge = Gauge("platform_server_live_accuracy", message, registry=registry)
        self._gauge.set(float("nan"))

    def add(self, predictions: Any, labels: list[Any], declared: Optional[list[Any]] = None) -> dict[str, Any]:
        """Adds a request's labelled rows to the window. Returns the accuracy of the request and of the window.

        A label that is not a `declared` class and was never predicted may be misspelled. If it differs from one class
        only in case or spaces, it counts as that class, and otherwise as a wrong prediction. Both give a warning.
        """
        classes = [_class_of(result_for) for result_for in predictions] if isinstance(predictions, list) else []
        if len(classes) != len(labels) or None in classes:
            raise InvalidRequest("the model does not predict one class per row, so accuracy cannot be measured")
        with self._lock:
            known = self._predicted | _names([*classes, *(declared or [])])
            if len(known) <= MAX_CLASSES:
                self._predicted |= _names(classes)
            true = _resolved(labels, known)
            respelled = _respelled(true, known)
            true = [respelled.get(name, name) for name in true]
            unknown = [name for name in true if name not in known]
            correct = [found == label for found, label in zip(classes, true)]
            self._correct.extend(correct)
            rows = len(self._correct)
            live = sum(self._correct) / rows
            self._gauge.set(live)
            self._recording.log({"live/accuracy": live, "live/rows": rows})
        result: dict[str, Any] = {"rows": len(correct), "accuracy": sum(correct) / len(correct)}
        result.update(live_rows=rows, live_accuracy=live)

        warnings = []
        if respelled:
            warnings.append(f"{_listed(list(respelled))} counted as {_listed(list(respelled.values()))}")
        if unknown:
            warnings.append(
                f"the model has not predicted {_with_suggestion(unknown, known)} for any labelled row, so "
                f"{len(unknown)} of {len(labels)} rows count as wrong; check the spelling, or {_DECLARE}"
            )
        return {**result, "warnings": warnings} if warnings else result
