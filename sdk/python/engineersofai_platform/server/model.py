"""A loaded model with its signature: it answers rows, and has answered some before it serves."""

from __future__ import annotations

import os

from .._errors import say
from .._models import introspection
from .._models.signatures import describe, plain
from .answering import Answering
from .schema import media
from .schema.inputs import Inputs, Refused, example_body, rows_of

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Optional

# What a model answers with, and what a classifier can tell beside it.
PREDICTIONS, PROBABILITIES = "predictions", "probabilities"
# Rows that go through a network at once: more would take the memory that it was not tried with.
MOST_ROWS_OF_A_NETWORK = 32
MOST_ROWS = 4096
WITHOUT_EXAMPLE = "register it again with example=, a few rows as its users will send them"


class Model:
    """A model that can be asked."""

    def __init__(self, manifest: dict[str, Any], answering: Answering, example: Any, reference: Any = None) -> None:
        self.name: str = os.environ.get("MODEL_NAME") or str(manifest.get("name") or "model")
        self.version: str = os.environ.get("MODEL_VERSION") or "1"
        self.framework: str = str(manifest.get("framework") or "")
        signature = manifest.get("signature")
        signature = signature if isinstance(signature, dict) else {}
        self.outputs: Optional[dict[str, Any]] = signature.get("outputs")
        # The classes in the order of their probabilities.
        classes = getattr(answering.model, "classes_", manifest.get("classes") or answering.classes)
        self.classes: Any = plain(classes) if classes is not None else None
        self.answering = answering
        self.predict = answering.predict
        # Rows as JSON: those that the model was registered with, else some that it has answered when it was tried.
        self.example = example
        # More than one: rows of several requests may be answered by one call.
        self.most_rows_together = 1
        # Why no answer was looked at before it serves.
        self.untried: Optional[str] = None
        # How what it was trained on is spread, where that was registered too.
        self.reference: Optional[dict[str, Any]] = reference
        inputs = signature.get("inputs")
        if not (isinstance(inputs, dict) and "kind" in inputs):
            inputs = describe(rows_of(example_body(example))) if example is not None else None
        inputs = _any_length(inputs) if self.framework == "transformers" else inputs
        self.taken = Inputs(inputs, answering.computes_with_floats)
        if self.taken.is_single and self.outputs is not None:
            # Registered with one record and one answer, it is asked for several.
            self.outputs = {"kind": "list", "items": self.outputs}

    @property
    def inputs(self) -> Optional[dict[str, Any]]:
        """What it takes, as a signature describes it; None: nobody knows."""
        return self.taken.described or None

    def answer(self, parts: list[Any], outputs: tuple[str, ...] = (PREDICTIONS,)) -> dict[str, Any]:
        """Answers to what `taken` has read of one or more requests, for each output that is wanted."""
        return self.call(self.taken.build(parts), outputs)

    def call(self, inputs: Any, outputs: tuple[str, ...]) -> dict[str, Any]:
        """Calls the model with inputs that fit its signature."""
        try:
            return {name: self._output(name, self.taken, inputs) for name in outputs}
        except ValueError as error:
            if not self.answering.judges_input:
                raise
            # Whoever asks can do something about it, and it is no failure of the model's.
            raise Refused(f"the model rejected this input: {error}") from error

    def warnings(self, rows: Any) -> list[str]:
        """What the caller must know about the predictions for these rows."""
        limit = self.answering.token_limit
        excess = limit.excess(rows) if limit is not None else None
        return [f"{excess}; the rest was truncated"] if excess else []

    def _output(self, name: str, taken: Inputs, inputs: Any) -> Any:
        answer = self.predict if name == PREDICTIONS else self.answering.probabilities
        assert answer is not None
        return [answer(one) for one in inputs] if taken.is_single else answer(inputs)

    def try_out(self) -> None:
        """Finds out what the model answers before it serves, and whether it does so for several requests at once."""
        self._try_example()
        language = self.answering.language
        if language is not None:
            language.try_together()
        if self.example is None or self.taken.is_single:
            return
        if language is not None and self.answering.widen is not None:
            # It may choose its words by chance, so that two answers to the same say nothing.
            self.most_rows_together = language.most_at_once(rows_of(example_body(self.example)))
            self.answering.widen(self.most_rows_together)
        elif self.answering.answers_rows_alone:
            self.most_rows_together = MOST_ROWS
        elif self.answering.answers_rows_alone is None:
            widen = self.answering.widen or (lambda rows: None)
            widen(MOST_ROWS_OF_A_NETWORK)
            if self._answers_alike_together():
                self.most_rows_together = MOST_ROWS_OF_A_NETWORK
            else:
                widen(1)

    def _answers_alike_together(self) -> bool:
        """Whether rows are answered together as they are alone, but for the last digits."""
        rows = varied(rows_of(example_body(self.example)))
        try:
            parts = [self.taken.read([row]) for row in rows]
            if len({str(self.taken.shape_of(part)) for part in parts}) > 1:
                return False
            together = plain(self.answer(parts)[PREDICTIONS])
            alone = [plain(self.answer([part])[PREDICTIONS])[0] for part in parts]
        except Exception:  # some take one row at a time, or answer with a single number
            return False
        # Rows that are all answered alike tell nothing.
        return alone[0] != alone[-1] and alike(together, alone)

    def _try_example(self) -> None:
        """Has the model answer its example. One without is asked what it knows of its inputs, and tried with that:
        what it answers is its signature from then on."""
        if self.example is not None:
            try:
                part = self.taken.read(rows_of(example_body(self.example)))
            except Refused as error:
                self.example = None
                self.untried = f"the example that it was registered with cannot be sent as JSON: {error}"
                say(f"serving without a warm-up prediction: {self.untried}")
            else:
                self._see(self.answer([part])[PREDICTIONS])
            return
        self.infer_signature()
        if self.untried is not None:
            say(f"serving without a warm-up prediction: {self.untried}")

    def infer_signature(self) -> None:
        """Probes a model without an example with made-up rows. Sets `untried` if it accepts none."""
        failure: Optional[Exception] = None

        def answers(described: Any, rows: list[Any]) -> Any:
            taken = Inputs(described)
            return self._output(PREDICTIONS, taken, taken.build([taken.read(rows)]))

        for described, rows in self._proposals():
            try:
                answer = answers(described, rows)
                taken = Inputs(introspection.settled(described, rows, answers), self.answering.computes_with_floats)
            except Exception as error:  # whatever a model raises that takes something else
                failure = failure or error
                continue
            self.taken, self.example = taken, rows
            self._see(answer)
            return
        hint = self.answering.hint or f"its inputs cannot be inferred; {WITHOUT_EXAMPLE}"
        self.untried = f"it was registered without an example, and {hint}"
        if failure is not None:
            told = f"{type(failure).__name__}: {failure}".partition("\n")[0]
            self.untried = f"it has no example, and fails on a synthetic row ({told}); {WITHOUT_EXAMPLE}"

    def _see(self, answer: Any) -> None:
        """What it answers with, where its registration did not say that."""
        if self.outputs is None:
            self.outputs = describe(answer if hasattr(answer, "dtype") else plain(answer))

    def _proposals(self) -> Any:
        if self.inputs is not None:
            return [(self.inputs, rows) for rows in introspection.rows_for(self.inputs)]
        if self.answering.proposals is not None:
            return self.answering.proposals
        return introspection.proposals(self.answering.model) if self.answering.model is not None else ()


