"""Calls a model with Python objects instead of JSON, for `load_model`.

Values go through the same `Inputs` and `Model` as a request, so both give the same predictions. Arrays and columns that
already have the signature's type are passed on as they are, because converting millions of values would be slow.
"""

from __future__ import annotations

import contextlib
import importlib
import re
import threading
from collections.abc import Iterator, Mapping
from typing import Any

from .._errors import PlatformError, notify
from .._models.signatures import describe, is_table, to_jsonable
from .model import PREDICTIONS, PROBABILITIES, Model
from .schema import columns
from .schema.inputs import ROWS, Inputs, InvalidRequest, require_unique, rows_of

_REQUEST_KEYS = {*ROWS, "columns", "data", "index", "dataframe_split", "params"}


class InvalidInput(PlatformError, ValueError):
    """The input does not fit the model. Also a `ValueError`, which callers expect from ML frameworks."""


class LocalModel:
    """A model in the caller's process."""

    def __init__(self, name: str, model: Model) -> None:
        self._name = name
        self._model = model
        self._has_signature = model.inputs is not None
        self._needs_probe = not self._has_signature
        self._lock = threading.Lock()

    def __getstate__(self) -> dict[str, Any]:
        return {**vars(self), "_lock": None}

    def __setstate__(self, state: dict[str, Any]) -> None:
        vars(self).update(state, _lock=threading.Lock())

    def predict(self, given: Any) -> Any:
        """The predictions, in the framework's own type."""
        return self._checked(given, PREDICTIONS)

    def predict_proba(self, given: Any) -> Any:
        """The probability of each class."""
        if self._model.predictor.probabilities is None:
            raise PlatformError(f"{self._name} does not return probabilities; call predict instead")
        return self._checked(given, PROBABILITIES)

    def _checked(self, given: Any, output: str) -> Any:
        with self._lock:
            if self._needs_probe:
                self._model.infer_signature()
                self._needs_probe = False
        try:
            return self._call(list(given) if isinstance(given, Iterator) else given, output)
        except InvalidRequest as error:
            raise InvalidInput(f"{self._name}: {error}") from error.__cause__

    def _call(self, given: Any, output: str) -> Any:
        model, input_schema = self._model, self._model.input_schema
        is_one_row = _is_one_row(given, input_schema)
        given = [given] if is_one_row else given
        if is_table(given) and input_schema.kind == "tensor":
            given = self._in_training_order(given)
        try:
            inputs = _convert(given, input_schema)
        except InvalidRequest:
            is_tokenized = model.framework == "transformers" and isinstance(given, Mapping) and "input_ids" in given
            if self._has_signature and not is_tokenized or input_schema.kind == "table":
                raise
            # Do not enforce an inferred signature: a neural network may accept other shapes too.
            inputs = given
        result = model.call(inputs, (output,))[output]
        for warning in model.warnings(inputs):
            notify(f"{self._name}: {warning}", once=("truncated", self._name))
        return result[0] if is_one_row else result

    def _in_training_order(self, table: Any) -> Any:
        """Converts a table to an array, in the estimator's training column order if that is known."""
        model = self._model.predictor.model
        names = to_jsonable(getattr(model, "feature_names_in_", None))
        if names and not set(names).isdisjoint(table.columns):
            known = [columns.Column({"name": name, "dtype": "object"}) for name in names]
            table = table[_labels(table, known)]
        elif len(table.columns) > 1:
            notify(f"{self._name} has no column names, so columns are used by position", once=("position", self._name))
        array = table.to_numpy()
        return array[:, 0] if self._model.input_schema.described["shape"] == [-1] and array.shape[1] == 1 else array


def _is_one_row(given: Any, input_schema: Inputs) -> bool:
    """Whether the caller passed one text or record, and expects one prediction."""
    if not input_schema.is_single:
        return isinstance(given, str) and input_schema.kind is not None
    if isinstance(given, list) or is_table(given) or _is_request(given, input_schema):
        return False
    return input_schema.kind == "mapping" or not getattr(given, "shape", None)


def _is_request(given: Any, input_schema: Inputs) -> bool:
    """Whether this is a request body such as `{"rows": [...]}`, and not a record with a field of that name."""
    if not isinstance(given, Mapping):
        return False
    record = input_schema.described.get("items") or input_schema.described
    names = {*record.get("fields", ()), *(column.name for column in input_schema.columns)}
    return set(given) <= _REQUEST_KEYS - names


