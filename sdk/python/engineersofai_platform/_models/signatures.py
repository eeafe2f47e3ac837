"""Infers columns, types and shapes from example inputs, without importing their libraries."""

from __future__ import annotations

import itertools
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable
    from typing import Any, Optional

# Number of example rows that are stored.
SAMPLE_ROWS = 5
# A column with more categories than this is treated as text.
MAX_CATEGORIES = 1000
# Number of values inspected to infer the type of an object column or a list.
MAX_VALUES = 1000
# Key in a DataFrame's `attrs` for the CSV format of each column; see `tables.Table.example`.
FORMATS = "platform.formats"
# Key in `attrs` for the names of the columns that the model ignores.
UNUSED = "platform.unused"

# Maps Polars types to the pandas types that a served model receives.
_POLARS = {
    "String": "object",
    "Utf8": "object",
    "Categorical": "object",
    "Boolean": "boolean",
    "Date": "datetime64[ns]",
}


def is_table(value: Any) -> bool:
    """Whether this is a DataFrame, of pandas or of a library like it."""
    return hasattr(value, "columns") and hasattr(value, "dtypes")


def describe(value: Any) -> dict[str, Any]:
    """Returns the signature of a table, array, mapping, list or scalar. The first axis can have any size."""
    if _is_stream(value):
        value = list(value)
    if is_table(value):
        columns = [_column(name, value[name]) for name in value.columns]
        formats = getattr(value, "attrs", {}).get(FORMATS, {})
        for column in columns:
            if column["name"] in getattr(value, "attrs", {}).get(UNUSED, ()):
                column.update(dtype="object", holds="anything", optional=True)
            elif column["name"] in formats:
                column["format"] = formats[column["name"]]
        return {"kind": "table", "columns": columns}
    if hasattr(value, "dtype") and hasattr(value, "shape"):
        shape = [int(size) if size is not None else -1 for size in value.shape]
        if shape:
            shape[0] = -1
        described = {"kind": "tensor", "dtype": str(value.dtype).replace("torch.", ""), "shape": shape}
        if described["dtype"] == "object" and shape:
            described.update(objects(itertools.islice(getattr(value, "flat", value), MAX_VALUES)))
        return described
    if hasattr(value, "items"):
        return {"kind": "mapping", "fields": {str(key): describe(field) for key, field in value.items()}}
    if isinstance(value, (list, tuple)):
        items = _common([describe(item) for item in value[:MAX_VALUES]])
        # `alike` means that `items` describes every item. Older SDKs omit `alike` and describe only the first.
        return {"kind": "list", "items": items, "alike": items is not None}
    return {"kind": "scalar", "dtype": type(value).__name__}


def _is_stream(value: Any) -> bool:
    """Whether this is an iterable to convert to a list, such as a generator, a range or a dict view."""
    return hasattr(value, "__next__") or type(value).__name__ in ("range", "dict_values", "dict_keys", "deque")


def _common(items: list[dict[str, Any]]) -> Optional[dict[str, Any]]:
    """Merges the signatures of list items. Returns None if they are incompatible."""
    known = [item for item in items if item != {"kind": "scalar", "dtype": "NoneType"}]
    if not known:
        return items[0] if items else None
    first = known[0]
    if all(item == first for item in known):
        return first
    if all(item["kind"] == "scalar" for item in known):
        numbers = {"kind": "scalar", "dtype": "float"}
        return numbers if {item["dtype"] for item in known} == {"int", "float"} else None
    if all(item["kind"] == "list" for item in known):
        inner = _common([item["items"] for item in known if item["items"] is not None])
        return {"kind": "list", "items": inner, "alike": inner is not None and all(item["alike"] for item in known)}
    if all(item["kind"] == "mapping" for item in known):
        # An optional field is described from the items that have it.
        names = {name: None for item in known for name in item["fields"]}
        fields = {name: _common([item["fields"][name] for item in known if name in item["fields"]]) for name in names}
        return {"kind": "mapping", "fields": fields}
    return None


def _column(name: Any, values: Any) -> dict[str, Any]:
    dtype = values.dtype
    column: dict[str, Any] = {"name": str(name), "dtype": str(dtype)}
    if isinstance(name, int):
        # Record an integer column label, as in a DataFrame built from an array: the model may select by it.
        column["label"] = int(name)
    if type(dtype).__module__.startswith("polars"):
        named = column["dtype"].partition("(")[0]
        column["dtype"] = "datetime64[ns]" if named == "Datetime" else _POLARS.get(named, named.lower())
        if column["dtype"] == "object":
            column["holds"] = "text"
        return column
    categories = getattr(dtype, "categories", None)
    # Models identify a category by its index, so store the complete list.
    if categories is not None and len(categories) <= MAX_CATEGORIES:
        column["categories"] = to_jsonable(categories)
        if dtype.ordered:
            column["ordered"] = True
    elif column["dtype"] == "object":
        column.update(objects(values[:MAX_VALUES]))
    return column


