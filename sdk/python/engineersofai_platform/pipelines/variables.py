"""Passes global variables from a pipeline to its steps.

The process of a step runs only the top level of the script. Under `--dev` a step also sees what the main guard and the
pipeline have set since then, so the platform sends those values with each call.
"""

from __future__ import annotations

import ast
import contextlib
import functools
import hashlib
import importlib
import os
import pickle
import re
import sys
import types

from .._errors import notify
from .._models import bundling
from . import script
from .caching import sources

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator
    from typing import Any, Optional

    from .definitions import Step

    # A variable's (module, class or "", name).
    Name = tuple[str, str, str]
    Snapshot = dict[Name, tuple[int, str]]

_ENVIRONMENT = "os.environ"
_MUTATORS = ("update", "append", "extend", "add")
# The variables after the top level of the script has run.
baseline: Optional[Snapshot] = None


def mark_baseline() -> None:
    """Stores a snapshot of the current variables in `baseline`, unless it is already set."""
    global baseline
    baseline = snapshot() if baseline is None else baseline


def snapshot() -> Snapshot:
    """Returns the `id` and a content hash of each variable."""
    return {name: (id(value), _hash(value)) for name, value in _all()}


def _all() -> Iterator[tuple[Name, Any]]:
    """The global variables and class attributes of the project's modules, and the environment variables."""
    yield from (((_ENVIRONMENT, "", name), value) for name, value in os.environ.items())
    for module, namespace in script.namespaces():
        file = str(namespace.get("__file__"))
        is_own = file.startswith(script.ROOT + os.sep) and "-packages/" not in file
        if not is_own or namespace.get("__name__") != module or module.startswith(bundling.SDK_PACKAGE):
            continue
        for name, value in list(namespace.items()):
            if not name.startswith("__"):
                yield (module, "", name), value
            if isinstance(value, type) and value.__module__ == module:
                yield from (((module, name, key), item) for key, item in list(vars(value).items()) if key[0] != "_")


class _StatePickler(pickle.Pickler):
    def reducer_override(self, value: Any) -> Any:
        """Reduces a loaded model to its object. Its own pickle has all its files, and changes form when it is used."""
        if hasattr(type(value), "_embedded_requirements"):
            return tuple, ([value.name, value.version, vars(value).get("model")],)
        return NotImplemented


def _hash(value: Any) -> str:
    content = hashlib.sha256()
    try:
        _StatePickler(types.SimpleNamespace(write=content.update), protocol=5).dump(value)
    except Exception:  # each class has its own error; such a value is compared by identity
        return f"{id(value)} {len(value) if type(value) in (list, dict) else ''}"
    return content.hexdigest()


def modified_since(before: Snapshot) -> list[str]:
    """The names of the global variables whose values have changed."""
    known = ((name, value) for name, value in _all() if name in before and name[0] != _ENVIRONMENT)
    return [name[2] for name, value in known if _hash(value) != before[name][1]]


def _targets(nodes: Iterable[ast.AST]) -> Iterator[str]:
    """The source of each expression that is assigned to, or that adds to a container."""
    for node in nodes:
        if isinstance(getattr(node, "ctx", None), ast.Store) or getattr(node, "attr", "") in _MUTATORS:
            yield ast.unparse(node)


@functools.cache
def _script(*functions: str) -> tuple[set[str], set[str], set[str]]:
    """Returns the script's globals that `functions` may use, its string literals, and the names that it modifies."""
    main = vars(sys.modules["__main__"])
    if not os.path.isfile(main.get("__file__", "")):
        return set(), set(), set()
    tree = script.parsed(main["__file__"])
    retained = sources.statements(main["__file__"], sources.decorators(main), functions)
    used = {name for item in retained if not script.is_main_guard(item) for name in bundling.used(item)}
    modified = set(re.findall(r"\w+", " ".join(item for item in _targets(ast.walk(tree)) if not item.isidentifier())))
    return used | (sources.strings(retained) if "globals" in used else set()), sources.strings([tree]), modified


def changed(step: Step) -> Iterator[tuple[Name, bool, Any]]:
    """Yields (name, whether modified in place, value) for each variable whose value the step's process would lack."""
    if baseline is None or step.function.__module__.startswith(bundling.SDK_PACKAGE):
        return
    used, literals, modified = _script(step.name, sources.ANY_NAME)
    modules = {module for module, _, _ in baseline}
    for name, value in _all():
        module, owner, key = name
        if module == _ENVIRONMENT:
            # Libraries set many environment variables, so pass only those that the script mentions.
            is_wanted = key in literals
        elif module == "__main__":
            is_wanted = (module, "", owner) in baseline if owner else key in used
        else:
            is_wanted = module in modules and not isinstance(value, types.ModuleType)
        # There is no baseline for a module that was imported later, or for a step whose process does not run the script.
        is_unknown = module != "__main__" and (module not in modules or step.function.__module__ != "__main__")
        is_assigned = is_unknown and key in modified and not isinstance(value, (type, types.ModuleType))
        is_assigned = is_assigned and (is_wanted or module != _ENVIRONMENT)
        identity, before = baseline.get(name, (0, ""))
        if is_assigned or is_wanted and _hash(value) != before:
            yield name, identity == id(value), _Import(value) if isinstance(value, types.ModuleType) else value


class _Import:
    """A placeholder that imports a module when it is unpickled."""

    def __init__(self, module: types.ModuleType) -> None:
        self._name = module.__name__

    def __reduce__(self) -> tuple[Any, ...]:
        return importlib.import_module, (self._name,)


def apply(variables: list[tuple[Name, bool, Any]]) -> None:
    """Sets the variables from `changed` in a step's process."""
    for (module, owner, name), is_in_place, value in variables:
        if module == _ENVIRONMENT:
            os.environ[name] = value
            continue
        # Skip modules that cannot be imported: the step may have different packages than the pipeline.
        with contextlib.suppress(ImportError):
            target = importlib.import_module(module)
            target = getattr(target, owner) if owner else target
            current: Any = vars(target).get(name)
            # Update the container in place, because default arguments and other objects may refer to it.
            if is_in_place and type(current) is type(value) and type(value) in (dict, list, set):
                current.clear()
                (current.extend if type(value) is list else current.update)(value)
            else:
                setattr(target, name, value)


def check_guard(pipeline: str) -> None:
    """Warns if the main guard sets a variable that steps use, in a script that plain `python` started."""
    main = vars(sys.modules["__main__"])
    if baseline is not None or not os.path.isfile(main.get("__file__", "")):
        return
    body = script.parsed(main["__file__"]).body
    nodes = [node for guard in filter(script.is_main_guard, body) for node in ast.walk(guard)]
    assigned = {re.split(r"\W", target)[0] for target in _targets(nodes)} - {"os", "sys"}
    called = {node.id for node in nodes if isinstance(node, ast.Name)} - {pipeline}
    for function in (item for item in body if isinstance(item, ast.FunctionDef) and item.name in called):
        assigned.update(name for node in ast.walk(function) if isinstance(node, ast.Global) for name in node.names)
    lost = ", ".join(sorted(assigned & _script(pipeline)[0]))
    if lost:
        notify(
            f'warning: the script sets {lost} under `if __name__ == "__main__"`, but steps see only what its top level '
            f"sets; pass the value as an argument, or use: platform pipelines run {os.path.relpath(main['__file__'])}"
        )
