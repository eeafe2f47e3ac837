"""Loads the definitions of the user's script in another process."""

from __future__ import annotations

import os
import sys
import types

TYPE_CHECKING = False
if TYPE_CHECKING:
    import ast
    from collections.abc import Iterator
    from typing import Any

# The initial working directory. The script may change directory later.
ROOT = os.getcwd()

_is_defining = False
# Keeps replaced `__main__` modules alive. Otherwise their globals could be cleared while their functions run.
_replaced: list[types.ModuleType] = []


class _Defined(BaseException):
    """Stops the script at its first pipeline call, when all steps are defined."""


def stop_if_defining() -> None:
    """Keeps a script that calls its pipeline at the top level from starting it again in each step."""
    if _is_defining:
        raise _Defined


def is_main_guard(statement: ast.stmt) -> bool:
    """Whether the statement is `if __name__ == "__main__":`."""
    import ast

    if not isinstance(statement, ast.If):
        return False
    return any(isinstance(node, ast.Constant) and node.value == "__main__" for node in ast.walk(statement.test))


def parsed(path: str) -> ast.Module:
    """Parses a Python file in its declared encoding."""
    import ast

    with open(path, "rb") as file:
        return ast.parse(file.read(), path)


def namespaces() -> Iterator[tuple[str, dict[str, Any]]]:
    """Yields the name and namespace of each loaded module, without triggering the import of lazy modules."""
    for name, module in list(sys.modules.items()):
        if issubclass(type(module), types.ModuleType):
            yield name, types.ModuleType.__getattribute__(module, "__dict__")


def as_main(path: str, arguments: list[str]) -> types.ModuleType:
    """Creates an empty `__main__` module for a script, so that its classes unpickle in every process."""
    module = types.ModuleType("__main__")
    module.__file__ = os.path.abspath(path)
    _replaced.append(sys.modules["__main__"])
    sys.modules["__main__"] = module
    sys.argv = [path, *arguments]
    sys.path.insert(0, os.path.dirname(module.__file__))
    return module


def define(module: types.ModuleType) -> None:
    """Runs a script without its main guard, and only until it calls a pipeline."""
    global _is_defining
    path = str(module.__file__)
    tree = parsed(path)
    tree.body = [statement for statement in tree.body if not is_main_guard(statement)]
    _is_defining = True
    try:
        exec(compile(tree, path, "exec", dont_inherit=True), vars(module))
    except _Defined:
        pass
    finally:
        _is_defining = False
