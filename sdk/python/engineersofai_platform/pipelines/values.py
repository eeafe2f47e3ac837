"""Encodes the values passed between steps as JSON expressions. Other objects become references to stored files.

    {"lr": 0.1, "data": {"$stored": "9f86…", "size": 812, "format": "pandas"}}

Equal values give equal JSON, so the JSON's hash shows whether a step has already run with these values.
"""

from __future__ import annotations

import json
import os
import sys

from .._errors import PlatformError
from .._tracking.journal import store_file
from . import script

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from typing import Any, Optional

# A container that would need more files than this is stored as a single pickle.
MAX_FILES = 64
_SCALARS = (type(None), bool, int, float, str)
_SEQUENCES: dict[type, str] = {list: "", tuple: "$tuple", set: "$set", frozenset: "$frozenset"}


def to_json(expression: Any) -> str:
    """Encodes compact JSON."""
    return json.dumps(expression, separators=(",", ":"))


class Reference:
    """A value that is encoded already, such as the result of a step."""

    __slots__ = ()

    def encoded(self, encoder: Encoder) -> Any:
        """Returns the value's expression, and adds its files to `encoder`."""
        raise NotImplementedError


class Encoder:
    """Encodes values as JSON expressions. Other objects are written to `folder`, named by their SHA-256."""

    def __init__(self, folder: Optional[str]) -> None:
        self.folder = folder
        # Size of each file that the expressions refer to, by SHA-256.
        self.files: dict[str, int] = {}
        # Extension of each file that this encoder has written.
        self.written: dict[str, str] = {}
        # Runs whose results the expressions refer to.
        self.needs: list[str] = []

    def encode(self, value: Any) -> Any:
        try:
            is_one_file = _is_container(value) and _count_files(value) > MAX_FILES
        except RecursionError:
            # The value has a reference cycle, so store it whole in one file.
            is_one_file = True
        return self.store(value) if is_one_file else self._encode(value)

    def _encode(self, value: Any) -> Any:
        kind = type(value)
        if kind is str:
            return self.text(value)
        if isinstance(value, str) and self.folder is None and kind.__module__.startswith(__name__.partition(".")[0]):
            # A sweep is also its id, and a pipeline's parameter cannot be a pickle.
            return self.text(str(value))
        if kind in _SCALARS:
            return value
        if kind in _SEQUENCES:
            items = [self._encode(item) for item in value]
            if kind in (set, frozenset):
                items.sort(key=to_json)
            return {_SEQUENCES[kind]: items} if _SEQUENCES[kind] else items
        if kind is dict:
            if all(type(key) is str and not key.startswith("$") for key in value):
                return {key: self._encode(item) for key, item in value.items()}
            return {"$dict": [[self._encode(key), self._encode(item)] for key, item in value.items()]}
        if isinstance(value, Reference):
            return value.encoded(self)
        if _is_path(value):
            return self.path(value)
        if _is_date(value):
            return {f"${kind.__name__}": value.isoformat()}
        return self.store(value)

    def text(self, value: str) -> Any:
        """Encodes a string. Paths in the project become relative, because each run has its own project folder."""
        is_within = value == script.ROOT or value.startswith(script.ROOT + os.sep)
        return {"$project": value[len(script.ROOT) :]} if is_within else value

    def path(self, value: os.PathLike[str]) -> Any:
        return {"$path": self.text(os.fspath(value))}

    def store(self, value: Any) -> Any:
        """Writes a value to a file, in the best format for its type."""
        from . import formats

        return self.store_with(lambda folder: formats.write(value, folder), type(value).__name__)

    def store_with(self, write: Callable[[str], tuple[str, dict[str, str]]], what: str) -> Any:
        """Calls `write` with an empty folder, and stores the file that it returns, which may be elsewhere."""
        import shutil

        if self.folder is None:
            raise PlatformError(
                f"a {what} is not supported here; expected numbers, strings, dates, paths, lists or dicts"
            )
        staging = os.path.join(self.folder, ".value-" + os.urandom(8).hex())
        os.makedirs(staging, mode=0o700)
        try:
            path, metadata = write(staging)
            sha256, size = store_file(self.folder, path, move=path.startswith(staging))
        finally:
            shutil.rmtree(staging, ignore_errors=True)
        self.files[sha256] = size
        self.written[sha256] = os.path.splitext(path)[1]
        return {"$stored": sha256, "size": size, **metadata}

    def in_file(self, document: dict[str, Any]) -> tuple[str, int]:
        """Stores a document whose `value` is an expression. Returns its SHA-256 and size."""
        import hashlib

        assert self.folder is not None
        content = to_json(document).encode()
        sha256 = hashlib.sha256(content).hexdigest()
        os.makedirs(self.folder, mode=0o700, exist_ok=True)
        # Write to a temporary file first: another thread may be reading a document with the same hash.
        partial = os.path.join(self.folder, ".value-" + os.urandom(8).hex())
        with open(partial, "wb") as file:
            file.write(content)
        os.replace(partial, os.path.join(self.folder, sha256))
        self.files[sha256] = len(content)
        self.written[sha256] = ".json"
        return sha256, len(content)


