"""What a loaded model answers with, whatever its framework is."""

from __future__ import annotations

from .._errors import PlatformError
from .backends import forests

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterable
    from typing import Any, Optional

    from .._models.introspection import InputCandidate
    from .backends.generation import TextGenerator
    from .backends.truncation import TokenLimit

    Predict = Callable[[Any], Any]


class Predictor:
    """A model in memory: one function from inputs to outputs, and what else is known of it."""

    def __init__(
        self,
        predict: Predict,
        model: Any = None,
        *,
        candidates: Optional[Iterable[InputCandidate]] = None,
        is_batch_invariant: Optional[bool] = False,
        set_batch_size: Optional[Callable[[int], None]] = None,
        probabilities: Optional[Predict] = None,
        embed: Optional[Predict] = None,
        token_limit: Optional[TokenLimit] = None,
        classes: Any = None,
        language: Optional[TextGenerator] = None,
        hint: Optional[str] = None,
        validates_input: bool = False,
    ) -> None:
        self.predict = predict
        # What can be asked for its inputs.
        self.model = model
        # Inputs that it may take, where the loader knows them better than the model itself.
        self.candidates = candidates
        # Each row's answer is the same, to the last digit, whichever rows are asked with it. None: it is a network,
        # which may do so but for rounding, and is tried.
        self.is_batch_invariant = is_batch_invariant
        # Has as many rows computed at once, of models that take them one after the other by themselves.
        self.set_batch_size = set_batch_size
        # The share of each class, of classifiers that tell it.
        self.probabilities = probabilities
        # Texts to vectors, of models that are made for it.
        self.embed = embed
        # Set for models that truncate long texts.
        self.token_limit = token_limit
        # The classes of a classifier whose `model` has no `classes_`.
        self.classes = classes
        # What writes text on, token by token.
        self.language = language
        # A `ValueError` of its is about the input: a category that it was not fitted with, or a missing value.
        self.validates_input = validates_input
        # It makes floats of every number in a table.
        self.computes_with_floats = validates_input
        # What to do about a model that nobody can try without an example.
        self.hint = hint


# What computes each row by itself, and adds in the same order however many there are. Sums of products, as in a
# linear model or a network, differ in their last digits with the number of rows.
_EXACT = (
    "sklearn.tree",
    "sklearn.ensemble._forest",
    "sklearn.ensemble._gb",
    "sklearn.ensemble._hist_gradient_boosting",
    "sklearn.dummy",
)


def method_of(model: Any) -> Predict:
    """What a model answers with: its `predict`, or the `transform` of one that only prepares."""
    for name in ("predict", "transform", "__call__"):
        result_for = getattr(model, name, None)
        if result_for is not None:
            return result_for  # type: ignore[no-any-return]
    raise PlatformError(
        f"{type(model).__name__} has no method predict; add one that takes the inputs, and register it again"
    )


def of_object(model: Any) -> Predictor:
    """A model of scikit-learn, or an object of somebody's own."""
    forests.optimize(model)
    return Predictor(
        method_of(model),
        model,
        is_batch_invariant=_is_batch_invariant(model),
        probabilities=getattr(model, "predict_proba", None),
        validates_input=type(model).__module__.startswith("sklearn."),
    )


def _is_batch_invariant(model: Any) -> bool:
    """Known of CatBoost's trees and scikit-learn's own classes alone, of a pipeline's steps only all together."""
    if type(model).__module__.startswith("catboost."):
        return True
    if not type(model).__module__.startswith("sklearn."):
        return False
    for inner in (getattr(model, "best_estimator_", None), getattr(model, "estimator_", None)):
        if inner is not None:
            return _is_batch_invariant(inner)
    steps = getattr(model, "steps", None)
    if steps is not None:
        return all(_is_row_wise(step) for _, step in steps[:-1]) and _is_batch_invariant(steps[-1][1])
    is_label = hasattr(model, "classes_") or getattr(model, "_estimator_type", "") in ("classifier", "clusterer")
    return is_label or type(model).__module__.startswith(_EXACT)


def _is_row_wise(step: Any) -> bool:
    """Whether a step of a pipeline makes of each row what it would make of it alone."""
    if step is None or isinstance(step, str):
        return True
    if not type(step).__module__.startswith("sklearn.") or type(step).__name__ == "FunctionTransformer":
        return False
    inner = [
        part[1] for name in ("steps", "transformers_", "transformer_list") for part in getattr(step, name, None) or []
    ]
    return all(_is_row_wise(part) for part in inner)


# A `LoadedModel` that release 0.1.0 pickled refers to this module and name.
Answering = Predictor
