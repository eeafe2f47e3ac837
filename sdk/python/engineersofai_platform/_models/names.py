"""Validates model names."""

import re

from .._errors import PlatformError


def check_name(name: object) -> str:
    """Returns `name` if it is a valid model name, and raises otherwise."""
    if isinstance(name, str) and re.fullmatch(r"[a-z0-9][a-z0-9._-]{0,62}", name):
        return name
    text = name if isinstance(name, str) else ""
    meant = re.sub(r"[^a-z0-9._-]+", "-", text.lower()).strip("-._")[:63]
    raise PlatformError(
        f"{name!r} is not a model name; expected 1 to 63 characters from a-z 0-9 . _ -, starting with a letter or "
        "digit" + (f"; try {meant!r}" if meant else "")
    )
