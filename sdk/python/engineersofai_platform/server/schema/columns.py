"""Validates the values of columns and arrays, and converts them to the model's types.

Values are never rounded, wrapped or guessed. An ambiguous value is rejected, and the error says what is allowed.
"""

from __future__ import annotations

import datetime
import re
from decimal import Decimal, InvalidOperation

from ...tables.formats import Format
from . import dates

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any, Optional

# JSON has no infinities, so requests and responses use these strings.
INFINITIES = {"inf": float("inf"), "-inf": float("-inf")}


class InvalidRequest(Exception):
    """The request is invalid (400). The message says what is wrong and what is allowed."""


class _InvalidValue(Exception):
    """A value does not match its column. The message describes the allowed values."""


class _ParseError(_InvalidValue):
    """A value has the right JSON type but cannot be parsed, so the error quotes it."""


def kind_of(value: Any) -> str:
    """Names the JSON type of a value, for error messages."""
    if value is None:
        return "null"
    kinds = {bool: "a boolean", str: "text", list: "a list", dict: "an object"}
    return kinds.get(type(value), "a number")


def _is_number(value: Any) -> bool:
    return isinstance(value, (int, float)) and not isinstance(value, bool)


def _describe_error(value: Any, invalid: _InvalidValue) -> str:
    """Describes an invalid value and the allowed values."""
    shown = kind_of(value)
    if _is_number(value):
        shown = str(value)
    elif isinstance(invalid, _ParseError) and isinstance(value, str):
        shown = repr(value[:40])
    return f"{shown}; it must be {invalid}"


def _text(value: Any) -> Any:
    if not isinstance(value, str):
        raise _InvalidValue("text")
    return value


def _number(value: Any) -> Any:
    if _is_number(value):
        return value
    if value in ("inf", "-inf"):
        return INFINITIES[value]
    raise _InvalidValue("a number")


def _number_or_boolean(value: Any) -> Any:
    return float(value) if isinstance(value, bool) else _number(value)


def _boolean(value: Any) -> Any:
    if not isinstance(value, bool):
        raise _InvalidValue("true or false")
    return value


def _integer(dtype: str, accepts_floats: bool = False) -> Callable[[Any], Any]:
    low, high = bounds(dtype)

    def read(value: Any) -> Any:
        if not _is_number(value):
            raise _InvalidValue("a number")
        if accepts_floats and isinstance(value, float) and not value.is_integer():
            return value
        if value - value != 0 or int(value) != value or not low <= value <= high:
            raise _InvalidValue(f"an integer from {low} to {high}")
        return int(value)

    return read


def bounds(dtype: str) -> tuple[int, int]:
    """The smallest and the largest number of a type such as int8."""
    found = re.search(r"(\d+)", dtype)
    bits = int(found[1]) if found else 64
    return (0, 2**bits - 1) if dtype.lower().startswith("u") else (-(2 ** (bits - 1)), 2 ** (bits - 1) - 1)


def _timestamp(has_zone: bool) -> Callable[[Any], Any]:
    def read(value: Any) -> Any:
        found = dates.iso(value, has_zone)
        if found is None:
            raise _ParseError(dates.ALLOWED_TIME if has_zone else dates.ALLOWED)
        return found

    return read


def _duration(value: Any) -> Any:
    found = dates.duration(value)
    if found is None:
        raise _ParseError(dates.ALLOWED_DURATION)
    return found


def _decimal(value: Any) -> Any:
    try:
        if _is_number(value) or isinstance(value, str):
            return Decimal(str(value))
    except InvalidOperation:
        pass
    raise _InvalidValue("a number")


def _python_time(value: Any) -> Any:
    return datetime.datetime.fromisoformat(_timestamp(False)(value)[:26])


def _anything(value: Any) -> Any:
    return value


def _category(categories: list[Any]) -> Callable[[Any], Any]:
    known = {(isinstance(item, bool), item) for item in categories if not isinstance(item, (list, dict))}

    def read(value: Any) -> Any:
        if isinstance(value, (list, dict)) or (isinstance(value, bool), value) not in known:
            shown = ", ".join(map(str, categories[:20])) + (", ..." if len(categories) > 20 else "")
            raise _ParseError(f"one of {shown}")
        return value

    return read


