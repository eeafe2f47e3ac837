"""The record of what a step depended on, which is stored with its result and checked before the result is reused."""

from __future__ import annotations

import os
import re
import sys

from ..._errors import PlatformError
from .. import definitions, script
from . import sources, states
from .states import CONTENT, LISTING, MISSING, OUTPUT, SCRATCH, STATUS, TREE, is_within, state_of

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator
    from typing import Any, Optional

    from .tracing import Trace

SUBPROCESS, NATIVE = "a subprocess", "native code"
# Compiled packages that open files only through Python.
_TRANSPARENT = ("numpy", "yaml", "_yaml", "markupsafe", "charset_normalizer", "pydantic_core", "psutil")
# Modules that start processes without raising a Python audit event, so tracing cannot see those processes.
_SPAWNERS = (".popen_spawn_posix", ".popen_forkserver", ".popen_loky_posix")
_MAX_SCANNED_BYTES, _MAX_SCANNED_FILES, _MAX_SCANNED_OBJECTS = 1 << 20, 1000, 200_000
# Matches an absolute path inside a string. The path ends at the next space or, if it has spaces, at the next quote.
_START = r"(?:(?<![\w./~*])|(?<=://))(~?/[\w.]"
_PATHS = (_START + r"[^\s\"',;:|<>()\\]*)", _START + r"[^\n\"']*)")


def record(trace: Trace, arguments: set[str]) -> dict[str, Any]:
    """Ends a trace and returns its record. `arguments` are the strings in the step's arguments."""
    trace.stop()
    opaque = _opaque(trace)
    modules, literals = _modules(trace)
    unchecked = ["network reads"] if trace.has_network else []
    files = dict(_files(trace))
    if opaque:
        variables = [value for name, value in os.environ.items() if name in literals]
        for path in _named_paths(trace, [*arguments, *literals, *variables, *trace.commands, *sys.argv[1:]]):
            try:
                files.setdefault((TREE, path), state_of(TREE, path, {}))
            except PlatformError:
                unchecked.append(path)
    return {
        "modules": modules,
        "files": sorted([kind, path, state] for (kind, path), state in files.items()),
        "opaque": opaque,
        "project": _visible(trace.project, opaque),
        "unchecked": unchecked,
        "download": trace.download,
        "error": trace.error,
    }


def change(recorded: dict[str, Any], current: Callable[[str, str], Optional[str]]) -> Optional[str]:
    """Describes the first changed dependency. `current` returns a dependency's state, or None to skip it."""
    project = states.manifest()
    for path, then in recorded["modules"].items():
        if project.get(path) != then["sha256"] and _source_hash(path, then) != then["hash"]:
            return f"{path} changed"
    for kind, path, then in recorded["files"]:
        now = current(kind, path)
        if now is not None and now != then and (kind, now) != (SCRATCH, MISSING):
            if kind == LISTING and now != MISSING:
                return f"the list of files in {'the project' if path == '.' else path} changed"
            return _describe(path, then, now)
    opaque, before = recorded["opaque"], recorded["project"]
    visible = _visible(project, opaque)
    for path, _ in sorted(visible.items() ^ before.items()):
        what = _describe(path, before.get(path, MISSING), visible.get(path, MISSING))
        return f"{what}, and {opaque} may read it" if opaque else what
    return None


def _describe(path: str, then: str, now: str) -> str:
    return f"{path} {'is new' if then == MISSING else 'is missing' if now == MISSING else 'changed'}"


def _visible(project: dict[str, str], opaque: Optional[str]) -> dict[str, str]:
    """Returns the paths that are dependencies even without a traced read.

    Symlinks always are, because the trace records only their targets.
    """
    return {
        path: state
        for path, state in project.items()
        if opaque == SUBPROCESS or opaque == NATIVE and not path.endswith(".py") or state.startswith(states.LINK)
    }


def _source_hash(path: str, then: dict[str, Any]) -> Optional[str]:
    try:
        return sources.hash_of(sources.statements(os.path.join(script.ROOT, path), then["decorators"], then["used"]))
    except (OSError, SyntaxError, ValueError):
        return None


def _opaque(trace: Trace) -> Optional[str]:
    """Returns SUBPROCESS or NATIVE if a subprocess or native code may have read files without being traced."""
    if trace.commands or any(name.endswith(_SPAWNERS) for name in list(sys.modules)):
        return SUBPROCESS
    for name, namespace in script.namespaces():
        file = str(namespace.get("__file__"))
        is_compiled = file.endswith(".so") and "/lib-dynload/" not in file or name in ("_dbm", "_gdbm")
        if is_compiled and name.partition(".")[0] not in _TRANSPARENT:
            return NATIVE
    return NATIVE if trace.has_native_code else None


