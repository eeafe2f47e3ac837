"""Parses `--param NAME=VALUE` by the annotation of the parameter, or else by the type of its default.

An annotation is a rule. A default is only a hint, except for booleans: any text would count as true.
"""

from __future__ import annotations

import ast
import contextlib
import datetime
import inspect
import json
import pathlib
import re
import typing

from .._errors import PlatformError, notify
from .values import Decoder, Encoder, to_json

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

_BOOLEANS = {
    **dict.fromkeys(("true", "yes", "on", "y", "t", "1"), True),
    **dict.fromkeys(("false", "no", "off", "n", "f", "0"), False),
}
# For each type: the parser for non-JSON text, and a description of the valid values.
_READERS: dict[str, tuple[Callable[[str], Any], str]] = {
    "bool": (lambda text: _BOOLEANS[text.strip().lower()], "true or false, yes or no, on or off, 1 or 0"),
    "int": (int, "an integer"),
    "float": (float, "a number such as 0.5"),
    "date": (datetime.date.fromisoformat, "a date such as 2026-11-03"),
    "datetime": (lambda text: datetime.datetime.fromisoformat(text.replace("Z", "+00:00")), "a time in ISO 8601"),
    "list": (lambda text: list(_literal(text, list, tuple)), 'a list such as [1, 2] or ["a", "b"]'),
    "tuple": (lambda text: tuple(_literal(text, list, tuple)), 'a list such as [1, 2] or ["a", "b"]'),
    "dict": (lambda text: _literal(text, dict), 'an object such as {"a": 1}'),
    # `Path` would turn s3://lake into s3:/lake.
    "path": (lambda text: text if "://" in text else pathlib.Path(text), "a path"),
}


def _literal(text: str, *kinds: type) -> Any:
    value = ast.literal_eval(text)
    if not isinstance(value, kinds):
        raise ValueError(text)
    return value


def _types(parameter: inspect.Parameter) -> list[str]:
    """Returns the allowed type names in lower case. Parses annotations as text, to support postponed ones."""
    given = type(parameter.default) if parameter.annotation is parameter.empty else parameter.annotation
    text = given.__name__ if type(given) is type else re.sub(r"\w+\.", "", str(given))
    text = re.sub(r"^Union\[(.*)\]$", r"\1", re.sub(r"^Optional\[(.*)\]$", r"\1, None", text))
    names = re.findall(r"\w+", re.sub(r"\[.*\]", "", text).lower().replace("nonetype", "none").replace("posix", ""))
    return [*names, "str"] if isinstance(parameter.default, str) else names


def parse(text: str, parameter: inspect.Parameter) -> Any:
    """The value for a parameter. Raises PlatformError if the text does not fit its annotation or a boolean."""
    given = f"--param {parameter.name}={text}"
    is_declared = parameter.annotation is not parameter.empty or isinstance(parameter.default, (bool, str))
    try:
        value = _typed(text, parameter)
    except PlatformError:
        if is_declared:
            raise
        value = _untyped(text)
        notify(f"{given} does not fit the type of the default, {parameter.default!r}; passing {value!r}")
        return value

    if isinstance(value, str):
        if "://" in value and set(_types(parameter)) - {"none"} == {"path"}:
            notify(f"--param {parameter.name} is a URL, so it is passed as text instead of a Path")
    elif not is_declared and type(value) is not type(_untyped(text)):
        notify(
            f"{given} is passed as {value!r}, like its default; annotate the parameter to confirm the type, or quote "
            f"the value to pass text: '\"{text}\"'"
        )
    return value


def _json(text: str) -> Any:
    return json.loads({"True": "true", "False": "false", "None": "null"}.get(text, text))


def _untyped(text: str) -> Any:
    try:
        return Decoder(None).decode(_json(text))
    except ValueError:
        return text


def _typed(text: str, parameter: inspect.Parameter) -> Any:
    """Raises PlatformError if the text does not fit the parameter's type."""
    if typing.get_origin(parameter.annotation) is typing.Literal and not text.startswith(('"', "{")):
        choices = typing.get_args(parameter.annotation)
        for choice in choices:
            if text in (str(choice), json.dumps(choice, default=str)):
                return choice
        raise PlatformError(
            f"--param {parameter.name}={text} is not valid; expected one of {', '.join(map(str, choices))}"
        )
    types = _types(parameter)
    readers = [_READERS[name] for name in types if name in _READERS]
    try:
        value = _json(text)
    except ValueError:
        pass
    else:
        name = "none" if value is None else type(value).__name__
        is_number = name in ("int", "float") and ("int" in types or "float" in types)
        is_free = "str" not in types and (not readers or value is None or name == "list")
        if name in (*types, "str", "dict") or is_number or is_free:
            return Decoder(None).decode(value)
    if "str" in types:
        return text
    for read, _ in readers:
        with contextlib.suppress(ValueError, KeyError, SyntaxError, TypeError):
            return read(text)
    given = f"--param {parameter.name}={text}"
    if readers and set(types) <= {*_READERS, "none"}:
        allowed = ", or ".join(words for _, words in readers)
        raise PlatformError(f"{given} is not valid; expected {allowed}; to pass text, quote it: '\"{text}\"'")
    if _BOOLEANS.get(text.lower()) is False:
        notify(f"{given} is passed as text, which counts as true; write false, or declare `{parameter.name}: bool`")
    return text


def unparse(value: Any, parameter: inspect.Parameter) -> str:
    """Formats a value so that `parse` returns exactly that value."""
    expression = Encoder(None).encode(value)
    with contextlib.suppress(PlatformError):
        if type(_typed(to_json(expression), parameter)) is type(value):
            return to_json(expression)
    return to_json({"$part": [expression, None]})


class CommandLine:
    """The options passed by `platform pipelines run`."""

    def __init__(self) -> None:
        self.is_fresh = False
        self.parameters: dict[str, str] = {}
        self.was_called = False

    def arguments(self, pipeline: Any, args: tuple[Any, ...], kwargs: dict[str, Any]) -> inspect.BoundArguments:
        """Binds the arguments of a pipeline call. `--param` values override those that the script passes."""

        self.was_called = True
        signature = inspect.signature(pipeline.function)
        bound = signature.bind_partial(*args, **kwargs)
        for name, text in self.parameters.items():
            if name not in signature.parameters:
                allowed = ", ".join(signature.parameters) or "none"
                raise PlatformError(
                    f"pipeline {pipeline.name} has no parameter {name!r}; its parameters are: {allowed}"
                )
            bound.arguments[name] = parse(text, signature.parameters[name])
        bound.apply_defaults()
        for name in signature.parameters:
            if name not in bound.arguments:
                raise PlatformError(f"pipeline {pipeline.name} needs {name!r}; pass --param {name}=VALUE")
        return bound


command_line = CommandLine()