_OBJECTS: dict[str, Callable[[Any], Any]] = {
    "text": _text,
    "numbers": _number,
    "booleans": _boolean,
    "dates": lambda value: _python_time(value).date(),
    "times": _python_time,
    "decimals": _decimal,
}


def _family(dtype: str) -> str:
    """Classifies a NumPy, pandas or Arrow dtype, for example as "date" or "number"."""
    name = dtype.lower()
    if name.startswith("sparse["):
        name = name[7:]
    if name.startswith(("datetime64", "timestamp", "date32", "date64")):
        return "date"
    if name.startswith(("timedelta64", "duration")):
        return "duration"
    if name.startswith(("int", "uint")) and not name.startswith("interval"):
        return "whole"
    if name.startswith(("float", "bfloat", "double", "halffloat", "decimal")):
        return "number"
    if name.startswith("bool"):
        return "boolean"
    if name.startswith(("str", "<u", "large_string")):
        return "text"
    return "period" if name.startswith("period") else "object"


def _takes_missing(dtype: str) -> bool:
    """Whether the dtype is nullable. NumPy's int and bool are not, but pandas' Int64 and boolean are."""
    return not dtype.startswith(("int", "uint", "bool")) or dtype == "boolean" or "pyarrow" in dtype


class Column:
    """One column of a table."""

    def __init__(self, described: dict[str, Any], accepts_floats: bool = False) -> None:
        self.name: str = described["name"]
        # The column's pandas label. Unlike the name, it is an integer if the DataFrame was built from an array.
        self.label = described.get("label", self.name)
        self.dtype: str = described["dtype"]
        # Whether requests may omit the column, because the model ignores it although it was in the training data.
        self.is_optional: bool = described.get("optional", False)
        # Whether to accept spaces for underscores in the name. LightGBM replaces spaces, but clients do not.
        self.may_have_spaces: bool = described.get("may_have_spaces", False)
        self.categories: Optional[list[Any]] = described.get("categories")
        self._is_ordered: bool = described.get("ordered", False)
        # This column's format in the training CSV, if that file was read with the platform's CSV reader.
        self.format = Format.from_json(described["format"]) if isinstance(described.get("format"), dict) else None
        self.family = _family(self.dtype)
        self.holds: str = described.get("holds", "anything")
        self.missing = None if described.get("missing") == "None" else float("nan")
        # The model converts inputs to floats, so accept floats even if the example had only integers.
        self._accepts_floats = accepts_floats and self.family == "whole"
        self._takes_missing = self.categories is not None or self._accepts_floats or _takes_missing(self.dtype)
        # Signatures from older SDK versions do not record how missing objects are represented, so keep None.
        if self.family == "object" and "holds" not in described:
            self.missing = None
        self._has_zone = "," in self.dtype or "tz=" in self.dtype
        readers: dict[str, Callable[[Any], Any]] = {
            "date": _timestamp(self._has_zone),
            "duration": _duration,
            "number": _number_or_boolean if described.get("booleans") else _number,
            "boolean": _boolean,
            "text": _text,
            "period": _text,
            "object": _OBJECTS.get(self.holds, _anything),
        }
        if self.categories is not None:
            self._read = _category(self.categories)
        else:
            is_integer = self.family == "whole"
            self._read = _integer(self.dtype, self._accepts_floats) if is_integer else readers[self.family]

    def read(self, value: Any, row: int) -> Any:
        """Validates and converts one value."""
        # Treat NaN as missing in a column of any type: pandas uses it so, and Python's json module sends it as is.
        if value != value and self._takes_missing:
            value = None
        if self.format is not None:
            try:
                value = self.format.parse_json(value)
            except ValueError as error:
                raise InvalidRequest(
                    f"row {row}: {self.name} is {_describe_error(value, _ParseError(error))}"
                ) from None
        try:
            if value is None and self._takes_missing:
                return None
            return self._read(value)
        except _InvalidValue as invalid:
            raise InvalidRequest(f"row {row}: {self.name} is {_describe_error(value, invalid)}") from None

    def array(self, values: list[Any]) -> Any:
        """Builds the column's array, with the dtype used in training."""
        import numpy  # type: ignore[import-not-found, import-untyped, unused-ignore]
        import pandas  # type: ignore[import-not-found, import-untyped, unused-ignore]

        if self.categories is not None:
            return pandas.Categorical(values, dtype=pandas.CategoricalDtype(self.categories, self._is_ordered))
        if self.family == "object" and self.dtype == "object":
            if self.holds == "anything" and all(value is None or type(value) in (int, float, bool) for value in values):
                # The type is unknown, so let pandas infer it as it would from a file.
                return pandas.Series(values)
            found = numpy.empty(len(values), dtype=object)
            for index, value in enumerate(values):
                found[index] = self.missing if value is None else value
            return found
        if self._accepts_floats and any(value is None or type(value) is float for value in values):
            # Use float64, as pandas does for an integer column with missing or fractional values.
            return numpy.array(values, dtype="float64")
        if self.family in ("whole", "number", "boolean") and re.fullmatch(r"[a-z]+\d*", self.dtype):
            if self.dtype != "boolean":
                return numpy.array(values, dtype="float32" if self.dtype == "bfloat16" else self.dtype)
        if self.family == "date" and self._has_zone:
            return self._zoned(pandas, values)
        return pandas.Series(values, dtype=object).astype(self.dtype).array

    def _zoned(self, pandas: Any, values: list[Any]) -> Any:
        """Converts timestamps to the column's time zone. Naive timestamps are assumed to be in that zone."""
        zone = pandas.Series([], dtype=self.dtype).dt.tz
        moments = [pandas.NaT if value is None else pandas.Timestamp(value) for value in values]
        moments = [item if item is pandas.NaT or item.tzinfo else item.tz_localize(zone) for item in moments]
        return pandas.to_datetime(pandas.Series(moments), utc=True).dt.tz_convert(zone).astype(self.dtype).array

    def schema(self) -> dict[str, Any]:
        """JSON schema of a value."""
        if self.categories is not None:
            return {"enum": [*self.categories, None]}
        if self.family == "object":
            names = {"text": "string", "numbers": "number", "booleans": "boolean", "decimals": "number"}
            if self.holds in ("dates", "times"):
                return {"type": "string", "format": "date-time" if self.holds == "times" else "date"}
            return {"type": names[self.holds]} if self.holds in names else {}
        return schema_of(self.dtype)