def _modules(trace: Trace) -> tuple[dict[str, Any], set[str]]:
    """Returns a dependency record for each project module that was executed, and those modules' string literals."""
    loaded = {str(namespace.get("__file__")): namespace for _, namespace in script.namespaces()}
    own = {trace.locate(file): item for file, item in loaded.items() if file.startswith(script.ROOT + os.sep)}
    found, literals = {}, set()
    for path in sorted(
        trace.modules | {item for item in own if item and item in trace.project and item.endswith(".py")}
    ):
        namespace = own.get(path, {})
        if namespace.get("__name__") == "__main__" and "__builtins__" not in namespace:
            # Skip the main script: it was not run, because the step is defined in another module.
            continue
        # Assume that any name may have been used, except in the main script, where attribute lookups are traced.
        used = {sources.ANY_NAME, *definitions.called}
        if namespace.get("__name__") == "__main__":
            used = definitions.called | trace.names
        spelled = sources.decorators(namespace)
        found[path] = {"sha256": trace.project[path], "decorators": spelled, "used": sorted(used), "hash": ""}
        try:
            retained = sources.statements(os.path.join(script.ROOT, path), spelled, used)
        except (OSError, SyntaxError, ValueError):
            continue
        found[path]["hash"] = sources.hash_of(retained)
        literals |= sources.strings(retained)
    trace.modules = set(found)
    return found, literals


def _temporary_folder() -> str:
    return os.path.abspath(os.environ.get("TMPDIR") or "/tmp")


def _is_run_folder(path: str) -> bool:
    """Whether `path` is or contains a per-run folder: the project, the temporary folder or the home."""
    return any(is_within(own, path) for own in (script.ROOT, _temporary_folder(), os.path.expanduser("~")))


def _files(trace: Trace) -> Iterator[tuple[tuple[str, str], str]]:
    for (kind, path), state in list(trace.files.items()):
        if is_within(path, states.INPUTS) or kind != LISTING and _is_run_folder(path):
            continue
        if path in trace.written and (kind == STATUS or not state):
            # Track files that the step wrote as dependencies too: its cached result may refer to them.
            kind = SCRATCH if is_within(path, _temporary_folder()) else OUTPUT
            yield (kind, path), state_of(kind, path, {})
        elif kind != STATUS or not (path in trace.modules or path in trace.appended or (CONTENT, path) in trace.files):
            yield (kind, path), state


def _named_paths(trace: Trace, texts: Iterable[str]) -> set[str]:
    """Existing paths outside the project that native code or a subprocess may have been given."""
    import glob

    candidates: set[str] = set()
    for text in [*texts, *_small_files(trace)]:
        candidates.update(found.rstrip() for pattern in _PATHS for found in re.findall(pattern, text))
    paths = set()
    for candidate in candidates:
        for match in glob.glob(re.sub(r"\{[^}]*\}?|%\w+", "*", os.path.expanduser(candidate))):
            # Depend on the pattern's folder, because files that are added later may match too.
            fixed = re.split(r"/[^/]*[*?\[{%]", os.path.expanduser(candidate))[0]
            paths.add(trace.locate(match if _is_run_folder(fixed or "/") else fixed))
    changed = trace.written | trace.appended
    return {item for item in paths if item and os.path.isabs(item) and not _is_run_folder(item) and item not in changed}


def _small_files(trace: Trace) -> Iterator[str]:
    """The text in the small files that the step has read, such as settings and lists of files."""
    for path in [path for kind, path in list(trace.files) if kind == CONTENT][:_MAX_SCANNED_FILES]:
        file = os.path.join(script.ROOT, path)
        if os.path.isfile(file) and os.access(file, os.R_OK) and os.path.getsize(file) <= _MAX_SCANNED_BYTES:
            with open(file, "rb") as opened:
                content = opened.read()
            if b"\0" not in content:
                yield content.decode(errors="replace")


def strings_in(arguments: Any) -> set[str]:
    """Returns every string or path in a step's arguments that contains a slash, including those inside objects."""
    import gc

    found, seen, waiting = set(), set(), [arguments]
    for value in waiting:
        kind = type(value)
        if issubclass(kind, str) or str(kind.__module__).startswith("pathlib") and hasattr(kind, "__fspath__"):
            found.add(str(value))
        elif id(value) not in seen and not issubclass(kind, (type, type(sys), type(strings_in))):
            seen.add(id(value))
            if len(waiting) < _MAX_SCANNED_OBJECTS:
                waiting += gc.get_referents(value)[:_MAX_SCANNED_OBJECTS]
    return {text for text in found if "/" in text}
