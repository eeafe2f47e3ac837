"""Calls a model with Python objects instead of JSON, for `load_model`.

Values go through the same `Inputs` and `Model` as a request, so both give the same predictions. Arrays and columns that
already have the signature's type are passed on as they are, because converting millions of values would be slow.

Unlike the server, this module does not enforce the signature: the model decides about input that does not fit it.
"""

from __future__ import annotations

import contextlib
import functools
import importlib
import re
import threading
from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from .._errors import PlatformError, notify
from .._models import mentions
from .._models.signatures import describe, is_table, to_jsonable
from .model import PREDICTIONS, PROBABILITIES, Model
from .schema import columns
from .schema.inputs import ROWS, Inputs, InvalidRequest, require_unique, rows_of

_REQUEST_KEYS = {*ROWS, "columns", "data", "index", "dataframe_split", "params"}
_DIRECT_CALL = "to pass input unchanged, call .model.predict"


class InvalidInput(PlatformError, ValueError):
    """The input does not fit the model. Also a `ValueError`, which callers expect from ML frameworks."""


class _Attempt(NamedTuple):
    """One form in which the input is offered to the model."""

    inputs: Any
    # Shown if the model accepts this form.
    warnings: list[str]
    # Whether the caller expects one prediction instead of a list.
    is_one_row: bool = False
    # Whether this is the caller's object, for one call of the model whatever its signature says.
    is_original: bool = False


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
        mismatches: list[str] = []
        errors: list[Exception] = []
        for attempt in self._attempts(given, mismatches):
            try:
                result = self._run(attempt, output)
            except Exception as error:  # a model may raise anything on unexpected input
                errors.append(error)
                continue

            if mismatches:
                notify(
                    f"{self._name} accepted input that its deployment would reject: {'; '.join(mismatches)}",
                    once=("mismatch", self._name),
                )
            for warning in attempt.warnings:
                notify(f"{self._name}: {warning}", once=(warning, self._name))
            return result

        if mismatches:
            raise InvalidRequest(mismatches[0]) from (errors[0] if errors else None)
        raise errors[0]

    def _run(self, attempt: _Attempt, output: str) -> Any:
        model = self._model
        if attempt.is_original:
            function = model.predict if output == PREDICTIONS else model.predictor.probabilities
            assert function is not None
            return function(attempt.inputs)

        result = model.call(attempt.inputs, (output,))[output]
        for warning in model.warnings(attempt.inputs):
            notify(f"{self._name}: {warning}", once=("truncated", self._name))
        return result[0] if attempt.is_one_row else result

    def _attempts(self, given: Any, mismatches: list[str]) -> Iterator[_Attempt]:
        """Yields the converted input, then the original. Adds what does not fit the signature to `mismatches`."""
        model, input_schema = self._model, self._model.input_schema
        is_one_row = _is_one_row(given, input_schema)
        rows = [given] if is_one_row else given
        try:
            if is_table(rows) and input_schema.kind == "tensor":
                rows = self._in_training_order(rows)
            inputs = _convert(rows, input_schema, mismatches)
        except (InvalidRequest, TypeError, ValueError, AttributeError, OverflowError, ImportError) as error:
            is_tokenized = model.framework == "transformers" and isinstance(given, Mapping) and "input_ids" in given
            # An inferred shape is only a guess: a neural network may accept other shapes too.
            is_guess = not self._has_signature and input_schema.kind != "table" and not is_table(rows)
            if not (is_tokenized or is_guess):
                mismatches.append(str(error))
            else:
                yield _Attempt(rows, [], is_one_row)
        else:
            if mismatches and type(given).__name__ == "ndarray":
                # In an array, numbers may be the indices of categories. In a table they would be unseen categories.
                yield _Attempt(given, [], is_original=True)
            yield from self._converted_attempts(given, inputs, is_one_row)
            is_unchanged = _is_same(inputs, rows) and is_one_row == input_schema.is_single
            if is_unchanged or not (mismatches or model.framework in ("pickle", "sklearn")):
                return

        if not self._would_confuse_columns(given):
            warnings = [] if mismatches else ["the model failed on the converted input, so it got the original"]
            yield _Attempt(given, warnings, is_original=True)

    def _converted_attempts(self, given: Any, inputs: Any, is_one_row: bool) -> Iterator[_Attempt]:
        """Leaves out a table's extra columns, unless the model's code names them and accepts them."""
        wanted = self._columns()
        extra = _extra_labels(given, wanted) if wanted and is_table(given) else []
        named = [label for label in extra if label in self._mentioned]
        if named and is_table(inputs):
            if hasattr(inputs, "iloc"):
                is_pandas = hasattr(given, "iloc")
                values = {label: given[label].array if is_pandas else given[label].to_list() for label in named}
                wider = inputs.assign(**values)
            else:
                wider = given[[*inputs.columns, *named]]
            warning = f"passing columns that the model's code names, but its signature lacks: {', '.join(named)}"
            yield _Attempt(wider, [warning, *_ignored([label for label in extra if label not in named])])

        yield _Attempt(inputs, [*_ignored(extra), *self._reinterpretations(given, inputs, is_one_row)], is_one_row)

    def _reinterpretations(self, given: Any, inputs: Any, is_one_row: bool) -> Iterator[str]:
        """Describes a conversion after which the result may differ from that of a direct call."""
        model = self._model
        if model.framework in ("pickle", "sklearn") and (changed := _with_none(given) - _with_none(inputs)):
            used = [column.name for column in self._columns() if column.name in changed]
            if used:
                yield f"None became NaN in {', '.join(used)}, which an encoder may treat differently; {_DIRECT_CALL}"

        if is_one_row:
            if not model.input_schema.is_single and not model.predictor.validates_input:
                yield "a single text gets one prediction, not a list; pass [text] to get a list"
        elif model.input_schema.is_single:
            yield f"the example is one row, so the model is called once for each row; {_DIRECT_CALL}"
        elif self._would_confuse_columns(given):
            yield "columns are matched by name, not by their position in this table"
        elif model.framework == "pickle":
            if type(given) is not type(inputs) or isinstance(given, list) and not _is_same(given, inputs):
                yield f"the {type(given).__name__} was converted to the types of the example; {_DIRECT_CALL}"

    @functools.cached_property
    def _mentioned(self) -> set[str]:
        is_object = self._model.framework in ("pickle", "sklearn")
        return mentions.strings_of(self._model.predictor.model) if is_object else set()

    def _columns(self) -> list[columns.Column]:
        """The columns of the signature, or else those that the estimator was trained with."""
        if self._model.input_schema.kind != "tensor":
            return self._model.input_schema.columns
        names = to_jsonable(getattr(self._model.predictor.model, "feature_names_in_", None))
        return [columns.Column({"name": name, "dtype": "object"}) for name in names or ()]

    def _would_confuse_columns(self, given: Any) -> bool:
        """Whether the model may read columns by position, and this table has one of them in another position."""
        model = self._model
        checks_names = model.framework == "sklearn" and hasattr(model.predictor.model, "feature_names_in_")
        if not is_table(given) or checks_names:
            return False
        positions = {column.name: position for position, column in enumerate(self._columns())}
        moved = [label for at, label in enumerate(given.columns) if positions.get(str(label), at) != at]
        if model.framework == "pickle" and not self._mentioned.isdisjoint(positions):
            return False
        # With fewer columns, a model that depends on positions fails by itself.
        return bool(moved) and len(given.columns) >= len(positions)

    def _in_training_order(self, table: Any) -> Any:
        """Converts a table to an array, in the estimator's training column order if that is known."""
        known = self._columns()
        if any(column.name in table.columns for column in known):
            table = table[_labels(table, known)]
        elif len(table.columns) > 1:
            notify(f"{self._name} has no column names, so columns are used by position", once=("position", self._name))
        array = table.to_numpy()
        return array[:, 0] if self._model.input_schema.described["shape"] == [-1] and array.shape[1] == 1 else array