def schema_of(dtype: str) -> dict[str, Any]:
    """Returns the JSON schema of a dtype."""
    family = _family(dtype)
    if family == "date":
        return {"type": "string", "format": "date-time"}
    names = {"whole": "integer", "number": "number", "boolean": "boolean"}
    return {"type": names.get(family, "string")}


def lines(rows: list[Any], columns: list[Column]) -> list[list[Any]]:
    """Validates the rows, and returns their values in column order."""
    return [_line(number, row, columns) for number, row in enumerate(rows, 1)]


def _line(number: int, row: Any, columns: list[Column]) -> list[Any]:
    if isinstance(row, dict):
        values = by_name(row, columns, f"row {number}")
    elif not isinstance(row, list):
        raise InvalidRequest(f"row {number} is {kind_of(row)}; give an object or a list with {_names(columns)}")
    elif len(row) != len(columns):
        raise InvalidRequest(f"row {number} has {len(row)} values; the columns are {_names(columns)}")
    else:
        values = row
    return [
        None if column.is_optional and value is None else column.read(value, number)
        for value, column in zip(values, columns)
    ]


def by_name(row: dict[str, Any], columns: list[Column], location: str) -> list[Any]:
    """The values of a record in the order of the columns. Rejects missing and unknown names."""
    known = {column.name for column in columns}
    if not known.issuperset(row) and any(column.may_have_spaces for column in columns):
        row = {name if name in known else re.sub(r"\s", "_", name): value for name, value in row.items()}
    missing = [column.name for column in columns if column.name not in row and not column.is_optional]
    unknown = [str(name) for name in row if name not in known]
    if missing or unknown:
        wrong = [f"lacks {', '.join(missing)}"] if missing else []
        wrong += [f"has {', '.join(unknown)}"] if unknown else []
        raise InvalidRequest(f"{location} {' and '.join(wrong)}; the columns are {_names(columns)}")
    return [row.get(column.name) for column in columns]


