"""Asks the trees of a scikit-learn forest directly.

A forest hands each of its trees to joblib, and each tree checks again that it is fitted. For the few rows of a request
that takes twenty times as long as the trees do. The shortcut uses parts of scikit-learn that are not public, so it is
taken only for a forest that has just given the same answers both ways.
"""

from __future__ import annotations

import warnings

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

# The method of each forest that averages its trees. A classifier's `predict` calls it.
AVERAGED_BY = {
    "RandomForestClassifier": "predict_proba",
    "ExtraTreesClassifier": "predict_proba",
    "RandomForestRegressor": "predict",
    "ExtraTreesRegressor": "predict",
}
# With more rows the trees are what takes time, and a forest may spread them over threads.
MAX_ROWS = 1024
PROBE_ROWS = 32


def optimize(model: Any) -> bool:
    """Gives a forest the shortcut, also as the last step of a pipeline. False: the model stays as it is."""
    kind = type(model)
    if kind.__module__ == "sklearn.pipeline" and hasattr(model, "steps"):
        return optimize(model.steps[-1][1])
    method = AVERAGED_BY.get(kind.__name__)
    if kind.__module__ != "sklearn.ensemble._forest" or method is None:
        return False
    original = getattr(model, method)
    try:
        direct = _direct(model, original)
        if model.n_outputs_ != 1 or not _agree(model, original, direct):
            return False
    except Exception:  # another release of scikit-learn may lack any of it
        return False
    setattr(model, method, direct)
    return True


def _direct(forest: Any, original: Callable[[Any], Any]) -> Callable[[Any], Any]:
    trees = [tree.tree_ for tree in forest.estimators_]
    is_classifier = hasattr(forest, "classes_")

    def average(inputs: Any) -> Any:
        rows = forest._validate_X_predict(inputs)
        if rows.shape[0] > MAX_ROWS:
            return original(inputs)
        # Added in the order of the trees, as the forest does, so that the last digit is the same too.
        total = trees[0].predict(rows)
        for tree in trees[1:]:
            total += tree.predict(rows)
        total /= len(trees)
        return total if is_classifier else total[:, 0]

    return average


def _agree(forest: Any, original: Callable[[Any], Any], direct: Callable[[Any], Any]) -> bool:
    """Whether both answer alike to rows that are made of the first tree's thresholds, and so reach many leaves."""
    import numpy  # type: ignore[import-not-found, import-untyped, unused-ignore]

    thresholds = forest.estimators_[0].tree_.threshold
    choices = thresholds[numpy.isfinite(thresholds)]
    rows = numpy.random.default_rng(0).choice(choices, (PROBE_ROWS, forest.n_features_in_))
    with warnings.catch_warnings():
        # The rows have no names of columns.
        warnings.simplefilter("ignore", UserWarning)
        expected, found = original(rows), direct(rows)
    # A forest with several threads adds in any order.
    return bool(expected.shape == found.shape and numpy.allclose(expected, found, rtol=1e-12, atol=0))
