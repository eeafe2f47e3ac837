"""What a loaded model answers with, whatever its framework is."""

from __future__ import annotations

from .._errors import PlatformError
from .backends import forests

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterable
    from typing import Any, Optional

    from .._models.introspection import Proposal
    from .backends.generation import Language
    from .backends.truncation import TokenLimit

    Predict = Callable[[Any], Any]


class Answering:
    """A model in memory: one function from inputs to outputs, and what else is known of it."""

    def __init__(
        self,
        predict: Predict,
        model: Any = None,
        *,
        proposals: Optional[Iterable[Proposal]] = None,
        answers_rows_alone: Optional[bool] = False,
        widen: Optional[Callable[[int], None]] = None,
        probabilities: Optional[Predict] = None,
        embed: Optional[Predict] = None,
        token_limit: Optional[TokenLimit] = None,
        classes: Any = None,
        language: Optional[Language] = None,
        hint: Optional[str] = None,
        judges_input: bool = False,
    ) -> None:
        self.predict = predict
        # What can be asked for its inputs.
        self.model = model
        # Inputs that it may take, where the loader knows them better than the model itself.
        self.proposals = proposals
        # Each row's answer is the same, to the last digit, whichever rows are asked with it. None: it is a network,
        # which may do so but for rounding, and is tried.
        self.answers_rows_alone = answers_rows_alone
        # Has as many rows computed at once, of models that take them one after the other by themselves.
        self.widen = widen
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
        self.judges_input = judges_input
        # It makes floats of every number in a table.
        self.computes_with_floats = judges_input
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
        answer = getattr(model, name, None)
        if answer is not None:
            return answer  # type: ignore[no-any-return]
    raise PlatformError(
        f"{type(model).__name__} has no method predict; add one that takes the inputs, and register it again"
    )


def of_object(model: Any) -> Answering:
    """A model of scikit-learn, or an object of somebody's own."""
    forests.shorten(model)
    return Answering(
        method_of(model),
        model,
        answers_rows_alone=_answers_rows_alone(model),
        probabilities=getattr(model, "predict_proba", None),
        judges_input=type(model).__module__.startswith("sklearn."),
    )


def _answers_rows_alone(model: Any) -> bool:
    """Known of CatBoost's trees and scikit-learn's own classes alone, of a pipeline's steps only all together."""
    if type(model).__module__.startswith("catboost."):
        return True
    if not type(model).__module__.startswith("sklearn."):
        return False
    for inner in (getattr(model, "best_estimator_", None), getattr(model, "estimator_", None)):
        if inner is not None:
            return _answers_rows_alone(inner)
    steps = getattr(model, "steps", None)
    if steps is not None:
        return all(_prepares_rows_alone(step) for _, step in steps[:-1]) and _answers_rows_alone(steps[-1][1])
    is_label = hasattr(model, "classes_") or getattr(model, "_estimator_type", "") in ("classifier", "clusterer")
    return is_label or type(model).__module__.startswith(_EXACT)


def _prepares_rows_alone(step: Any) -> bool:
    """Whether a step of a pipeline makes of each row what it would make of it alone."""
    if step is None or isinstance(step, str):
        return True
    if not type(step).__module__.startswith("sklearn.") or type(step).__name__ == "FunctionTransformer":
        return False
    inner = [
        part[1] for name in ("steps", "transformers_", "transformer_list") for part in getattr(step, name, None) or []
    ]
    return all(_prepares_rows_alone(part) for part in inner)
