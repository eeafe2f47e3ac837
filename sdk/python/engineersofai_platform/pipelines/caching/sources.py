"""The statements of an imported module on which a step depends.

A step depends on every statement of the module, except for side-effect-free definitions that it did not use.
Otherwise an edit of one step would rerun every step in its file.
"""

from __future__ import annotations

import ast
import sys

from .. import script
from .fingerprints import digest

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator
    from typing import Any, Optional

# Wildcard in a set of used names: any plain function or constant may have been used.
ANY_NAME = "*"
_PACKAGE = __name__.partition(".")[0]
_GUARD = ast.dump(ast.parse('__name__ == "__main__"', mode="eval").body)


def decorators(namespace: dict[str, Any]) -> dict[str, str]:
    """Returns the names under which a module imported the SDK's `step` and `pipeline` decorators."""
    found = {}
    for name, value in list(namespace.items()):
        for kind in ("step", "pipeline"):
            if value is getattr(sys.modules[_PACKAGE], kind):
                found[name] = kind
            elif value is sys.modules[_PACKAGE]:
                found[f"{name}.{kind}"] = kind
    return found


def statements(path: str, spelled: dict[str, str], used: Iterable[str]) -> list[ast.stmt]:
    """Returns the statements that a step depends on, given the names `used` from outside the module."""
    body = [item for item in script.parsed(path).body if not _is_skipped(item)]
    kinds = [_strip_decorator(item, spelled) for item in body]
    names = [_inert_name(item) for item in body]
    called, reached = set(used), set(used)
    retained: set[int] = set()

    def counts(at: int) -> bool:
        if names[at] is None or kinds[at] is None and ANY_NAME in reached:
            return True
        # Include a pipeline only if it was called: a step's process stops before the script's pipeline call.
        return names[at] in (called if kinds[at] == "pipeline" else reached)

    while added := [at for at in range(len(body)) if at not in retained and counts(at)]:
        retained.update(added)
        reached.update(name for at in added for name in _mentioned(body[at]))
    return [body[at] for at in sorted(retained)]


def hash_of(retained: list[ast.stmt]) -> str:
    """Hashes the statements, ignoring comments and layout."""
    return digest(*map(ast.dump, retained))


def strings(trees: Iterable[ast.AST]) -> set[str]:
    """Returns all string literals in the syntax trees."""
    nodes = (node for tree in trees for node in ast.walk(tree))
    return {node.value for node in nodes if isinstance(node, ast.Constant) and isinstance(node.value, str)}


def _is_skipped(statement: ast.stmt) -> bool:
    return isinstance(statement, ast.If) and not statement.orelse and ast.dump(statement.test) == _GUARD


def _strip_decorator(statement: ast.stmt, spelled: dict[str, str]) -> Optional[str]:
    """Removes `@step` or `@pipeline`, whose options do not change a result, and returns which it was."""
    if not isinstance(statement, ast.FunctionDef) or not statement.decorator_list:
        return None
    outer = statement.decorator_list[0]
    kind = spelled.get(ast.unparse(outer.func if isinstance(outer, ast.Call) else outer))
    if kind:
        del statement.decorator_list[0]
    return kind


def _inert_name(statement: ast.stmt) -> Optional[str]:
    """The name that a statement defines, if it does nothing else."""
    name: Optional[str] = None
    evaluated: ast.AST = statement
    if isinstance(statement, ast.FunctionDef) and not statement.decorator_list:
        name, evaluated = statement.name, statement.args
    elif isinstance(statement, ast.Assign) and len(statement.targets) == 1:
        name = getattr(statement.targets[0], "id", None)
    elif isinstance(statement, ast.AnnAssign):
        name = getattr(statement.target, "id", None)
    elif isinstance(statement, ast.Expr) and isinstance(statement.value, ast.Constant):
        return "__doc__"
    has_effect = any(isinstance(node, (ast.Call, ast.NamedExpr)) for node in ast.walk(evaluated))
    return None if name is None or has_effect or name.startswith("__") else name


def _mentioned(statement: ast.stmt) -> Iterator[str]:
    yield from strings([statement])
    for node in ast.walk(statement):
        if isinstance(node, ast.Name):
            yield ANY_NAME if node.id in ("globals", "locals") else node.id
        elif isinstance(node, ast.Attribute) and node.attr in ("__globals__", "f_globals"):
            yield ANY_NAME
        elif isinstance(node, ast.Call) and getattr(node.func, "id", None) in ("vars", "dir") and not node.args:
            yield ANY_NAME
