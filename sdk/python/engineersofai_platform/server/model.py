"""Combines a predictor with its signature, and warms it up before serving."""

from __future__ import annotations

import os

from .._errors import notify
from .._models import introspection
from .._models.signatures import describe, to_jsonable
from .answering import Predictor
from .schema import media
from .schema.inputs import Inputs, InvalidRequest, example_body, rows_of

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Optional

# The names of a model's outputs.
PREDICTIONS, PROBABILITIES = "predictions", "probabilities"
# Batch size limit for neural networks. Larger batches would need more memory than validation measured.
MAX_NETWORK_BATCH_ROWS = 32
MAX_ROWS = 4096
WITHOUT_EXAMPLE = "register the model again with example= set to a few typical input rows"


class Model:
    """A loaded model with its signature, example and drift reference."""

    def __init__(self, manifest: dict[str, Any], predictor: Predictor, example: Any, reference: Any = None) -> None:
        self.name: str = os.environ.get("MODEL_NAME") or str(manifest.get("name") or "model")
        self.version: str = os.environ.get("MODEL_VERSION") or "1"
        self.framework: str = str(manifest.get("framework") or "")
        signature = manifest.get("signature")
        signature = signature if isinstance(signature, dict) else {}
        self.outputs: Optional[dict[str, Any]] = signature.get("outputs")
        # The class labels, in the order in which the model returns their probabilities.
        classes = getattr(predictor.model, "classes_", manifest.get("classes") or predictor.classes)
        self.classes: Any = to_jsonable(classes) if classes is not None else None
        self.predictor = predictor
        self.predict = predictor.predict
        # The registered example as JSON, or else synthetic rows that the model accepted during warm-up.
        self.example = example
        # Requests are batched only if this is above 1.
        self.max_batch_rows = 1
        # Why no warm-up prediction could be made.
        self.warm_up_error: Optional[str] = None
        # The distribution of the training data, if it was registered.
        self.reference: Optional[dict[str, Any]] = reference
        inputs = signature.get("inputs")
        if not (isinstance(inputs, dict) and "kind" in inputs):
            inputs = describe(rows_of(example_body(example))) if example is not None else None
        inputs = _any_length(inputs) if self.framework == "transformers" else inputs
        self.input_schema = Inputs(inputs, predictor.computes_with_floats)
        if self.input_schema.is_single and self.outputs is not None:
            # Wrap the output signature in a list: it describes one prediction, but a response has one per row.
            self.outputs = {"kind": "list", "items": self.outputs}

    @property
    def inputs(self) -> Optional[dict[str, Any]]:
        """The input signature, or None if it is unknown."""
        return self.input_schema.described or None

    def predict_batch(self, parts: list[Any], outputs: tuple[str, ...] = (PREDICTIONS,)) -> dict[str, Any]:
        """Computes the requested outputs for the validated rows of one or more requests."""
        return self.call(self.input_schema.build(parts), outputs)

    def call(self, inputs: Any, outputs: tuple[str, ...]) -> dict[str, Any]:
        """Calls the model with inputs that fit its signature."""
        try:
            return {name: self._output(name, self.input_schema, inputs) for name in outputs}
        except ValueError as error:
            if not self.predictor.validates_input:
                raise
            # Report this as a client error, not as a model failure.
            raise InvalidRequest(f"the model rejected this input: {error}") from error

    def warnings(self, rows: Any) -> list[str]:
        """Returns warnings for the client about truncated inputs."""
        limit = self.predictor.token_limit
        excess = limit.excess(rows) if limit is not None else None
        return [f"{excess}; the rest was truncated"] if excess else []

    def _output(self, name: str, input_schema: Inputs, inputs: Any) -> Any:
        result_for = self.predict if name == PREDICTIONS else self.predictor.probabilities
        assert result_for is not None
        return [result_for(item) for item in inputs] if input_schema.is_single else result_for(inputs)

    def warm_up(self) -> None:
        """Runs a first prediction, and determines whether requests can be batched."""
        self._try_example()
        generator = self.predictor.generator
        if generator is not None:
            generator.probe_batching()
        if self.example is None or self.input_schema.is_single:
            return
        if generator is not None and self.predictor.set_batch_size is not None:
            # Do not compare batched and unbatched text: sampling is random, so that would prove nothing.
            self.max_batch_rows = generator.max_batch_size(rows_of(example_body(self.example)))
            self.predictor.set_batch_size(self.max_batch_rows)
        elif self.predictor.is_batch_invariant:
            self.max_batch_rows = MAX_ROWS
        elif self.predictor.is_batch_invariant is None:
            set_batch_size = self.predictor.set_batch_size or (lambda rows: None)
            set_batch_size(MAX_NETWORK_BATCH_ROWS)
            if self._probe_batching():
                self.max_batch_rows = MAX_NETWORK_BATCH_ROWS
            else:
                set_batch_size(1)

    def _probe_batching(self) -> bool:
        """Whether batched and unbatched predictions are equal, apart from rounding."""
        rows = varied(rows_of(example_body(self.example)))
        try:
            parts = [self.input_schema.read([row]) for row in rows]
            if len({str(self.input_schema.shape_of(part)) for part in parts}) > 1:
                return False
            together = to_jsonable(self.predict_batch(parts)[PREDICTIONS])
            alone = [to_jsonable(self.predict_batch([part])[PREDICTIONS])[0] for part in parts]
        except Exception:  # some models take only one row, or return a scalar
            return False
        # Also require the first and last predictions to differ, or the comparison could not detect mixed-up rows.
        return alone[0] != alone[-1] and approx_equal(together, alone)

    def _try_example(self) -> None:
        """Predicts on the registered example. Without one, infers a signature from synthetic rows."""
        if self.example is not None:
            try:
                part = self.input_schema.read(rows_of(example_body(self.example)))
            except InvalidRequest as error:
                self.example = None
                self.warm_up_error = f"the model's registered example cannot be sent as JSON: {error}"
                notify(f"serving without a warm-up prediction: {self.warm_up_error}")
            else:
                self._infer_outputs(self.predict_batch([part])[PREDICTIONS])
            return
        self.infer_signature()
        if self.warm_up_error is not None:
            notify(f"serving without a warm-up prediction: {self.warm_up_error}")

    def infer_signature(self) -> None:
        """Probes a model that has no example with synthetic rows. Sets `warm_up_error` if it accepts none."""
        failure: Optional[Exception] = None

        def call_model(described: Any, rows: list[Any]) -> Any:
            input_schema = Inputs(described)
            return self._output(PREDICTIONS, input_schema, input_schema.build([input_schema.read(rows)]))

        for described, rows in self._candidates():
            try:
                result_for = call_model(described, rows)
                input_schema = Inputs(
                    introspection.resolve_guesses(described, rows, call_model), self.predictor.computes_with_floats
                )
            except Exception as error:  # a model may raise anything on unexpected input
                failure = failure or error
                continue
            self.input_schema, self.example = input_schema, rows
            self._infer_outputs(result_for)
            return
        hint = self.predictor.hint or f"its inputs cannot be inferred; {WITHOUT_EXAMPLE}"
        self.warm_up_error = f"the model was registered without an example, and {hint}"
        if failure is not None:
            message = f"{type(failure).__name__}: {failure}".partition("\n")[0]
            self.warm_up_error = f"the model has no example and fails on a synthetic row ({message}); {WITHOUT_EXAMPLE}"

    def _infer_outputs(self, result_for: Any) -> None:
        """Infers the output signature from a prediction, unless one was registered."""
        if self.outputs is None:
            self.outputs = describe(result_for if hasattr(result_for, "dtype") else to_jsonable(result_for))

    def _candidates(self) -> Any:
        if self.inputs is not None:
            return [(self.inputs, rows) for rows in introspection.rows_for(self.inputs)]
        if self.predictor.candidates is not None:
            return self.predictor.candidates
        return introspection.candidates(self.predictor.model) if self.predictor.model is not None else ()