def _is_container(value: Any) -> bool:
    return type(value) in _SEQUENCES or type(value) is dict


def _is_path(value: Any) -> bool:
    return isinstance(value, getattr(sys.modules.get("pathlib"), "Path", ()))


def _is_date(value: Any) -> bool:
    dates = sys.modules.get("datetime")
    return dates is not None and (type(value) is dates.date or type(value) is dates.datetime and value.tzinfo is None)


def _count_files(value: Any) -> float:
    """Counts the files needed for a value. Returns -inf if it contains a `Result`, which cannot be pickled."""
    if isinstance(value, Reference):
        return float("-inf")
    if _is_container(value):
        items = [*value, *value.values()] if type(value) is dict else value
        return sum(_count_files(item) for item in items if type(item) not in _SCALARS)
    return not (_is_path(value) or _is_date(value))


def stored_in(expression: Any) -> Iterator[tuple[str, int]]:
    """SHA-256 and size of each stored file in an expression."""
    if isinstance(expression, dict) and "$stored" in expression:
        yield expression["$stored"], expression["size"]
    elif isinstance(expression, (dict, list)):
        for item in expression.values() if isinstance(expression, dict) else expression:
            yield from stored_in(item)


class Decoder:
    """Decodes JSON expressions. `fetch` returns the local path of a stored file."""

    def __init__(self, fetch: Optional[Callable[[str], str]], runs_code: bool = True) -> None:
        self._fetch = fetch
        self._runs_code = runs_code

    def fetch(self, sha256: str) -> str:
        """The path of a stored file."""
        if self._fetch is None:
            raise PlatformError("a parameter cannot refer to a stored file")
        return self._fetch(sha256)

    def document(self, sha256: str) -> dict[str, Any]:
        """Reads a document that `Encoder.in_file` stored."""
        with open(self.fetch(sha256), "rb") as file:
            document: dict[str, Any] = json.load(file)
        return document

    def decode(self, expression: Any) -> Any:
        if type(expression) is list:
            return [item if type(item) in _SCALARS else self.decode(item) for item in expression]
        if type(expression) is not dict:
            return expression
        mark, content = next(iter(expression.items()), ("", None))
        if mark in _MARKS:
            return _MARKS[mark](self.decode(content))
        if mark == "$file":
            return self.decode(self.document(expression[mark])["value"])
        if mark == "$stored":
            return self._load(expression)
        return {key: self.decode(item) for key, item in expression.items()}

    def _load(self, metadata: dict[str, Any]) -> Any:
        from . import formats

        if metadata["format"] in ("file", "folder"):
            lay_out = formats.named if metadata["format"] == "file" else formats.unpacked
            location = lay_out(self.fetch(metadata["$stored"]), metadata["name"])
            return location if metadata["as"] == "str" else _path(location)
        if formats.FORMATS[metadata["format"]].runs_code and not self._runs_code:
            raise PlatformError(
                f"this result is stored as {metadata['format']}, which runs code when it is loaded, and a colleague's "
                "run may have created it; if you trust that run, call result.load(trusted=True)"
            )
        return formats.read(self.fetch(metadata["$stored"]), metadata)


def _path(text: str) -> Any:
    import pathlib

    return pathlib.Path(text)


def _date(kind: str) -> Callable[[str], Any]:
    def read(text: str) -> Any:
        import datetime

        return getattr(datetime, kind).fromisoformat(text)

    return read


_MARKS: dict[str, Callable[[Any], Any]] = {
    "$tuple": tuple,
    "$set": set,
    "$frozenset": frozenset,
    "$dict": dict,
    "$path": _path,
    "$project": lambda rest: script.ROOT + rest,
    "$date": _date("date"),
    "$datetime": _date("datetime"),
    # A member of a result, paired with the id of the run that produced it.
    "$part": lambda pair: pair[0],
}
