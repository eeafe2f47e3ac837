"""Reads training data from a CSV file, and prints how each column was read."""

from __future__ import annotations

import os
import sys
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any, Optional, Union

from .._errors import reason
from .._models.signatures import FORMATS, UNUSED
from . import files, inference
from .cells import is_plain_number
from .files import Sheet, TableError
from .formats import PLACEHOLDERS, Format

ADVICE = "; correct the cell, list it in missing_values, or set the column's type in column_types"


@dataclass
class Table:
    """Values by column. A missing value is None, and a date is text in ISO 8601."""

    columns: dict[str, list[Any]]
    formats: dict[str, Format]

    def to_pandas(self) -> Any:
        """Converts the table to a DataFrame. Numeric columns become floats, so that they can hold missing values."""
        import pandas  # type: ignore[import-not-found, import-untyped, unused-ignore]

        dtypes = {"number": "float64", "boolean": "boolean"}
        return pandas.DataFrame(
            {
                name: pandas.Series(values, dtype=dtypes.get(self.formats[name].kind, "object"))
                for name, values in self.columns.items()
            }
        )

    def example(self, rows: Any, unused: Sequence[str] = ()) -> Any:
        """Prepares `to_pandas()` rows for `register_model(example=...)`, so requests are parsed like this file.

        Columns named in `unused` are optional in requests, and are not monitored for drift.
        """
        rows = rows.copy()
        rows.attrs[UNUSED] = list(unused)
        rows.attrs[FORMATS] = {
            name: {**asdict(known), "missing": sorted(known.missing)} for name, known in self.formats.items()
        }
        return rows


def read_csv(
    path: Union[str, os.PathLike[str]],
    *,
    column_types: Optional[Mapping[str, str]] = None,
    missing_values: Sequence[str] = (),
    required: Sequence[str] = (),
    ignored: Sequence[str] = (),
    only_required: bool = False,
) -> Table:
    """Reads a CSV file and prints how each column was interpreted. Raises `TableError` for ambiguous data.

    Args:
        path: The file.
        column_types: Explicit types by column name, which override inference. Use `id` for ids and classes.
        missing_values: Additional strings to treat as missing values, in every column.
        required: Columns that must exist. Rows without a value in one of them are skipped.
        ignored: Columns that are not read.
        only_required: Whether to ignore all columns that are not required.
    """
    types = dict(column_types or {})
    named = [*required, *types, *ignored]
    try:
        sheet = files.split(files.decode(Path(path).read_bytes(), str(path)), str(path), named)
    except OSError as error:
        raise TableError(f"cannot read {path} ({reason(error)}); give the path of a CSV file") from error
    _rename(sheet, named)
    for name in required:
        if [*required, *ignored].count(name) > 1:
            raise TableError(f"the column {name!r} is listed more than once among the required and ignored columns")
    formats, reasons = {}, {}
    for name, column in sheet.columns.items():
        if name in ignored or only_required and name not in required:
            continue
        if name in types:
            formats[name] = inference.declared(sheet, name, types[name], missing_values)
        else:
            formats[name], reasons[name] = inference.infer(column, missing_values)
    formats = inference.settle(sheet, formats)
    columns = {name: inference.convert(sheet, name, known, ADVICE) for name, known in formats.items()}

    _print(f"{path}: {len(sheet.lines)} rows, columns separated by {sheet.separator!r}")
    width = max(map(len, sheet.columns))
    for name, column in sheet.columns.items():
        decision = _decision(column, columns[name], formats[name]) if name in columns else "ignored"
        _print(f"  {name:<{width}}  " + "; ".join(filter(None, [decision, reasons.get(name)])))
    incomplete = {at for name in required for at, value in enumerate(columns[name]) if value is None}
    if incomplete:
        first = sheet.lines[min(incomplete)]
        sheet.notes.append(f"skipped rows without {' or '.join(required)}: {len(incomplete)}, first in line {first}")
    for note in sheet.notes:
        _print(note)

    for name, values in columns.items():
        if types.get(name) == "id" and formats[name].kind == "number":
            # Convert back to integers: pandas exports 1 as 1.0 if the column has missing values.
            values = [value if value is None else int(value) for value in values]
        columns[name] = [value for at, value in enumerate(values) if at not in incomplete]
    return Table(columns, formats)


def _print(line: str) -> None:
    """Prints a line without failing on characters that the terminal cannot encode."""
    encoding = getattr(sys.stdout, "encoding", None) or "utf-8"
    print(line.encode(encoding, "backslashreplace").decode(encoding), flush=True)


def _rename(sheet: Sheet, named: list[str]) -> None:
    """Renames columns to match the case and spacing of the names in `named`."""
    spellings: dict[str, str] = {}
    for name in named:
        other = spellings.setdefault(sheet.require(name), name)
        if other != name:
            raise TableError(f"{other!r} and {name!r} are the same column of {sheet.source}; use one spelling")
    sheet.columns = {spellings.get(name, name): column for name, column in sheet.columns.items()}


def _decision(column: list[str], values: list[Any], known: Format) -> str:
    present = {cell.strip(): value for cell, value in zip(column, values) if value is not None}
    parts = [str(known)]
    if known.kind == "text":
        parts.append(f"{len(present)} distinct")
        if retained := [repr(text) for text in present if text.lower() in PLACEHOLDERS]:
            parts.append(f"kept {', '.join(retained)} as text (see missing_values)")
    elif present and known.kind != "boolean":
        parts.append(f"{min(present.values())} to {max(present.values())}")
        for text, value in present.items():
            if known.kind == "number" and is_plain_number(text):
                continue
            if not text.replace(" ", "T").startswith(str(value)):
                parts.append(f"{text!r} is read as {value}")
                break
    return "; ".join(filter(None, [*parts, inference.describe_missing(column, values)]))
