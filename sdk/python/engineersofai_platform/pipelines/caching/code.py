"""The parts of a step's cache key that are known before it runs: the code that it visibly uses, and its packages.

The key only selects candidates; `dependencies` decides whether one is reused. Stored results are found by these hashes,
so a change to how they are computed empties the cache.
"""

from __future__ import annotations

import ast
import dataclasses
import os
import re
import sys
import types
from urllib.parse import unquote

from ..._errors import PlatformError
from ..._models import bundling
from .. import script
from ..definitions import PipelineDefinition, Step
from ..values import Encoder, to_json
from . import states
from .fingerprints import digest, fingerprint, names_data

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator
    from typing import Any, Optional


class Code:
    """The hash of a step's code, and the fingerprints of the project files that the code refers to."""

    def __init__(self, step: Step) -> None:
        module = sys.modules[step.function.__module__]
        path = getattr(module, "__file__", None)
        if path is None or "<" in step.function.__qualname__:
            raise PlatformError(f"step {step.name} cannot be imported; define it at the top level of a .py file")
        self.files: dict[str, str] = {}
        self._parts: list[str] = [step.function.__qualname__]
        self._seen: set[str] = set()
        names: set[str] = set()
        self._add(_statements(module, script.parsed(path), step.function.__qualname__.split(".")[0], names), path)
        for name in sorted(names):
            self._add_value(vars(module).get(name))
        self.hash = digest(*self._parts, *sorted(self.files.items()))

    def _add(self, statements: Iterable[ast.stmt], path: str) -> None:
        for statement in statements:
            self._parts.append(ast.dump(statement))
            for node in ast.walk(statement):
                if isinstance(node, ast.Constant) and isinstance(node.value, str):
                    self._add_file(node.value, os.path.dirname(path))
                for imported in _project_files(node, path):
                    if imported not in self._seen:
                        self._seen.add(imported)
                        self._add(script.parsed(imported).body, imported)

    def _add_value(self, value: Any) -> None:
        """Adds a global's value to the hash. The script may have computed it, for example from its arguments."""
        is_record = dataclasses.is_dataclass(value) or type(value).__name__ in ("Namespace", "SimpleNamespace")
        if is_record and not isinstance(value, type):
            value = getattr(value, "__dict__", None)
        try:
            self._parts.append(to_json(Encoder(None).encode(value)))
        except PlatformError:
            # Skip functions, classes and modules, because their source is hashed separately.
            pass

    def _add_file(self, text: str, parent: str) -> None:
        if os.path.isabs(text) or "://" in text or not text.strip("./"):
            return
        for folder in {script.ROOT, parent}:
            path = os.path.normpath(os.path.join(folder, text))
            if path.startswith(script.ROOT + os.sep) and path not in self._seen and names_data(path):
                self.files[os.path.relpath(path, script.ROOT)] = fingerprint(path)


def _statements(module: types.ModuleType, tree: ast.Module, name: str, names: set[str]) -> list[ast.stmt]:
    """Returns the statements that a function depends on, in source order. Adds their names to `names`."""
    pipelines = {name for name, value in vars(module).items() if isinstance(value, PipelineDefinition)}
    steps = {name for name, value in vars(module).items() if isinstance(value, Step)}
    body: list[ast.stmt] = []
    # Include statements that define no name, because they have side effects such as seeding. Do so only up to the
    # first pipeline call, where a step's process stops running the script.
    effects: list[ast.stmt] = []
    is_reached = True
    for statement in tree.body:
        if isinstance(statement, ast.FunctionDef):
            if statement.name in steps:
                # Ignore the decorator: options such as retries or the pool do not change the result.
                del statement.decorator_list[:1]
        elif script.is_main_guard(statement) or _is_docstring(statement):
            continue
        elif pipelines.intersection(bundling.used(statement)):
            is_reached = False
            continue
        elif is_reached and set(bundling.bound(statement)) <= {"*"}:
            effects.append(statement)
        body.append(statement)
    tree.body = body
    wanted = [name, *(item for statement in effects for item in bundling.used(statement))]
    needed = {id(statement) for item in wanted for statement in bundling.needed(tree, item, names)}
    needed.update(map(id, effects))
    return [statement for statement in body if id(statement) in needed]


