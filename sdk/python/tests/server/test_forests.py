"""The fast path for forests gives the same predictions and errors as scikit-learn."""

from __future__ import annotations

import copy

import numpy
import pytest
from sklearn import ensemble

from engineersofai_platform.server.backends.forests import MAX_ROWS, optimize

ROWS = numpy.random.default_rng(1).normal(size=(MAX_ROWS + 1, 5))
NUMBERS = ROWS[:, 0] * ROWS[:, 1]
LABELS = numpy.array(["low", "middle", "high"])[numpy.digitize(NUMBERS, [-0.2, 0.2])]


def fitted(name, targets):
    return getattr(ensemble, name)(n_estimators=7, min_samples_leaf=3, random_state=0).fit(ROWS[:200], targets[:200])


@pytest.mark.parametrize("count", [1, 64, MAX_ROWS + 1])
@pytest.mark.parametrize("kind", ["RandomForest", "ExtraTrees"])
def test_optimized_forest_predicts_exactly_the_same_as_the_original(kind, count):
    for name, targets, methods in (
        ("Classifier", LABELS, ["predict", "predict_proba"]),
        ("Regressor", NUMBERS, ["predict"]),
    ):
        original = fitted(kind + name, targets)
        direct = copy.deepcopy(original)
        assert optimize(direct)
        for method in methods:
            assert getattr(direct, method)(ROWS[-count:]).tolist() == getattr(original, method)(ROWS[-count:]).tolist()


def test_forest_at_the_end_of_an_sklearn_pipeline_is_optimized():
    from sklearn.pipeline import make_pipeline
    from sklearn.preprocessing import StandardScaler

    pipeline = make_pipeline(StandardScaler(), ensemble.RandomForestClassifier(5)).fit(ROWS[:200], LABELS[:200])
    expected = pipeline.predict(ROWS[-50:]).tolist()
    assert optimize(pipeline)
    assert pipeline.predict(ROWS[-50:]).tolist() == expected


def test_optimized_forest_still_rejects_invalid_rows():
    forest = fitted("RandomForestClassifier", LABELS)
    assert optimize(forest)
    with pytest.raises(ValueError, match="4 features"):
        forest.predict(ROWS[:2, :4])
    with pytest.raises(ValueError, match="infinity"):
        forest.predict([[float("inf")] * 5])


def test_unsupported_models_are_left_unchanged():
    assert not optimize(fitted("GradientBoostingRegressor", NUMBERS))
    assert not optimize(fitted("RandomForestRegressor", ROWS[:, :2]))
    changed = fitted("RandomForestRegressor", NUMBERS)
    changed.predict = lambda rows: numpy.zeros(len(rows))
    assert not optimize(changed)
