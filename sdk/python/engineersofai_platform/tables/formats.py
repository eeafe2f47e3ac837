"""The format of a column, which converts its cells both in training and in requests to the trained model."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Collection
from dataclasses import dataclass, fields
from datetime import datetime
from typing import Any

from . import cells

SPREADSHEET_ERRORS = {"#div/0!", "#n/a", "#name?", "#null!", "#num!", "#ref!", "#value!", "#spill!", "#error!"}
# What R, NumPy and databases export for a missing value.
NULLS = {"na", "nan", "null", "\\n", "<na>", "nat"}
# Values that mean "missing" in numeric and date columns. In text columns they can be real values.
PLACEHOLDERS = SPREADSHEET_ERRORS | NULLS | {"n/a", "n.a.", "none", "-", "--", "\u2013", "\u2014", "?", "."}
BOOLEANS = {"true": True, "false": False}


@dataclass(frozen=True)
class Format:
    """How the cells of a column are read. Signatures store these fields as JSON."""

    # text, number, boolean or date
    kind: str
    # The notation for ambiguous cells such as 1,234, or a `strptime` pattern. If empty, ambiguous cells are rejected.
    style: str = ""
    # The currency or percent sign that numbers may have.
    unit: str = ""
    # Additional strings that are treated as missing values.
    missing: Collection[str] = ()

    @classmethod
    def from_json(cls, stored: dict[str, Any]) -> Format:
        """Reads the format from a signature."""
        return cls(**{field.name: stored[field.name] for field in fields(cls) if field.name in stored})

    def is_missing(self, text: str) -> bool:
        """Whether a stripped cell has no value."""
        markers = SPREADSHEET_ERRORS if self.kind == "text" else PLACEHOLDERS
        return not text or text.lower() in markers or text in self.missing

    def readings(self, text: str) -> dict[str, Any]:
        """Returns the value of a stripped cell in each number or date notation that fits."""
        if self.kind == "number":
            return cells.number_readings(text)[0]
        if self.kind == "boolean":
            value = {**BOOLEANS, "1": True, "0": False}.get(text.lower())
            return {} if value is None else {"": value}
        if self.kind != "date":
            return {"": text}
        if self.style == cells.UNIX_TIME and (moment := cells.unix_time(text)):
            return {self.style: moment}
        if "%" in self.style:
            with contextlib.suppress(ValueError, re.error):
                return {self.style: cells.iso(datetime.strptime(text, self.style))}
        return cells.date_readings(text)

    def parse(self, cell: str) -> Any:
        """Returns the cell's value, or None if missing. Raises a `ValueError` that describes the expected form."""
        text = cell.strip()
        if self.is_missing(text):
            return None
        if self.kind == "number" and cells.is_plain_number(text):
            return float(text) if "." in text else int(text)
        readings, unit = cells.number_readings(text) if self.kind == "number" else (self.readings(text), "")
        if unit not in ("", self.unit):
            raise ValueError(f"a number without {unit}")
        if self.style in readings:
            return readings[self.style]
        values = set(readings.values())
        if len(values) == 1:
            return values.pop()
        if values:
            raise ValueError("written unambiguously: it can mean " + " or ".join(sorted(map(str, values))))
        raise ValueError({"number": "a number", "boolean": "true or false"}.get(self.kind, "a date such as 2025-01-31"))

    def parse_json(self, value: Any) -> Any:
        """Converts a JSON value from a request. Strings, and dates sent as numbers, are parsed like CSV cells."""
        is_cell = isinstance(value, str) or self.kind == "date" and type(value) in (int, float)
        return self.parse(str(value).removesuffix(".0") if type(value) is float else str(value)) if is_cell else value

    def __str__(self) -> str:
        details = [self.style if self.style != cells.POINT else "", self.unit and f"in {self.unit}"]
        return ", ".join(filter(None, [self.kind, *details]))