def _is_docstring(statement: ast.stmt) -> bool:
    return isinstance(statement, ast.Expr) and isinstance(statement.value, ast.Constant)


def _project_files(node: ast.AST, importer: str) -> Iterator[str]:
    """Yields the project files that an import would run, without importing them: they may need the step's packages."""
    if isinstance(node, ast.Import):
        names, level = [alias.name for alias in node.names], 0
    elif isinstance(node, ast.ImportFrom):
        names, level = [f"{node.module or ''}.{alias.name}" for alias in node.names], node.level
    else:
        return
    folders = [os.path.abspath(folder) for folder in sys.path] + [os.path.join(script.ROOT, "src")]
    if level:
        folders = [os.path.normpath(os.path.join(importer, *[".."] * level))]
    for folder in folders:
        if not (folder + os.sep).startswith(script.ROOT + os.sep):
            continue
        for name in names:
            parts = [part for part in name.split(".") if part]
            for length in range(0 if level else 1, len(parts) + 1):
                stem = os.path.join(folder, *parts[:length])
                yield from filter(os.path.isfile, (stem + ".py", os.path.join(stem, "__init__.py")))


def packages(path: Optional[str]) -> str:
    """Hashes a requirements file and the project files that it names: other requirements files, wheels, packages."""
    if not path:
        return ""
    waiting, parts = [os.path.normpath(os.path.join(script.ROOT, path))], []
    for file in waiting:
        if not os.path.isfile(file):
            raise PlatformError(f"the requirements file {path} is not in the project's folder")
        parts.append(fingerprint(file))
        if not file.endswith((".whl", ".gz", ".zip")):
            with open(file, "rb") as lines:
                content = lines.read()
            text = content.decode("utf-16" if content[:2] in (b"\xff\xfe", b"\xfe\xff") else "utf-8-sig", "replace")
            words = re.split(r"[\s=]+", text)
            parts += _local_packages(text, os.path.dirname(file))
            named = (
                os.path.normpath(os.path.join(os.path.dirname(file), re.sub(r"^-[rc]", "", item))) for item in words
            )
            waiting += [item for item in dict.fromkeys(named) if item not in waiting and os.path.isfile(item)]
    return digest(*parts)


def _local_packages(requirements: str, folder: str) -> Iterator[str]:
    """Hashes the local packages and wheel folders that a requirements file installs."""
    main = os.path.relpath(getattr(sys.modules["__main__"], "__file__", "-"), script.ROOT)
    for line in requirements.splitlines():
        # Extract the path from a line such as `-e "name @ file:./path[extra]" ; marker  # comment`.
        name = re.sub(r"^\s*(-[ef]|--editable|--find-links)[\s=]*|^[^@/#]*@\s*", "", line)
        name = re.split(r"[#;\[]|\s--", name)[0].strip(" \t\"'\\")
        is_url = name.startswith("file:")
        name = re.sub(r"^/?\$\{(PWD|PROJECT_ROOT)\}", ".", unquote(re.sub(r"^file:(//)?", "", name)))
        for base in sorted({script.ROOT, folder}):
            path = os.path.normpath(os.path.join(base, os.path.expandvars(name)))
            if not name or not (os.path.isdir(path) or os.path.isfile(path) and (is_url or "[" in line)):
                continue
            if states.is_within(path, script.ROOT):
                files = states.below(states.manifest(), os.path.relpath(path, script.ROOT))
                # Skip the main script: it runs from the project folder, so dependency tracing covers it.
                yield digest(*sorted(item for item in files.items() if item[0] != main))
            else:
                yield fingerprint(path)
