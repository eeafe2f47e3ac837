"""Measures a served classifier by the true labels that its users send, days or weeks after the prediction.

They send the rows again with the labels, so that no request has to be stored until its label is known.
"""

from __future__ import annotations

import collections
import threading

from prometheus_client import Gauge

from .inputs import Refused

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Optional

    from prometheus_client import CollectorRegistry

    from .watch import Recording

# The accuracy is that of the latest rows: enough to know it to two points, and few enough to follow a change.
MOST_ROWS = 1000


def split(body: Any) -> tuple[Any, list[Any]]:
    """A request without its labels, and those."""
    if not isinstance(body, dict) or not isinstance(body.get("labels"), list):
        raise Refused('the request has no labels; allowed is {"rows": [...], "labels": [...]}, a label for each row')
    return {key: value for key, value in body.items() if key != "labels"}, body["labels"]


def check(labels: list[Any], rows: int, classes: Optional[list[Any]]) -> None:
    """Refuses labels that would count as wrong answers only because of how they are written."""
    if len(labels) != rows:
        raise Refused(f"the request has {rows} rows and {len(labels)} labels; allowed is a label for each row")
    odd = [label for label in labels if _class_of(label) is None]
    if odd:
        raise Refused(f"{odd[0]!r} is no label; allowed are texts, whole numbers, true and false")
    if classes and labels and set(map(_class_of, classes)).isdisjoint(map(_class_of, labels)):
        raise Refused(f"no label is a class of the model, such as {labels[0]!r}; allowed are {classes[:20]}")


def _class_of(value: Any) -> Optional[str]:
    """One text for `1`, `1.0`, `true` and `"1"`; None for what is no class."""
    if isinstance(value, dict):
        # As classifiers of Transformers answer.
        return _class_of(value.get("label"))
    if isinstance(value, int) or isinstance(value, float) and value.is_integer():
        return str(int(value))
    return value if isinstance(value, str) else None


class Accuracy:
    """Which of the latest labelled rows were answered correctly."""

    def __init__(self, recording: Recording, registry: CollectorRegistry) -> None:
        self._recording = recording
        self._correct: collections.deque[bool] = collections.deque(maxlen=MOST_ROWS)
        self._lock = threading.Lock()
        words = "Accuracy on the latest labelled rows."
        self._gauge = Gauge("platform_server_live_accuracy", words, registry=registry)
        self._gauge.set(float("nan"))

    def add(self, answers: Any, labels: list[Any]) -> dict[str, Any]:
        """Counts a request. Gives its accuracy, and that of the latest rows."""
        classes = [_class_of(answer) for answer in answers] if isinstance(answers, list) else []
        if len(classes) != len(labels) or None in classes:
            raise Refused("the model does not answer each row with one class, so it has no accuracy")
        correct = [found == _class_of(label) for found, label in zip(classes, labels)]
        with self._lock:
            self._correct.extend(correct)
            rows = len(self._correct)
            live = sum(self._correct) / rows
            self._gauge.set(live)
            self._recording.log({"live/accuracy": live, "live/rows": rows})
        return {"rows": len(correct), "accuracy": sum(correct) / len(correct), "live_rows": rows, "live_accuracy": live}
