"""True labels, by which a served classifier measures its live accuracy."""

import pytest
from prometheus_client import CollectorRegistry

from engineersofai_platform.server import labels
from engineersofai_platform.server.inputs import Refused
from engineersofai_platform.server.watch import Recording


def test_the_live_accuracy_is_that_of_the_latest_rows_however_classes_are_written():
    accuracy = labels.Accuracy(Recording(), CollectorRegistry())
    assert accuracy.add([1, 1, 0, {"label": "yes"}], ["1", True, 1.0, "yes"])["accuracy"] == 0.75
    measured = accuracy.add([0] * labels.MOST_ROWS, [1] * labels.MOST_ROWS)
    assert (measured["live_rows"], measured["live_accuracy"]) == (labels.MOST_ROWS, 0.0)
    with pytest.raises(Refused, match="no accuracy"):
        accuracy.add([0.37], [0])


@pytest.mark.parametrize(
    ("given", "words"), [([1], "2 rows and 1 labels"), ([1, None], "None is no label"), (["yes", "no"], "no label is")]
)
def test_labels_that_cannot_be_compared_are_refused(given, words):
    with pytest.raises(Refused, match=words):
        labels.check(given, 2, [0, 1])
