"""A forest whose trees are asked directly answers and refuses exactly as before."""

from __future__ import annotations

import copy

import numpy
import pytest
from sklearn import ensemble

from engineersofai_platform.server.backends.forests import MOST_ROWS, shorten

ROWS = numpy.random.default_rng(1).normal(size=(MOST_ROWS + 1, 5))
NUMBERS = ROWS[:, 0] * ROWS[:, 1]
LABELS = numpy.array(["low", "middle", "high"])[numpy.digitize(NUMBERS, [-0.2, 0.2])]


def fitted(name, targets):
    return getattr(ensemble, name)(n_estimators=7, min_samples_leaf=3, random_state=0).fit(ROWS[:200], targets[:200])


@pytest.mark.parametrize("count", [1, 64, MOST_ROWS + 1])
@pytest.mark.parametrize("kind", ["RandomForest", "ExtraTrees"])
def test_every_digit_is_the_same(kind, count):
    for name, targets, methods in (
        ("Classifier", LABELS, ["predict", "predict_proba"]),
        ("Regressor", NUMBERS, ["predict"]),
    ):
        usual = fitted(kind + name, targets)
        direct = copy.deepcopy(usual)
        assert shorten(direct)
        for method in methods:
            assert getattr(direct, method)(ROWS[-count:]).tolist() == getattr(usual, method)(ROWS[-count:]).tolist()


def test_the_last_step_of_a_pipeline_takes_the_shortcut():
    from sklearn.pipeline import make_pipeline
    from sklearn.preprocessing import StandardScaler

    pipeline = make_pipeline(StandardScaler(), ensemble.RandomForestClassifier(5)).fit(ROWS[:200], LABELS[:200])
    expected = pipeline.predict(ROWS[-50:]).tolist()
    assert shorten(pipeline)
    assert pipeline.predict(ROWS[-50:]).tolist() == expected


def test_wrong_rows_are_refused_as_before():
    forest = fitted("RandomForestClassifier", LABELS)
    assert shorten(forest)
    with pytest.raises(ValueError, match="4 features"):
        forest.predict(ROWS[:2, :4])
    with pytest.raises(ValueError, match="infinity"):
        forest.predict([[float("inf")] * 5])


def test_other_models_and_forests_that_answer_otherwise_stay_as_they_are():
    assert not shorten(fitted("GradientBoostingRegressor", NUMBERS))
    assert not shorten(fitted("RandomForestRegressor", ROWS[:, :2]))
    changed = fitted("RandomForestRegressor", NUMBERS)
    changed.predict = lambda rows: numpy.zeros(len(rows))
    assert not shorten(changed)