def _convert(given: Any, input_schema: Inputs) -> Any:
    """Converts the caller's object to the model's input type."""
    if input_schema.kind is None:
        return given
    if (
        input_schema.kind == "table"
        and type(given).__name__ == "ndarray"
        and given.shape[1:] == (len(input_schema.columns),)
    ):
        with contextlib.suppress(ImportError):
            given = importlib.import_module("pandas").DataFrame(
                given, columns=[item.name for item in input_schema.columns]
            )
    if input_schema.kind == "table" and is_table(given):
        return _table(given, input_schema)
    if input_schema.kind == "tensor" and not input_schema.is_single and hasattr(given, "dtype"):
        return _tensor(given, input_schema)
    if input_schema.fields and isinstance(given, Mapping) and not _is_request(given, input_schema):
        values = columns.by_name({str(name): item for name, item in given.items()}, input_schema.columns, "the input")
        if all(hasattr(item, "dtype") for item in values):
            return {name: _convert(item, field) for (name, field), item in zip(input_schema.fields.items(), values)}
    if is_table(given):
        rows = [list(row) for row in zip(*(to_jsonable(given[name].to_list()) for name in given.columns))]
        is_unnamed = (input_schema.described.get("items") or {}).get("kind") == "list"
        given = rows if is_unnamed else {"columns": list(given.columns), "data": rows}
    elif isinstance(given, Mapping) and not _is_request(given, input_schema):
        given = {"inputs": given}
    elif isinstance(given, (list, tuple)) and (input_schema.kind == "list" or input_schema.is_single):
        try:
            # Try the values without converting them to JSON first: they may be objects such as images.
            return input_schema.build([input_schema.read(list(given))])
        except InvalidRequest:
            pass
    return input_schema.build([input_schema.read(rows_of(to_jsonable(given), input_schema))])


def _tensor(given: Any, input_schema: Inputs) -> Any:
    if hasattr(given, "toarray"):
        # A sparse matrix may not fit in memory as a dense one, so only its first row is checked.
        dtype = input_schema.read(given.tocsr()[:1].toarray()).dtype
        return given.astype(dtype, copy=False) if dtype.kind == "f" else given
    if describe(given) == input_schema.described:
        return given
    is_numeric = hasattr(given, "flat") and given.dtype.kind in "iufb"
    return input_schema.read(given if is_numeric else to_jsonable(given))


def _labels(table: Any, wanted: list[columns.Column]) -> list[Any]:
    """The table's label for each wanted column; None for an optional column that it lacks."""
    require_unique([str(label) for label in table.columns])
    labels = {str(label): label for label in table.columns}
    names = {column.name for column in wanted}
    if list(table.columns) == list(range(len(wanted))) and names.isdisjoint(labels):
        # A DataFrame built from an array has no column names, so use its columns by position.
        return list(table.columns)
    unused = [name for name in labels if names.isdisjoint((name, re.sub(r"\s", "_", name)))]
    found = columns.by_name({name: label for name, label in labels.items() if name not in unused}, wanted, "the table")
    if unused:
        notify(f"ignoring columns that are not in the model's signature: {', '.join(unused)}", once=("unused", *unused))
    return found


def _table(given: Any, input_schema: Inputs) -> Any:
    labels = _labels(given, input_schema.columns)
    is_pandas = hasattr(given, "iloc")
    if not is_pandas and None not in labels and describe(given[labels]) == input_schema.described:
        return given[labels]
    import pandas  # type: ignore[import-not-found, import-untyped, unused-ignore]

    converted = {}
    for label, column in zip(labels, input_schema.columns):
        if is_pandas and label is not None and _has_type(given[label], column):
            converted[column.label] = given[label].array
            continue
        if is_pandas and label is not None and _is_cast(str(given[label].dtype), column):
            converted[column.label] = given[label].to_numpy(column.dtype)
            continue
        values = [None] * len(given) if label is None else given[label].to_list()
        cells = [[column.read(_cell(value, column), row)] for row, value in enumerate(values, 1)]
        converted[column.label] = columns.table(cells, [column])[column.label] if cells else []
    table = pandas.DataFrame(converted)
    return table.set_axis(given.index, axis=0) if is_pandas else table


def _has_type(values: Any, column: columns.Column) -> bool:
    if column.dtype == "object" or str(values.dtype) != column.dtype or column.format and column.family == "text":
        return False
    # Models identify a category by its index, so the category lists must be equal.
    return column.categories is None or to_jsonable(values.dtype.categories) == column.categories


def _is_cast(dtype: str, column: columns.Column) -> bool:
    """Whether values of `dtype` need no validation for this column: a float column accepts any NumPy number."""
    return column.dtype in ("float32", "float64") and bool(re.fullmatch(r"(u?int|float)\d+", dtype))


def _cell(value: Any, column: columns.Column) -> Any:
    converted = to_jsonable(value)
    keeps_objects = column.dtype == "object" and column.holds == "anything"
    return value if keeps_objects and converted is not None else converted
