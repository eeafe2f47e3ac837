"""Converts a request's JSON to model inputs, validated against the registered signature.

An invalid request is rejected before it reaches the model. The error names the value and what is allowed.
"""

from __future__ import annotations

from collections import Counter

from . import columns
from .columns import InvalidRequest as InvalidRequest
from .columns import kind_of

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Optional

# Request body keys that can hold the rows. All but "rows" come from MLflow's scoring API.
ROWS = ("rows", "dataframe_records", "instances", "inputs")
FORMS = (
    'a list of rows, {"rows": [...]} or {"columns": {"name": [...]}}, '
    "or MLflow's inputs, instances, dataframe_records or dataframe_split"
)


def example_body(example: Any) -> Any:
    """Converts a stored example to a request body."""
    if isinstance(example, dict) and set(example) == {"columns", "rows"}:
        return {"rows": example["rows"]}
    if isinstance(example, dict) and set(example) == {"columns"} and isinstance(example["columns"], dict):
        fields = example["columns"]
        # Unless every field is a list of values, treat the example as a single record.
        return example if all(isinstance(values, list) for values in fields.values()) else [fields]
    return example if isinstance(example, list) else [example]


def rows_of(body: Any, input_schema: Optional[Inputs] = None) -> list[Any]:
    """Extracts the rows from any supported request format. `input_schema` resolves ambiguous formats."""
    input_schema = input_schema or Inputs(None)
    if isinstance(body, dict) and "params" in body:
        if body["params"]:
            raise InvalidRequest(
                "params are not supported: a served model takes only rows; send the request without params"
            )
        body = {name: value for name, value in body.items() if name != "params"}
    if isinstance(body, dict) and len(body) == 1:
        ((name, inner),) = body.items()
        if name in ("inputs", "instances") and isinstance(inner, (dict, str, int, float)):
            body = input_schema.rows_of_fields(inner) if isinstance(inner, dict) else [inner]
        elif name in ROWS:
            body = inner
        elif name == "columns":
            body = _transposed(inner)
        elif name == "dataframe_split" and isinstance(inner, dict):
            body = inner if "columns" in inner else inner.get("data")
    if isinstance(body, dict) and {"columns", "data"} <= set(body) <= {"columns", "data", "index"}:
        body = _named(body["columns"], body["data"])
    if not isinstance(body, list):
        given = "an object with " + ", ".join(sorted(map(str, body))) if isinstance(body, dict) else kind_of(body)
        raise InvalidRequest(f"the body is {given}; expected {FORMS}")
    if not body:
        raise InvalidRequest("the input has no rows; send at least one")
    return input_schema.without_names(body)


def _named(columns: Any, data: Any) -> list[dict[str, Any]]:
    """Converts the output of `DataFrame.to_json(orient="split")` to records."""
    is_table = isinstance(columns, list) and isinstance(data, list)
    if not is_table or not all(isinstance(row, list) and len(row) == len(columns) for row in data):
        raise InvalidRequest("data must be a list of rows, each a list with one value per column")
    require_unique(list(map(str, columns)))
    return [dict(zip(map(str, columns), row)) for row in data]


def require_unique(names: list[str]) -> None:
    """Rejects duplicate column names."""
    if len(set(names)) < len(names):
        repeated = Counter(names).most_common(1)[0][0]
        raise InvalidRequest(f"several columns are named {repeated!r}; give each column once")


def _transposed(columns: Any) -> list[dict[str, Any]]:
    if not isinstance(columns, dict) or not all(isinstance(values, list) for values in columns.values()):
        raise InvalidRequest("columns must be an object of lists, one for each column")
    lengths = {name: len(values) for name, values in columns.items()}
    if len(set(lengths.values())) > 1:
        message = ", ".join(f"{name}: {length}" for name, length in lengths.items())
        raise InvalidRequest(f"the columns differ in length ({message}); give each row a value in every column")
    return [dict(zip(columns, row)) for row in zip(*columns.values())]


def arrange(rows: list[Any], described: Optional[dict[str, Any]]) -> Any:
    """Converts rows to the type of the registered example: a table, an array or a list."""
    input_schema = Inputs(described)
    return input_schema.build([input_schema.read(rows)])