def _with_none(table: Any) -> set[str]:
    """The names of a pandas table's columns that hold None."""
    if not (is_table(table) and hasattr(table, "iloc")):
        return set()
    missing = {str(label): values[values.isna()] for label, values in table.items() if values.dtype == object}
    return {name for name, values in missing.items() if any(value is None for value in values)}


def _is_same(first: Any, second: Any) -> bool:
    """Whether two inputs are known to be equal."""
    if first is second or type(first) is not type(second):
        return first is second
    try:
        return bool(first.equals(second) if is_table(first) else first == second)
    except Exception:  # arrays and tensors have no truth value
        return False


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


def _convert(given: Any, input_schema: Inputs, mismatches: list[str]) -> Any:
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
        return _table(given, input_schema, mismatches)
    if input_schema.kind == "tensor" and not input_schema.is_single and hasattr(given, "dtype"):
        return _tensor(given, input_schema)
    if input_schema.fields and isinstance(given, Mapping) and not _is_request(given, input_schema):
        values = columns.by_name({str(name): item for name, item in given.items()}, input_schema.columns, "the input")
        if all(hasattr(item, "dtype") for item in values):
            fields = zip(input_schema.fields.items(), values)
            return {name: _convert(item, field, mismatches) for (name, field), item in fields}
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
    extra = _extra_labels(table, wanted)
    return columns.by_name({name: label for name, label in labels.items() if label not in extra}, wanted, "the table")


def _extra_labels(table: Any, wanted: list[columns.Column]) -> list[Any]:
    """The labels of the columns that are not wanted. None are extra if no name matches: positions count then."""
    names = {column.name for column in wanted}
    extra = [label for label in table.columns if names.isdisjoint((str(label), re.sub(r"\s", "_", str(label))))]
    return extra if len(extra) < len(table.columns) else []


def _ignored(labels: list[Any]) -> Iterator[str]:
    if labels:
        yield f"ignoring columns that are not in the model's signature: {', '.join(map(str, labels))}; {_DIRECT_CALL}"


def _table(given: Any, input_schema: Inputs, mismatches: list[str]) -> Any:
    """Orders and casts the columns. A column that does not fit keeps its values, and is added to `mismatches`."""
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
        try:
            cells = [[column.read(_cell(value, column), row)] for row, value in enumerate(values, 1)]
            converted[column.label] = columns.table(cells, [column])[column.label] if cells else []
        except InvalidRequest as error:
            if label is None:
                raise
            mismatches.append(str(error))
            converted[column.label] = _uncast(given[label] if is_pandas else pandas.Series(values), column)
    table = pandas.DataFrame(converted)
    return table.set_axis(given.index, axis=0) if is_pandas else table


def _uncast(values: Any, column: columns.Column) -> Any:
    """Keeps a column's values. Unseen categories are appended, so that the known ones keep their indices."""
    if column.categories is None or getattr(values.dtype, "ordered", False):
        return values.reset_index(drop=True)
    unseen = [value for value in values.dropna().unique() if value not in column.categories]
    return values.astype("category").array.set_categories([*column.categories, *unseen])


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
