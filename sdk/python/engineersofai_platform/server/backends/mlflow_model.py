"""Loads models in MLflow's format, for any framework."""

from __future__ import annotations

from ..._models.signatures import describe, sample
from ..answering import Predictor
from ..schema.inputs import example_body, rows_of

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Optional

    from ..._models.introspection import InputCandidate


def load(manifest: dict[str, Any], path: str) -> Predictor:
    """Loads a model through the generic pyfunc flavor."""
    import mlflow.pyfunc  # type: ignore[import-not-found, import-untyped, unused-ignore]

    model = mlflow.pyfunc.load_model(path)
    return Predictor(
        model.predict, candidates=_candidates(model.metadata, path), is_batch_invariant=None, classes=_classes(model)
    )


def _classes(model: Any) -> Any:
    try:
        return model.get_raw_model().classes_
    except (AttributeError, NotImplementedError):
        return None


def _candidates(metadata: Any, path: str) -> Optional[list[InputCandidate]]:
    """Returns the logged input example, or else a synthetic row for the signature."""
    example = metadata.load_input_example(path)
    if isinstance(example, tuple):
        # Keep only the inputs of the (inputs, params) tuple, because requests do not support params.
        example = example[0]
    if example is None:
        example = _row_of(metadata.get_input_schema())
    return None if example is None else [(describe(example), rows_of(example_body(sample(example))))]


def _row_of(schema: Any) -> Any:
    """Builds a synthetic row from an MLflow schema. Returns None if the schema is not specific enough."""
    import numpy  # type: ignore[import-not-found, import-untyped, unused-ignore]
    import pandas  # type: ignore[import-not-found, import-untyped, unused-ignore]

    if schema is None:
        return None
    if schema.is_tensor_spec():
        first = schema.inputs[0]
        return numpy.zeros([max(size, 1) for size in first.shape], first.type) if len(schema.inputs) == 1 else None
    if not schema.has_input_names():
        return None
    try:
        kinds = {column.name: column.type.to_pandas() for column in schema.inputs}
        return pandas.DataFrame({name: pandas.Series([0]).astype(kind) for name, kind in kinds.items()})
    except (AttributeError, TypeError, ValueError):
        # No example row can be generated for a column of lists or objects.
        return None