class Inputs:
    """A model's input schema.

    `read` validates each request separately, so that an invalid one does not fail the others. `build` then combines
    them into one batch.
    """

    def __init__(self, described: Optional[dict[str, Any]], accepts_floats: bool = False) -> None:
        self.described = described or {}
        self.kind = self.described.get("kind")
        self._accepts_floats = accepts_floats
        self.columns: list[columns.Column] = []
        self.fields: dict[str, Inputs] = {}
        # True if the example was a single record. The model is then called once per row.
        self.is_single = self.kind == "scalar" or self.kind == "tensor" and not self.described["shape"]
        if self.kind == "table":
            self.columns = [columns.Column(item, accepts_floats) for item in self.described["columns"]]
        elif self.kind == "mapping":
            fields = self.described["fields"]
            self.is_single = any(
                (field or {}).get("kind") in ("scalar", "mapping") or (field or {}).get("shape") == []
                for field in fields.values()
            )
            if not self.is_single:
                self.columns = [columns.Column({"name": name, "dtype": "object"}) for name in fields]
                self.fields = {name: Inputs(field) for name, field in fields.items()}

    def __reduce__(self) -> tuple[Any, ...]:
        # Pickle only the constructor arguments, because the columns hold closures, which cannot be pickled.
        return Inputs, (self.described, self._accepts_floats)

    def rows_of_fields(self, fields: dict[str, Any]) -> list[Any]:
        """Converts a JSON object to rows. The object is either one record, or maps columns to lists of values."""
        record = (self.described.get("items") or {}).get("fields") or {}
        holds_lists = any((field or {}).get("kind") in ("list", "tensor") for field in record.values())
        if self.is_single or holds_lists or not all(isinstance(values, list) for values in fields.values()):
            return [fields]
        return _transposed(fields)

    def without_names(self, rows: list[Any]) -> list[Any]:
        """Turns records into plain rows for a model without column names, if their order is certain: they have one
        field, or fields named 0, 1, 2... Other rows are returned unchanged."""
        items = (self.described.get("items") or {}).get("kind")
        is_unnamed = self.kind == "tensor" or items in ("scalar", "list") and self.described.get("alike")
        if not is_unnamed or self.described.get("holds") == "anything":
            return rows
        if not all(isinstance(row, dict) and row.keys() == rows[0].keys() for row in rows):
            return rows
        if len(rows[0]) == 1:
            is_flat = items == "scalar" or self.described.get("shape") == [-1]
            return [value if is_flat or isinstance(value, list) else [value] for row in rows for value in row.values()]
        names = [str(index) for index in range(len(rows[0]))]
        if set(names) != set(rows[0]):
            raise InvalidRequest(
                "the model was registered without column names; send each row as a list, in training column order"
            )
        return [[row[name] for name in names] for row in rows]

    def read(self, rows: list[Any]) -> Any:
        """Validates and converts the rows of one request."""
        if self.is_single:
            if self.kind == "scalar":
                return [_value(row, self.described, f"row {number}") for number, row in enumerate(rows, 1)]
            return list(rows)
        if self.columns:
            lines = columns.lines(rows, self.columns)
            if self.kind == "table":
                return lines
            return {
                name: field.read([line[at] for line in lines]) for at, (name, field) in enumerate(self.fields.items())
            }
        if self.kind == "tensor":
            return columns.tensor(rows, self.described, self._accepts_floats)
        if self.kind == "list":
            return _value(rows, self.described, "the body")
        return list(rows)

    def shape_of(self, part: Any) -> object:
        """Returns a key that must be equal for requests to share a batch."""
        if self.fields:
            return tuple(field.shape_of(part[name]) for name, field in self.fields.items())
        return part.shape[1:] if self.kind == "tensor" and not self.is_single else None

    def build(self, parts: list[Any]) -> Any:
        """Combines the results of `read` into one model input."""
        if self.fields:
            return {name: field.build([part[name] for part in parts]) for name, field in self.fields.items()}
        if self.kind == "tensor" and not self.is_single:
            if len(parts) == 1:
                return parts[0]
            import numpy  # type: ignore[import-not-found, import-untyped, unused-ignore]

            return numpy.concatenate(parts)
        rows = parts[0] if len(parts) == 1 else [row for part in parts for row in part]
        return columns.table(rows, self.columns) if self.kind == "table" else rows


def _value(value: Any, described: Optional[dict[str, Any]], location: str, is_strict: bool = True) -> Any:
    """Converts nested values to the example's types, because many clients write 1.0 as 1.

    Signatures of earlier releases describe only the first item of a list, and are not enforced.
    """
    described = described or {}
    kind = described.get("kind")
    if kind == "list":
        if not isinstance(value, list):
            if is_strict and "alike" in described:
                raise InvalidRequest(f"{location} is {kind_of(value)}; it must be a list")
            return value
        items = described.get("items")
        if items is None:
            return value
        is_strict = is_strict and described.get("alike", False)
        is_body = location == "the body"
        return [
            _value(item, items, f"row {number}" if is_body else location, is_strict)
            for number, item in enumerate(value, 1)
        ]
    if kind == "mapping" and is_strict and not isinstance(value, dict):
        raise InvalidRequest(
            f"{location} is {kind_of(value)}; it must be an object with {', '.join(described['fields'])}"
        )
    return columns.scalar(value, str(described.get("dtype")), location, is_strict) if kind == "scalar" else value


def schema(described: Optional[dict[str, Any]]) -> dict[str, Any]:
    """JSON schema of one row, for the OpenAPI document."""
    kind = (described or {}).get("kind")
    if kind == "table":
        known = [columns.Column(column) for column in (described or {})["columns"]]
        properties = {column.name: column.schema() for column in known}
        required = [column.name for column in known if not column.is_optional]
        return {"type": "object", "properties": properties, "required": required, "additionalProperties": False}
    if kind == "mapping":
        fields = (described or {})["fields"]
        return {"type": "object", "properties": {name: schema(field) for name, field in fields.items()}}
    if kind == "tensor":
        row = columns.schema_of((described or {})["dtype"])
        for size in reversed((described or {})["shape"][1:]):
            row = {"type": "array", "items": row}
            if size >= 0:
                row.update(minItems=size, maxItems=size)
        return row
    if kind == "list":
        return _item((described or {}).get("items"))
    return _item(described)


def _item(described: Optional[dict[str, Any]]) -> dict[str, Any]:
    kind = (described or {}).get("kind")
    if kind == "list":
        return {"type": "array", "items": _item((described or {}).get("items"))}
    if kind == "scalar":
        names = {"str": "string", "int": "integer", "float": "number", "bool": "boolean"}
        named = names.get((described or {})["dtype"])
        return {"type": named} if named else {}
    return schema(described) if kind else {}
