"""Speeds up scikit-learn forests by calling their trees directly.

A forest dispatches each tree through joblib, and each tree checks again that it is fitted. For a few rows, that
overhead is twenty times the actual work. The fast path uses private APIs, so it is enabled only if a probe gives the
same predictions.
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
# Row limit of the fast path. With more rows, joblib's overhead is negligible and the forest's own threads may help.
MAX_ROWS = 1024
PROBE_ROWS = 32


def optimize(model: Any) -> bool:
    """Installs the fast path on a forest or a pipeline's last step. Returns False if it does not apply."""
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
    except Exception:  # the private APIs may differ in other scikit-learn versions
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
        # Sum in the same order as the forest, so that the result is bit-identical.
        total = trees[0].predict(rows)
        for tree in trees[1:]:
            total += tree.predict(rows)
        total /= len(trees)
        return total if is_classifier else total[:, 0]

    return average


def _agree(forest: Any, original: Callable[[Any], Any], direct: Callable[[Any], Any]) -> bool:
    """Whether the fast path matches the original. Test rows use the first tree's thresholds to reach many leaves."""
    import numpy  # type: ignore[import-not-found, import-untyped, unused-ignore]

    thresholds = forest.estimators_[0].tree_.threshold
    choices = thresholds[numpy.isfinite(thresholds)]
    rows = numpy.random.default_rng(0).choice(choices, (PROBE_ROWS, forest.n_features_in_))
    with warnings.catch_warnings():
        # Silence scikit-learn's warning that the test rows have no feature names.
        warnings.simplefilter("ignore", UserWarning)
        expected, found = original(rows), direct(rows)
    # Allow for rounding: a multi-threaded forest sums in arbitrary order.
    return bool(expected.shape == found.shape and numpy.allclose(expected, found, rtol=1e-12, atol=0))
