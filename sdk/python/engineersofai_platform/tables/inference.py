"""Decides the format of each column from its cells, and rejects a column that can be read in two ways."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection
from dataclasses import replace
from typing import Any

from .cells import (
    COMMA,
    DAY_FIRST,
    MONTH_FIRST,
    POINT,
    UNIX_TIME,
    date_readings,
    is_plain_number,
    number_readings,
    unix_time,
)
from .files import Sheet, TableError
from .formats import BOOLEANS, NULLS, Format

STYLES = {POINT: "number", COMMA: "number", DAY_FIRST: "date", MONTH_FIRST: "date", UNIX_TIME: "date"}
TYPES = ("text", "id", "number", "boolean", "date", *STYLES)
# Maximum share of unparsable cells in a column that is inferred as numbers or dates.
MAX_UNREADABLE_SHARE = 0.05
# In a column with this many distinct values, a few words such as "unknown" are placeholders, even if frequent.
MANY_VALUES, MAX_PLACEHOLDERS = 20, 3
# Matches digit strings that would lose leading zeros or precision if parsed as numbers.
_CODE = re.compile(r"\+?0[0-9]+|[-+]?[0-9]{16,}")
_INTEGER = re.compile(r"(0|-?[1-9][0-9]{0,14})(\.0)?")


def declared(sheet: Sheet, name: str, type_name: str, missing: Collection[str]) -> Format:
    """The format of a column whose type the caller has stated."""
    if type_name == "id":
        return _identifier(sheet, name, missing)
    if type_name in STYLES or "%" in type_name:
        return Format(STYLES.get(type_name, "date"), type_name, missing=missing)
    if type_name not in TYPES:
        raise TableError(
            f"the type of the column {name!r} is {type_name!r}; expected {', '.join(TYPES)}, or a date pattern such "
            "as %Y%m"
        )
    found = Format(type_name, missing=missing)
    if type_name == "date":
        texts = _present(sheet.columns[name], found)
        # Infer Unix time only from a value that does not start with a date: 2025013112 could be YYYYMMDDHH.
        if any(unix_time(text) and not date_readings(text[:8]) for text in texts):
            return replace(found, style=UNIX_TIME)
    return found


def _present(column: list[str], known: Format) -> Counter[str]:
    counts = Counter(map(str.strip, column))
    return Counter({text: count for text, count in counts.items() if not known.is_missing(text)})


def _identifier(sheet: Sheet, name: str, missing: Collection[str]) -> Format:
    """Returns the format of an id or class column: text, unless integers or booleans represent it losslessly."""
    for cell in dict.fromkeys(sheet.columns[name]):
        if re.fullmatch(r"\d[.,]\d+[eE]\+\d\d", cell.strip()):
            raise TableError(f"{sheet.locate(name, cell)}, which looks like a rounded id; export the column as text")
    as_text = Format("text", missing=missing)
    texts = [text for text in _present(sheet.columns[name], as_text) if text.lower() not in NULLS]
    if texts and all(map(_INTEGER.fullmatch, texts)):
        return Format("number", missing=missing)
    if texts and all(text.lower() in BOOLEANS for text in texts):
        return Format("boolean", missing=missing)
    return as_text


def infer(column: list[str], missing: Collection[str]) -> tuple[Format, str]:
    """Infers a column's format. Also returns the reason if a column that resembles another type is kept as text."""
    as_text = Format("text", missing=missing)
    counts = _present(column, Format("number", missing=missing))
    total = sum(counts.values())
    if not counts:
        return as_text, ""
    if all(text.lower() in BOOLEANS for text in counts):
        return Format("boolean", missing=missing), ""
    reason = ""
    sample = list(counts)[:: 1 + len(counts) // 200]
    for kind in ("date", "number"):
        read = Format(kind).readings
        if not any(map(read, sample)):
            continue
        odd = [text for text in counts if not (kind == "number" and is_plain_number(text) or read(text))]
        share = sum(counts[text] for text in odd) / total
        are_words = len(odd) <= MAX_PLACEHOLDERS and not re.search(r"\d", "".join(odd))
        if share > MAX_UNREADABLE_SHARE and not (are_words and len(counts) >= MANY_VALUES):
            if share < 0.5:
                reason = f"{share:.0%} of the cells are not {kind}s, such as {odd[0][:40]!r}"
        elif kind == "number" and (code := next(filter(_CODE.fullmatch, counts), None)):
            return as_text, f"{code!r} would lose digits if read as a number"
        else:
            return Format(kind, missing=frozenset([*missing, *odd])), ""
    return as_text, reason


class _Evidence:
    """The number or date notations and the units found in a column, each with the first cell that uses it."""

    def __init__(self, column: list[str], known: Format) -> None:
        self.styles: dict[str, str] = {}
        self.units: dict[str, str] = {}
        self.ambiguous = ""
        for cell in dict.fromkeys(column):
            text = cell.strip()
            if known.kind == "number" and (POINT in self.styles or "." not in text) and is_plain_number(text):
                continue
            if known.is_missing(text):
                continue
            readings, unit = number_readings(text) if known.kind == "number" else (known.readings(text), "")
            if unit and readings:
                self.units.setdefault(unit, cell)
            if len(readings) == 1:
                self.styles.setdefault(next(iter(readings)), cell)
            elif len(set(readings.values())) > 1:
                self.ambiguous = self.ambiguous or cell


def settle(sheet: Sheet, formats: dict[str, Format], is_request: bool = False) -> dict[str, Format]:
    """Fills in each format's notation and unit from the cells. For a request, pass the training data's formats."""
    evidence = {
        name: _Evidence(sheet.columns[name], known) for name, known in formats.items() if known.kind in STYLES.values()
    }
    in_file = {style for item in evidence.values() for style in item.styles if style != UNIX_TIME}
    settled = dict(formats)
    for name, shown in evidence.items():
        known = formats[name]
        if not is_request:
            known = replace(known, unit=next(iter(shown.units), ""))
        if not known.style or is_request and known.style in (POINT, COMMA, DAY_FIRST, MONTH_FIRST):
            styles = set(shown.styles)
            if shown.ambiguous and not styles:
                styles = {style for style in in_file if STYLES.get(style) == known.kind}
                if not styles and known.kind == "number" and _implies_point(sheet.separator, shown.ambiguous):
                    styles = {POINT}
                styles |= {known.style} - {""}
            if shown.ambiguous and len(styles) != 1:
                raise _ambiguity(sheet, name, Format(known.kind), shown, is_request)
            known = replace(known, style=styles.pop() if len(styles) == 1 else "")
        settled[name] = known
    return settled


def _implies_point(separator: str, cell: str) -> bool:
    """Whether the CSV separator implies a decimal point. Locales with a decimal comma do not separate by commas."""
    return separator == "," or separator != ";" and "," not in cell


def _ambiguity(sheet: Sheet, name: str, known: Format, shown: _Evidence, is_request: bool) -> TableError:
    readings = known.readings(shown.ambiguous.strip())
    message = f"{sheet.locate(name, shown.ambiguous)}, which can mean {' or '.join(map(str, readings.values()))}"
    if shown.styles:
        message += f", because the column mixes {' and '.join(map(repr, shown.styles.values()))}"
    if is_request or shown.styles:
        example = "2025-01-31" if known.kind == "date" else "1234 or 1.2340"
        return TableError(f"{message}; format every cell in the column like {example}")
    return TableError(f"{message}; set the column's type in column_types to {' or '.join(readings)}")


def convert(sheet: Sheet, name: str, known: Format, advice: str = "") -> list[Any]:
    """Parses all cells of a column."""
    values = dict.fromkeys(sheet.columns[name])
    for cell in values:
        try:
            values[cell] = known.parse(cell)
        except ValueError as error:
            raise TableError(f"{sheet.locate(name, cell)}, which must be {error}{advice}") from None
    return [values[cell] for cell in sheet.columns[name]]


def describe_missing(column: list[str], values: list[Any]) -> str:
    """Describes how many cells were read as missing, and their most common placeholder texts."""
    counts = Counter(cell.strip() for cell, value in zip(column, values) if value is None)
    listed = [f"{count} {repr(text[:40]) if text else 'blank'}" for text, count in counts.most_common(5)]
    return f"{sum(counts.values())} missing ({', '.join(listed)}{', ...' if len(counts) > 5 else ''})" if counts else ""
