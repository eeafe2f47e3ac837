"""A served classifier measures its live accuracy from the ground-truth labels that it receives."""

import pytest
from prometheus_client import CollectorRegistry
from test_frameworks import KINDS, serve  # noqa: F401

from engineersofai_platform.server.monitoring import labels
from engineersofai_platform.server.monitoring.drift_monitor import ReplicaMetrics
from engineersofai_platform.server.schema.inputs import InvalidRequest


def test_live_accuracy_uses_a_sliding_window_and_normalizes_labels():
    accuracy = labels.Accuracy(ReplicaMetrics(), CollectorRegistry())
    assert accuracy.add([1, 1, 0, {"label": "yes"}], ["1", True, 1.0, "yes"])["accuracy"] == 0.75
    measured = accuracy.add([0] * labels.MAX_ROWS, [1] * labels.MAX_ROWS)
    assert (measured["live_rows"], measured["live_accuracy"]) == (labels.MAX_ROWS, 0.0)
    with pytest.raises(InvalidRequest, match="accuracy cannot be measured"):
        accuracy.add([0.37], [0])


@pytest.mark.parametrize(
    ("given", "message"),
    [([1], "2 rows and 1 labels"), ([1, None], "None is not a valid label"), (["yes", "no"], "no label is")],
)
def test_invalid_labels_are_rejected(given, message):
    with pytest.raises(InvalidRequest, match=message):
        labels.check(given, 2, [0, 1])


@pytest.mark.parametrize(("label", "accuracy"), [("Stays", 1), ("stays ", 1), ("stasy", 0.5)])
def test_one_misspelled_label_is_counted_with_a_warning(serve, label, accuracy):  # noqa: F811
    model, rows, _ = KINDS["sklearn_classifier"][1]()
    url, body = serve(model), {"rows": rows, "labels": [label, "leaves"]}
    _, response = url.request(body, "/labels")
    (warning,) = response["warnings"]
    assert response["accuracy"] == accuracy and repr(label) in warning and "'stays'" in warning

    _, response = url.request(body, "/labels?new_class=" + label.replace(" ", "+"))
    assert (response["live_rows"], response["accuracy"]) == (4, 0.5) and "warnings" not in response


def test_without_declared_classes_labels_are_compared_with_the_predictions():
    accuracy = labels.Accuracy(ReplicaMetrics(), CollectorRegistry())
    assert accuracy.add([1, False], ["1.0", "FALSE"])["accuracy"] == 1
    assert accuracy.add(["spam"], ["SPAM"])["warnings"] == ["'SPAM' counted as 'spam'"]
    measured = accuracy.add(["spam"], ["spma"])
    assert measured["live_rows"] == 4 and "'spma'" in measured["warnings"][0]
