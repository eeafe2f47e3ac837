"""Finds the columns of a drift reference in requests, and converts their values to the reference's notation.

The same row can be written in many ways: by name or by position, `0.1` for a float32 0.10000000149, `1` for true, a date
in milliseconds. None of these differences is drift.
"""

from __future__ import annotations

import contextlib
import math
import re
import struct
from bisect import bisect_left
from decimal import Decimal
from typing import Any, Optional

from ..._errors import notify
from ..._models.drift_reference import MAX_COLUMNS, category_of, is_monitored, number_of, rounding_error, value_of
from ..._models.signatures import to_jsonable
from ..schema.columns import Column, InvalidRequest
from ..schema.inputs import Inputs

# Tolerance for rounding errors, such as from printing six digits or from predicting with another batch size.
RELATIVE_ROUNDING = 1e-5
# Absolute tolerance for rounding errors: `DataFrame.to_json` writes ten decimal places.
ABSOLUTE_ROUNDING = 1e-10


class MonitoredColumn:
    """A column of the drift reference, with its position in a request row and its signature type, if any."""

    def __init__(self, reference: dict[str, Any], title: str, index: int, column: Optional[Column] = None) -> None:
        self.reference = reference
        self.title = title
        self.keys: list[str] = [reference["name"], *([column.name] if column else [])]
        self._index = index
        self._column = column

    def values(self, rows: list[Any]) -> list[Any]:
        """Extracts this column from the rows, in the reference's notation."""
        values = self._parsed([self._cell(row) for row in rows])
        if self.reference["kind"] == "number":
            return _without_rounding([_number(value) for value in values], self.reference)
        listed = self.reference["values"]
        spellings = {_spelling(parsed): text for parsed, text in zip(self._parsed(listed), listed)}
        return [value if category_of(value) in listed else spellings.get(_spelling(value), value) for value in values]

    def _cell(self, row: Any) -> Any:
        key = self.keys[0] if isinstance(row, dict) and self.keys[0] in row else self.keys[-1]
        value = value_of(row, key, self._index)
        if self._column is not None and self._column.format is not None:
            # Parse the cell as a number, date or missing value, using the column's format. Keep it as is on failure.
            with contextlib.suppress(InvalidRequest):
                value = self._column.read(value, 0)
        return to_jsonable(value)

    def _parsed(self, values: list[Any]) -> list[Any]:
        """Normalizes dates, durations and decimals."""
        column = self._column
        if column and (
            column.family in ("date", "duration", "period") or column.holds in ("dates", "times", "decimals")
        ):
            # If the column's type differs between drift reference and example, compare the values as text.
            with contextlib.suppress(InvalidRequest, ImportError, ValueError):
                parsed = column.array([column.read(value, 0) for value in values])
                return [to_jsonable(float(value) if isinstance(value, Decimal) else value) for value in parsed]
        return values


def input_columns(references: list[dict[str, Any]], input_schema: Inputs) -> list[MonitoredColumn]:
    """Returns the input columns to monitor. The drift reference's columns may be extra, reordered or unnamed."""
    record = input_schema.described.get("items") or input_schema.described
    columns = input_schema.columns or [Column({"name": name, "dtype": "object"}) for name in record.get("fields", ())]
    if input_schema.kind == "tensor":
        width = (input_schema.described["shape"][1:] or [1])[0]
        if width >= 0 and min(width, MAX_COLUMNS) != len(references):
            notify(f"inputs are not monitored for drift: the reference has {len(references)} columns, expected {width}")
            return []
        columns = [Column({**input_schema.described, "name": item["name"]}) for item in references]
    indices = {column.name: index for index, column in enumerate(columns)}
    found = [indices.get(item["name"], indices.get(re.sub(r"\s", "_", item["name"]))) for item in references]
    if set(found) == {None} and min(len(columns), MAX_COLUMNS) in (0, len(references)):
        found = list(range(len(references)))
    watched = []
    for reference, index in zip(references, found):
        column = columns[index] if columns and index is not None else None
        if index is None or column is not None and column.is_optional:
            notify(f"column {reference['name']} is not monitored for drift: the model does not use it")
        elif is_monitored(reference) and index < MAX_COLUMNS:
            watched.append(MonitoredColumn(reference, reference["name"] or "input", index, column))
    return watched


def output_columns(references: list[dict[str, Any]], input_names: set[str]) -> list[MonitoredColumn]:
    """Returns the monitored outputs, with titles that differ from all input names."""
    titles = [f"answer {item['name']}".strip() for item in references]
    return [
        MonitoredColumn(reference, f"{title} of the model" if title in input_names else title, index)
        for index, (reference, title) in enumerate(zip(references, titles))
        if is_monitored(reference)
    ]


def _spelling(value: Any) -> Optional[str]:
    """Normalizes `1`, `1.0` and true to the same string."""
    text = category_of(value)
    return text and {"True": "1", "False": "0"}.get(text, text.removesuffix(".0"))


def _number(value: Any) -> Optional[float]:
    try:
        return number_of(float(value))
    except (TypeError, ValueError, OverflowError):
        return None


def _rounded(number: float, width: str) -> float:
    """The nearest float16 (`e`) or float32 (`f`)."""
    try:
        return float(struct.unpack(width, struct.pack(width, number))[0])
    except OverflowError:
        return math.inf


def _without_rounding(numbers: list[Optional[float]], reference: dict[str, Any]) -> list[Optional[float]]:
    """Snaps numbers to reference values from which they differ only by rounding. Frequent values are bin edges, so
    the smallest error would move all of their rows into the next bin."""
    known: list[float] = sorted(set(reference["sample"]))
    if not known:
        return numbers
    error = max(ABSOLUTE_ROUNDING, rounding_error(reference["sample"]))
    width = next((width for width in "ef" if all(_rounded(item, width) == item for item in known)), None)

    def restored(number: float) -> float:
        index = bisect_left(known, number)
        nearest = min(known[max(index - 1, 0) : index + 1], key=lambda item: abs(item - number))
        if nearest == number or width and _rounded(number, width) == nearest:
            return nearest
        # Never treat two integers as equal up to rounding: 20250101 and 20250102 are close but distinct values.
        are_integers = number.is_integer() and float(nearest).is_integer()
        is_close = math.isclose(number, nearest, rel_tol=RELATIVE_ROUNDING, abs_tol=error)
        return nearest if is_close and not are_integers else number

    return [None if number is None else restored(number) for number in numbers]