def _any_length(described: Optional[dict[str, Any]]) -> Optional[dict[str, Any]]:
    """Token ids of texts: another text than the example's has more of them, or fewer."""
    kind = (described or {}).get("kind")
    if described is None or kind not in ("mapping", "tensor"):
        return described
    if kind == "mapping":
        return {**described, "fields": {name: _any_length(field) for name, field in described["fields"].items()}}
    is_text = described["dtype"].startswith("int") and len(described["shape"]) == 2
    return {**described, "shape": [-1, -1]} if is_text else described


def varied(rows: list[Any]) -> list[Any]:
    """Rows like these of which no two are the same."""
    rows = (rows * 3)[: max(3, len(rows))]
    return [_varied(row, place) for place, row in enumerate(rows)]


def _varied(value: Any, place: int) -> Any:
    if isinstance(value, list):
        return [_varied(one, place + at) for at, one in enumerate(value)]
    if isinstance(value, dict):
        return {name: _varied(one, place) for name, one in value.items()}
    if isinstance(value, float):
        return value * (1 + place % 7 / 8) + place % 5 / 16
    if isinstance(value, str) and value.startswith("data:image"):
        return media.grey(64 + 32 * (place % 5))
    # Words and numbers may be the only ones that the model knows: another order of them, or more, will do.
    return " ".join([value] * (1 + place % 3)) if isinstance(value, str) and not value.startswith("data:") else value


def alike(first: Any, second: Any) -> bool:
    """Whether answers are the same but for rounding."""
    if isinstance(first, list) and isinstance(second, list):
        return len(first) == len(second) and all(map(alike, first, second))
    if isinstance(first, dict) and isinstance(second, dict):
        return first.keys() == second.keys() and all(alike(first[name], second[name]) for name in first)
    if isinstance(first, float) and isinstance(second, float):
        return abs(first - second) <= 1e-5 + 1e-4 * abs(second)
    return bool(first == second)
