"""Builds the API request for a step call, with its inputs and its cache key."""

from __future__ import annotations

import inspect
import os
import sys
import tempfile
from contextlib import nullcontext

from .._errors import PlatformError, notify
from . import script, variables
from .caching import code, fingerprints
from .caching.states import INPUTS
from .step import GLOBALS
from .values import Encoder, to_json

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Optional

    from .connection import Connection
    from .definitions import Step

# Longer arguments are passed as a file, because a run's command is stored in the replicated state.
MAX_INLINE_CALL_BYTES = 2048
# Server limits on a step's data sources and on the length of a run name.
MAX_SOURCES, MAX_NAME_BYTES = 100, 128
# Resources that are part of the cache key, because they may change the result. The server adds the image to the key.
_IN_KEY = ("gpus", "gpu_share_milli")


class Request:
    """A step request, and the paths and URLs in its arguments: fingerprinted, unreadable or in `by_name`."""

    def __init__(self, body: dict[str, Any], data: dict[str, Optional[str]], by_name: set[str]) -> None:
        self.body = body
        self.checked = {address for address, found in data.items() if found}
        self.unreadable = sorted(data.keys() - self.checked)
        self.by_name = by_name


class _Argument(Encoder):
    """One argument, encoded and uploaded, with the data that it names."""

    def __init__(self, value: Any, is_read: bool, connection: Connection) -> None:
        self.value = value
        self.data: dict[str, Optional[str]] = {}
        self.names: set[str] = set()
        self._is_read = is_read
        with tempfile.TemporaryDirectory(dir=connection.folder) if _may_be_stored(value) else nullcontext() as folder:
            super().__init__(folder)
            self.expression = self.encode(value)
            for sha256 in self.written:
                connection.upload(str(folder), sha256)

    def text(self, value: str) -> Any:
        if not self._is_read:
            self.names.add(value)
        elif fingerprints.names_data(value):
            self._fingerprint(value)
        return super().text(value)

    def _fingerprint(self, address: str) -> None:
        name = os.path.relpath(address, script.ROOT) if address.startswith(script.ROOT + os.sep) else address
        try:
            self.data[name] = fingerprints.fingerprint(address)
        except PlatformError as error:
            self.data[name] = None
            notify(f"{error}; steps using this data are not cached unless the argument is in by_name", once=name)


def _may_be_stored(value: Any) -> bool:
    return type(value) not in (type(None), bool, int, float, str)


class Requests:
    """Builds the requests for one `map`. Shared arguments are encoded and fingerprinted once."""

    def __init__(self, step: Step, step_code: code.Code, packages: str, connection: Connection) -> None:
        self._step = step
        self._code = step_code
        self._packages = packages
        self._connection = connection
        self._signature = inspect.signature(step.function)
        self._last: dict[str, _Argument] = {}
        unknown = sorted(step.by_name - self._signature.parameters.keys())
        if unknown:
            allowed = ", ".join(self._signature.parameters)
            raise PlatformError(f"step {step.name}: unknown {unknown[0]!r} in by_name; its parameters are {allowed}")
        self._globals: list[_Argument] = []
        for variable in sorted(variables.changed(step), key=lambda item: item[0]):
            try:
                self._globals.append(_Argument(variable, False, connection))
            except PlatformError as error:
                notify(
                    f"steps will not see the new value of global variable {variable[0][2]}: {error}", once=variable[0]
                )

    def make(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Request:
        step = self._step
        try:
            bound = self._signature.bind(*args, **kwargs)
        except TypeError as error:
            raise TypeError(f"{step.name}(): {error}") from None
        name = _run_name(step.name, bound.arguments)
        bound.apply_defaults()
        arguments = {name: self._argument(name, value) for name, value in bound.arguments.items()}
        expressions = {self._marked(name): item.expression for name, item in arguments.items()}
        if self._globals:
            expressions[GLOBALS] = [item.expression for item in self._globals]
        inputs = [*arguments.values(), *self._globals]
        call = to_json(expressions)
        files = {sha256: size for item in inputs for sha256, size in item.files.items()}
        data = {address: found for item in arguments.values() for address, found in item.data.items()}
        devices = [step.resources.get(name) for name in _IN_KEY]
        key = fingerprints.digest(self._code.hash, self._packages, devices, call, to_json(sorted(data.items())))
        # Pass globals in a file: they may hold credentials, which must not appear in a run's command.
        if len(call) > MAX_INLINE_CALL_BYTES or self._globals:
            sha256, size = self._connection.upload_document({"value": expressions})
            call, files[sha256] = to_json({"$file": sha256}), size
        sources = [*data.items(), *self._code.files.items()][:MAX_SOURCES]
        request = {
            "function": step.name,
            "name": name,
            "key": key,
            "code": self._code.hash,
            "command": _command(step, call),
            "files": [
                {"path": f"{INPUTS}/{item}", "sha256": item, "size_bytes": files[item]} for item in sorted(files)
            ],
            "needs": list(dict.fromkeys(run for item in inputs for run in item.needs)),
            "data": [{"address": fingerprints.shown(address), "fingerprint": found} for address, found in sources],
        }
        return Request(request, data, {text for item in arguments.values() for text in item.names})

    def _argument(self, name: str, value: Any) -> _Argument:
        if name not in self._last or self._last[name].value is not value:
            self._last[name] = _Argument(value, name not in self._step.by_name, self._connection)
        return self._last[name]

    def _marked(self, name: str) -> str:
        """Prefixes a parameter name with its kind for `step.py`: `*rest`, `**more`, `=by_keyword`, or no prefix."""
        parameter = self._signature.parameters[name]
        marks: dict[object, str] = {
            parameter.VAR_POSITIONAL: "*",
            parameter.VAR_KEYWORD: "**",
            parameter.KEYWORD_ONLY: "=",
        }
        return marks.get(parameter.kind, "") + name


def _command(step: Step, call: str) -> list[str]:
    path = os.path.relpath(os.path.join(script.ROOT, getattr(sys.modules["__main__"], "__file__", "-")), script.ROOT)
    target = f"{step.function.__module__}:{step.function.__qualname__}"
    return ["python", "-m", f"{__package__}.step", path, target, call, *sys.argv[1:]]


def _run_name(function: str, arguments: dict[str, Any]) -> str:
    """Builds a run name from the function and its short arguments, such as `train(lr=0.1)`."""
    shown = []
    for name, value in arguments.items():
        text = fingerprints.shown(value) if isinstance(value, str) else None
        if isinstance(value, (bool, int, float)) or hasattr(value, "isoformat"):
            text = str(value)
        if text is not None and len(text) <= 32 and text.isprintable():
            shown.append(f"{name}={text}")
    name = f"{function}({', '.join(shown)})" if shown else function
    return name if len(name.encode()) <= MAX_NAME_BYTES else function
