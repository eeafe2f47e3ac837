"""Reads and validates the config.yaml of a project. Needs PyYAML.

Each value is converted by the type of its setting. YAML's own rules would make a boolean of a column named `no`, an
octal number of `010`, and text of `2e-5`.
"""

from __future__ import annotations

import difflib
import math
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, NamedTuple

from ._errors import PlatformError, reason
from ._models import check_name


class Setting(NamedTuple):
    """What a setting allows, and a function that converts its YAML node or raises `ValueError`."""

    allowed: str
    convert: Callable[[Any], Any]


def _require(condition: bool) -> None:
    if not condition:
        raise ValueError


def _text(node: Any) -> str:
    _require(node.id == "scalar" and bool(node.value.strip()))
    return str(node.value)


def _is_null(node: Any) -> bool:
    return bool(node.tag.endswith(":null"))


def _children(node: Any, kind: str) -> Any:
    _require(node.id == kind or _is_null(node))
    return [] if _is_null(node) else node.value


def _mapping(node: Any) -> dict[str, str]:
    pairs = [(_text(key), _text(value)) for key, value in _children(node, "mapping")]
    _require(len(dict(pairs)) == len(pairs))
    return dict(pairs)


def _boolean(node: Any) -> bool:
    word = _text(node).lower()
    _require(word in ("true", "yes", "on", "false", "no", "off"))
    return word in ("true", "yes", "on")


def integer(minimum: int, maximum: float = math.inf) -> Setting:
    """An integer between two inclusive bounds."""

    def convert(node: Any) -> int:
        value = int(_text(node))
        _require(minimum <= value <= maximum)
        return value

    return Setting(f"an integer from {minimum}" + (f" to {maximum}" if maximum < math.inf else ""), convert)


def number(above: float, below: float) -> Setting:
    """A number strictly between two bounds."""

    def convert(node: Any) -> float:
        value = float(_text(node))
        _require(above < value < below)
        return value

    return Setting(f"a number above {above} and below {below}", convert)


TEXT = Setting("a string", _text)
OPTIONAL_TEXT = Setting("a string or null", lambda node: None if _is_null(node) or not node.value else _text(node))
TEXT_LIST = Setting("a list such as [a, b]", lambda node: list(map(_text, _children(node, "sequence"))))
TEXT_MAPPING = Setting("a mapping such as {zip: text}, with each key once", _mapping)
BOOLEAN = Setting("true or false", _boolean)
MODEL_NAME = Setting("a model name: 1 to 63 characters from a-z 0-9 . _ -", lambda node: check_name(_text(node)))
SEED = integer(0, 2**32 - 1)


def read(path: Path, settings: Mapping[str, Setting]) -> dict[str, Any]:
    """Returns each setting's value. One `PlatformError` lists all unknown, repeated, missing and invalid settings."""
    import yaml  # type: ignore[import-not-found, import-untyped, unused-ignore]

    try:
        with path.open("rb") as file:
            root = yaml.compose(file, yaml.SafeLoader)
    except OSError as error:
        raise PlatformError(f"cannot read {path} ({reason(error)})") from error
    except yaml.YAMLError as error:
        raise PlatformError(f"{path.name} is not valid YAML: {' '.join(str(error).split())}") from None
    if root is None or root.id != "mapping":
        raise PlatformError(f"{path.name} has no settings; write `name: value` for each of {', '.join(settings)}")
    values: dict[str, Any] = {}
    problems = []
    for key, node in root.value:
        name, location = str(key.value), f"line {key.start_mark.line + 1} of {path.name}"
        if name not in settings:
            similar = difflib.get_close_matches(name.lower(), settings, 1)
            hint = f"did you mean {similar[0]}?" if similar else f"the script declares {', '.join(settings)}"
            problems.append(f"{location}: unknown setting {name}; {hint}")
        elif name in values:
            problems.append(f"{location}: {name} is set twice; remove one")
        else:
            try:
                values[name] = settings[name].convert(node)
            except (ValueError, PlatformError):
                values[name] = None
                given = repr(node.value) if node.id == "scalar" else f"a {node.id}"
                problems.append(f"{location}: {name} is {given}; it must be {settings[name].allowed}")
    for name, setting in settings.items():
        if name not in values:
            problems.append(f"{path.name} is missing the setting {name}; set it to {setting.allowed}")
    if problems:
        raise PlatformError("\n".join(problems))
    return values
