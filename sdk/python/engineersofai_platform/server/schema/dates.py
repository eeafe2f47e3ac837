"""Strict parsing of dates and times in requests.

Common parsers guess: 01/02 is in January or February depending on the other rows, and a number means nanoseconds. The
model would then silently predict for the wrong date.
"""

from __future__ import annotations

import datetime
import re

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Optional

ALLOWED = "a date such as 2009-05-01 or 2009-05-01T13:30:00Z"
ALLOWED_TIME = "a date such as 2009-05-01T13:30:00+02:00"
ALLOWED_DURATION = "a duration such as 1 days 02:30:00"

_ISO = re.compile(
    r"(\d{4})[-/](\d{1,2})[-/](\d{1,2})"
    r"(?:[T ](\d{1,2}):(\d{2})(?::(\d{2})(?:[.,](\d{1,9})\d*)?)?\s*(Z|z|UTC|[+-]\d{2}(?::?\d{2})?)?)?"
)
_DURATION = re.compile(r"(?:(-?\d+) days?)?(?:(?:^| )([+-]?)(\d{1,2}):(\d{2}):(\d{2}(?:\.\d{1,9})?))?")
# ISO 8601 durations, as pandas writes them to JSON. Months and years are excluded because their length varies.
_ISO_DURATION = re.compile(r"-?P(?=[\dT-])(?:-?\d+D)?(?:T(?=\d)(?:\d+H)?(?:\d+M)?(?:\d+(?:\.\d{1,9})?S)?)?")
# pandas writes timestamps as milliseconds since 1970. Smaller numbers could be seconds, and larger ones microseconds.
# This range covers 1973 to 2286, and negative values cover dates before 1966.
MIN_MILLISECONDS, MAX_MILLISECONDS = 10**11, 10**13


def iso(value: Any, has_zone: bool) -> Optional[str]:
    """Normalizes a timestamp to ISO 8601. Returns None if it is invalid or ambiguous.

    A naive value is in the column's time zone. A naive column accepts UTC but no other offset, because it is unknown
    whether the model expects local time or UTC.
    """
    if isinstance(value, (int, float)) and not isinstance(value, bool):
        if not MIN_MILLISECONDS <= abs(value) < MAX_MILLISECONDS:
            return None
        moment = datetime.datetime(1970, 1, 1) + datetime.timedelta(milliseconds=value)
        return moment.isoformat() + ("+00:00" if has_zone else "")
    found = _ISO.fullmatch(value.strip()) if isinstance(value, str) else None
    if found is None:
        return None
    year, month, day, hour, minute, second = (int(part or 0) for part in found.groups()[:6])
    try:
        text = datetime.datetime(year, month, day, hour, minute, second).isoformat()
    except ValueError:
        return None
    text += f".{found[7]}" if found[7] else ""
    zone = found[8]
    if zone is None:
        return text
    if zone in ("Z", "z", "UTC"):
        zone = "+00:00"
    digits = zone[1:].replace(":", "").ljust(4, "0")
    if int(digits[:2]) > 23 or int(digits[2:]) > 59:
        return None
    if has_zone:
        return f"{text}{zone[0]}{digits[:2]}:{digits[2:]}"
    return text if digits == "0000" else None


def duration(value: Any) -> Optional[str]:
    """Returns the text if it is a duration that pandas can parse, else None. Numbers lack a unit, and are invalid."""
    text = value.strip() if isinstance(value, str) else ""
    return text if text and (_DURATION.fullmatch(text) or _ISO_DURATION.fullmatch(text)) else None