def objects(values: Iterable[Any]) -> dict[str, Any]:
    """Describes the values of an object column, and whether missing ones are None instead of NaN."""
    holds, found = set(), {}
    for value in values:
        if value is None:
            found["missing"] = "None"
        elif value == value and type(value).__name__ not in ("NAType", "NaTType"):
            holds.add(_holds(value))
    return {"holds": holds.pop() if len(holds) == 1 else "anything", **found}


def _holds(value: Any) -> str:
    if isinstance(value, str):
        return "text"
    kind = type(value).__name__
    if isinstance(value, bool) or kind in ("bool_", "bool"):
        return "booleans"
    # NumPy scalars are detected by duck typing.
    if isinstance(value, (int, float)) or hasattr(value, "dtype") and not getattr(value, "shape", None):
        return "numbers"
    return {"date": "dates", "datetime": "times", "Timestamp": "times", "Decimal": "decimals"}.get(kind, "anything")


def sample(value: Any) -> Any:
    """The first rows of an example as JSON values."""
    if is_table(value):
        head = value[:SAMPLE_ROWS]
        return {
            "columns": [str(name) for name in value.columns],
            "rows": to_jsonable([list(row) for row in head.itertuples(index=False)])
            if hasattr(head, "itertuples")
            else to_jsonable(head.rows() if hasattr(head, "rows") else head.to_numpy()),
        }
    if getattr(value, "shape", None):
        return to_jsonable(value[:SAMPLE_ROWS])
    if hasattr(value, "items"):
        return {"columns": {str(key): sample(field) for key, field in value.items()}}
    if isinstance(value, (list, tuple)):
        return to_jsonable(list(value[:SAMPLE_ROWS]))
    return to_jsonable(value)


def to_jsonable(value: Any) -> Any:
    """Converts a value to JSON types: arrays to lists, missing values to None, infinities and dates to text."""
    if value is None or isinstance(value, (bool, str)):
        return value
    if isinstance(value, float):
        if value != value:
            return None
        return float(value) if value - value == 0.0 else str(value)
    if isinstance(value, int):
        return int(value)
    if isinstance(value, dict):
        return {str(key): to_jsonable(field) for key, field in value.items()}
    if isinstance(value, (list, tuple, set)) or _is_stream(value):
        return [to_jsonable(item) for item in value]
    if type(value).__name__ in ("NAType", "NaTType"):
        return None
    if hasattr(value, "detach"):
        value = value.detach().cpu()
    if hasattr(value, "toarray"):
        # Convert a sparse matrix to a dense array first, because sparse matrices have no `tolist`.
        value = value.toarray()
    if hasattr(value, "numpy") and not hasattr(value, "tolist"):
        value = value.numpy()
    if getattr(getattr(value, "dtype", None), "kind", "") in ("M", "m") and hasattr(value, "astype"):
        # Convert dates separately, because `tolist` would return them as nanosecond counts.
        return _dates(value)
    if hasattr(value, "tolist"):
        listed = value.tolist()
        if isinstance(listed, list) and _is_plain(value):
            # Fast path: converting each value would take longer than most predictions.
            return listed
        return to_jsonable(listed) if not hasattr(listed, "tolist") else str(listed)
    if hasattr(value, "items"):
        return {str(key): to_jsonable(field) for key, field in value.items()}
    return str(value)


def _is_plain(value: Any) -> bool:
    """Whether this is a NumPy array of booleans or finite numbers."""
    if not hasattr(value, "flat") or value.dtype.kind not in "iubf":
        return False
    # NumPy must already be imported, since this is a NumPy array.
    numpy = sys.modules["numpy"]
    return value.dtype.kind != "f" or bool(numpy.isfinite(value).all())


def _dates(value: Any) -> Any:
    if hasattr(value, "to_numpy"):
        # Iterate over a pandas column, because conversion to NumPy would drop its time zone.
        return [to_jsonable(item) for item in value]
    texts = value.astype(str).tolist()
    return _without_missing(texts)


def _without_missing(texts: Any) -> Any:
    if isinstance(texts, list):
        return [_without_missing(text) for text in texts]
    return None if texts == "NaT" else texts