def _any_length(described: Optional[dict[str, Any]]) -> Optional[dict[str, Any]]:
    """Relaxes a signature so that token id sequences can have any length."""
    kind = (described or {}).get("kind")
    if described is None or kind not in ("mapping", "tensor"):
        return described
    if kind == "mapping":
        return {**described, "fields": {name: _any_length(field) for name, field in described["fields"].items()}}
    is_text = described["dtype"].startswith("int") and len(described["shape"]) == 2
    return {**described, "shape": [-1, -1]} if is_text else described


def varied(rows: list[Any]) -> list[Any]:
    """Returns at least three distinct variations of the rows."""
    rows = (rows * 3)[: max(3, len(rows))]
    return [_varied(row, index) for index, row in enumerate(rows)]


def _varied(value: Any, index: int) -> Any:
    if isinstance(value, list):
        return [_varied(item, index + at) for at, item in enumerate(value)]
    if isinstance(value, dict):
        return {name: _varied(item, index) for name, item in value.items()}
    if isinstance(value, float):
        return value * (1 + index % 7 / 8) + index % 5 / 16
    if isinstance(value, str) and value.startswith("data:image"):
        return media.grey(64 + 32 * (index % 5))
    # Vary a text by repeating it, and keep integers: other words or ids may be outside the model's vocabulary.
    return " ".join([value] * (1 + index % 3)) if isinstance(value, str) and not value.startswith("data:") else value


def approx_equal(first: Any, second: Any) -> bool:
    """Whether two predictions are equal, apart from rounding."""
    if isinstance(first, list) and isinstance(second, list):
        return len(first) == len(second) and all(map(approx_equal, first, second))
    if isinstance(first, dict) and isinstance(second, dict):
        return first.keys() == second.keys() and all(approx_equal(first[name], second[name]) for name in first)
    if isinstance(first, float) and isinstance(second, float):
        return abs(first - second) <= 1e-5 + 1e-4 * abs(second)
    return bool(first == second)
