"""The framework-independent interface of a loaded model."""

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
    """A loaded model's predict function and capabilities."""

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
        generator: Optional[TextGenerator] = None,
        hint: Optional[str] = None,
        validates_input: bool = False,
    ) -> None:
        self.predict = predict
        # The framework's model object, from which a signature can be inferred.
        self.model = model
        # Candidate inputs from the loader. They take precedence over those inferred from `model`.
        self.candidates = candidates
        # Whether a row's prediction is exactly the same in any batch. None for neural networks, which are probed with a
        # tolerance for rounding.
        self.is_batch_invariant = is_batch_invariant
        # Sets the batch size of a model that would otherwise process one row at a time.
        self.set_batch_size = set_batch_size
        # Returns class probabilities, if the model supports them.
        self.probabilities = probabilities
        # Set for text embedding models.
        self.embed = embed
        # Set for models that truncate long texts.
        self.token_limit = token_limit
        # The classes of a classifier whose `model` has no `classes_`.
        self.classes = classes
        # Set for models that generate text.
        self.generator = generator
        # Whether a `ValueError` from the model means invalid input, such as an unknown category or a missing value.
        self.validates_input = validates_input
        # Whether the model converts all numeric columns to floats.
        self.computes_with_floats = validates_input
        # Advice for the user if the model cannot be probed without an example.
        self.hint = hint


# Modules whose estimators are exactly batch-invariant. Matrix products, as in linear models and networks, round
# differently depending on the batch size.
_EXACT = (
    "sklearn.tree",
    "sklearn.ensemble._forest",
    "sklearn.ensemble._gb",
    "sklearn.ensemble._hist_gradient_boosting",
    "sklearn.dummy",
)


def method_of(model: Any) -> Predict:
    """Returns the model's `predict`, or else `transform` or `__call__`."""
    for name in ("predict", "transform", "__call__"):
        result_for = getattr(model, name, None)
        if result_for is not None:
            return result_for  # type: ignore[no-any-return]
    raise PlatformError(
        f"{type(model).__name__} has no method predict; add predict(inputs) and register the model again"
    )


def wrap_object(model: Any) -> Predictor:
    """Wraps a scikit-learn model or a custom object."""
    forests.optimize(model)
    return Predictor(
        method_of(model),
        model,
        is_batch_invariant=_is_batch_invariant(model),
        probabilities=getattr(model, "predict_proba", None),
        validates_input=type(model).__module__.startswith("sklearn."),
    )


def _is_batch_invariant(model: Any) -> bool:
    """Whether batching never changes predictions: true for known CatBoost and sklearn classes and their pipelines."""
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
    """Whether a pipeline step transforms each row independently of the others."""
    if step is None or isinstance(step, str):
        return True
    if not type(step).__module__.startswith("sklearn.") or type(step).__name__ == "FunctionTransformer":
        return False
    inner = [
        part[1] for name in ("steps", "transformers_", "transformer_list") for part in getattr(step, name, None) or []
    ]
    return all(_is_row_wise(part) for part in inner)


# Keep this alias: a `LoadedModel` pickled by SDK 0.1.0 refers to this module and name.
Answering = Predictor