def _names(columns: list[Column]) -> str:
    return ", ".join(column.name for column in columns)


def table(rows: list[list[Any]], columns: list[Column]) -> Any:
    """Builds a DataFrame from validated rows, or an array if pandas is not installed."""
    try:
        import pandas  # type: ignore[import-not-found, import-untyped, unused-ignore]
    except ImportError:
        return _array(rows)
    made = {}
    for column, values in zip(columns, zip(*rows)):
        try:
            made[column.label] = column.array(list(values))
        except (TypeError, ValueError, OverflowError) as error:
            raise InvalidRequest(f"column {column.name!r} cannot be converted to {column.dtype}: {error}") from error
    return pandas.DataFrame(made, copy=False)


_SCALARS: dict[str, Callable[[Any], Any]] = {
    "str": _text,
    "int": _integer("int64"),
    "float": lambda value: float("nan") if value is None else float(_number(value)),
    "bool": _boolean,
}


def scalar(value: Any, dtype: str, location: str, is_strict: bool) -> Any:
    """Converts a list item to the Python type that it had in the example."""
    try:
        return _SCALARS.get(dtype, _anything)(value)
    except _InvalidValue as invalid:
        if not is_strict:
            return value
        raise InvalidRequest(f"{location} holds {_describe_error(value, invalid)}") from None


def _array(rows: list[Any], dtype: Any = None) -> Any:
    import numpy  # type: ignore[import-not-found, import-untyped, unused-ignore]

    try:
        return numpy.asarray(rows, dtype=dtype)
    except (TypeError, ValueError, OverflowError) as error:
        raise InvalidRequest(f"the rows cannot be converted to an array: {error}") from error


def tensor(rows: list[Any], described: dict[str, Any], accepts_floats: bool = False) -> Any:
    """Converts rows to an array with the model's input dtype and shape."""
    dtype = described["dtype"]
    family = _family(dtype)
    is_number = family in ("whole", "number", "boolean")
    # Without dtype=object, NumPy would convert all values of a mixed list to strings.
    array = _array(rows, None if is_number else object)
    wanted, given = described["shape"][1:], list(array.shape[1:])
    if len(wanted) != len(given) or any(size not in (-1, found) for size, found in zip(wanted, given)):
        raise InvalidRequest(f"each row has the shape {given}, but the model expects {wanted}")
    if accepts_floats and family == "whole" and array.dtype.kind in "fO":
        # The model converts inputs to floats, so accept floats even if the example had only integers.
        dtype, family = "float64", "number"
    if array.dtype.kind == "b" and described.get("booleans"):
        array = array.astype(dtype)
    return _numbers(array, dtype, family) if is_number else _objects(array, dtype, family, described.get("holds", ""))


def _numbers(array: Any, dtype: str, family: str) -> Any:
    if array.dtype.kind == "O" and family == "number":
        # Convert nulls to NaN.
        if all(value is None or _is_number(value) for value in array.ravel()):
            array = array.astype("float64")
    kind = array.dtype.kind
    if family == "boolean":
        fits = kind == "b"
    elif family == "whole":
        low, high = bounds(dtype)
        is_number = kind in "iuf" and array.size > 0
        fits = is_number and bool((array == array.round()).all() and low <= array.min() and array.max() <= high)
    else:
        fits = kind in "iuf"
        dtype = "float32" if dtype.startswith("bfloat") else dtype
    if not fits and array.size:
        raise InvalidRequest(f"the rows contain values that do not match the model's input type {dtype}")
    return array.astype(dtype)


def _objects(array: Any, dtype: str, family: str, holds: str) -> Any:
    """Converts an array of strings, dates or other objects value by value."""
    read = {"date": _timestamp(False), "duration": _duration, "text": _text}.get(family) or _OBJECTS.get(
        holds, _anything
    )
    flat = array.reshape(-1)
    for index, value in enumerate(flat):
        try:
            flat[index] = None if value is None else read(value)
        except _InvalidValue as invalid:
            raise InvalidRequest(f"the rows contain {_describe_error(value, invalid)}") from None
    if family in ("date", "duration"):
        return flat.astype(dtype).reshape(array.shape)
    # Do not truncate strings to the length of the example's dtype.
    return array.astype("str") if dtype.startswith("<U") else array
