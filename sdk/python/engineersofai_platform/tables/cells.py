"""Lists the numbers or dates that a cell can mean (its readings). `1,234` has two, depending on the locale."""

from __future__ import annotations

import math
import re
from datetime import datetime, timedelta, timezone
from typing import Optional, Union

POINT, COMMA = "decimal-point", "decimal-comma"
DAY_FIRST, MONTH_FIRST = "day-first", "month-first"
UNIX_TIME = "unix-time"

# Fast path: unambiguous numbers can use Python's own parser. Excludes 1.234, whose point may separate thousands.
is_plain_number = re.compile(r"-?[0-9]{1,30}(?:\.(?:[0-9]{4,30}|[0-9]{1,2}))?").fullmatch
_AFFIXES = re.compile(r"([-+]?)([$€£¥₹]?) ?([-+]?)([0-9.,](?:[0-9.,' ]*[0-9.])?)([eE][-+]?[0-9]+)? ?([$€£¥₹%]?)")
_TYPOGRAPHY = str.maketrans("\u2212\u00a0\u202f\u2009\u2019", "-   '")
# Map the full-width characters of East Asian keyboards to ASCII.
_TYPOGRAPHY.update({code + 0xFEE0: code for code in range(0x21, 0x7F)})
# Digits are grouped in threes (1,234,567), or in the Indian style (12,34,567).
_DIGITS = {
    style: re.compile(
        rf"(?P<whole>\d*|[1-9]\d{{0,2}}(?P<mark>[{group}' ])(?:(?:\d{{3}}(?P=mark))*|(?:\d\d,)+)\d{{3}})"
        rf"(?:[{decimal}](?P<fraction>\d*))?"
    )
    for style, group, decimal in ((POINT, ",", "."), (COMMA, ".", ","))
}
_TIME = re.compile(
    r"(?:T|,? +)(\d{1,2}):(\d\d)(?::(\d\d)(?:[.,](\d+))?)? ?([AP]M)? ?(?:Z|UTC|GMT|([-+])(\d\d):?(\d\d)?)?$", re.I
)
_MONTHS = "january february march april may june july august september october november december"
_MONTH_NUMBERS = {name[:size]: at for at, name in enumerate(_MONTHS.split(), 1) for size in (3, 4, None)}
MAX_CHARACTERS = 64


def number_readings(text: str) -> tuple[dict[str, Union[int, float]], str]:
    """Returns the value of `text` in each number notation that fits, and its currency or percent sign."""
    if text.startswith("(") and text.endswith(")"):  # a negative amount in accounting
        text = "-" + text[1:-1]
    found = _AFFIXES.fullmatch(text.translate(_TYPOGRAPHY)) if len(text) <= MAX_CHARACTERS else None
    if found is None or found[1] and found[3]:
        return {}, ""
    readings: dict[str, Union[int, float]] = {}
    for style, pattern in _DIGITS.items():
        parts = pattern.fullmatch(found[4])
        if parts is None or not (parts["whole"] or parts["fraction"]):
            continue
        whole = found[1] + found[3] + parts["whole"].replace(parts["mark"] or " ", "")
        is_whole = parts["fraction"] is None and not found[5]
        value = int(whole) if is_whole else float(f"{whole}.{parts['fraction'] or 0}{found[5] or ''}")
        if math.isfinite(value):
            readings[style] = value
    return readings, found[2] + found[6]


def date_readings(text: str) -> dict[str, str]:
    """Returns `text` as ISO 8601 for each date notation that fits. Times with a zone are converted to UTC."""
    if len(text) > MAX_CHARACTERS:
        return {}
    if compact := re.fullmatch(r"(\d{8})T?(\d\d)(\d\d)(\d\d)?Z?", text):
        text = "{} {}:{}:{}".format(*compact.groups("00"))
    clock, offset = (0, 0, 0, 0), timedelta()
    if time := _TIME.search(text):
        text = text[: time.start()]
        hour = int(time[1])
        if time[5] and hour <= 12:
            hour = hour % 12 + (12 if time[5].upper() == "PM" else 0)
        clock = (hour, int(time[2]), int(time[3] or 0), int((time[4] or "")[:6].ljust(6, "0")))
        offset = timedelta(hours=int(time[7] or 0), minutes=int(time[8] or 0)) * (-1 if time[6] == "-" else 1)
    readings = {}
    for style in (DAY_FIRST, MONTH_FIRST):
        day = _day(text, style)
        try:
            if day is not None:
                readings[style] = iso(datetime(*day, *clock) - offset)
        except (ValueError, OverflowError):
            continue
    return readings


def _day(text: str, style: str) -> Optional[tuple[int, int, int]]:
    found = re.fullmatch(r"(\d{4})[-/.](\d\d?)[-/.](\d\d?)", text) or re.fullmatch(r"(19\d\d|20\d\d)(\d\d)(\d\d)", text)
    if found:
        return int(found[1]), int(found[2]), int(found[3])
    # With a two-digit year, require a two-digit day and month too: 1.2.10 is more likely a version than a date.
    if found := re.fullmatch(r"(\d\d?)\. ?(\d\d?)\. ?(\d{4})", text) or re.fullmatch(r"(\d\d)\.(\d\d)\.(\d\d)", text):
        return _year(found[3]), int(found[2]), int(found[1])
    if found := re.fullmatch(r"(\d\d?)/(\d\d?)/(\d{4}|\d\d)", text) or re.fullmatch(r"(\d\d?)-(\d\d?)-(\d{4})", text):
        day, month = (found[1], found[2]) if style == DAY_FIRST else (found[2], found[1])
        return _year(found[3]), int(month), int(day)
    for start in (r"(?P<day>\d\d?)[- ](?P<month>[a-z]+)\.?", r"(?P<month>[a-z]+)\.? (?P<day>\d\d?)"):
        found = re.fullmatch(start + r",?[- ](?P<year>\d{4}|\d\d)", text.lower())
        if found and found["month"] in _MONTH_NUMBERS:
            return _year(found["year"]), _MONTH_NUMBERS[found["month"]], int(found["day"])
    return None


def _year(digits: str) -> int:
    """Parses a year. Two-digit years map to 1969 to 2068, as in POSIX."""
    year = int(digits)
    return year if len(digits) == 4 else year + (1900 if year >= 69 else 2000)


def unix_time(text: str) -> Optional[str]:
    """Parses a Unix time between 1973 and 2096, inferring the unit (s, ms, us or ns) from its magnitude."""
    if re.fullmatch(r"[0-9]{9,19}(\.[0-9]+)?", text):
        for per_second in (1, 1e3, 1e6, 1e9):
            if 1e8 <= float(text) / per_second < 4e9:
                return iso(datetime.fromtimestamp(float(text) / per_second, timezone.utc))
    return None


def iso(moment: datetime) -> str:
    """Formats a timestamp canonically: in UTC, and without the time of day if that is midnight."""
    if moment.tzinfo is not None:
        moment = moment.astimezone(timezone.utc).replace(tzinfo=None)
    return moment.isoformat().removesuffix("T00:00:00")
