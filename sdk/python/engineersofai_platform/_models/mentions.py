"""Finds the strings that a model's own prediction code can use, such as the name of an optional column.

It follows the attributes and globals that the code names, and runs none of it. Computed strings are not found.
"""

from __future__ import annotations

import inspect
import itertools
from types import CodeType, FunctionType
from typing import Any

from .bundling import SDK_PACKAGE, _is_installed, _is_standard

# The prediction methods, and the attributes that lead to user code in scikit-learn pipelines and decorators.
_ENTRY_POINTS = ("predict", "predict_proba", "transform", "__call__", "steps", "func", "__wrapped__")
# Bounds on the search, because a model may hold a large vocabulary or lookup table.
MAX_CONTAINER_ITEMS, MAX_OBJECTS = 1000, 20_000


def strings_of(model: object) -> set[str]:
    """Returns the strings that are reachable from the model's prediction methods."""
    names = set(_ENTRY_POINTS)
    seen: dict[int, Any] = {}
    found = [model]
    while found and len(seen) < MAX_OBJECTS:
        seen.update((id(value), value) for value in found)
        names.update(name for value in found if isinstance(value, CodeType) for name in value.co_names)

        # Visit all objects again: new code may name more of their attributes.
        found = [part for value in seen.values() for part in _parts(value, names) if id(part) not in seen]
    return {value for value in seen.values() if isinstance(value, str)}


def _parts(value: Any, names: set[str]) -> list[Any]:
    if isinstance(value, (str, int, float)):
        return []
    if isinstance(value, (list, tuple, set, frozenset, dict)):
        items = itertools.chain.from_iterable(value.items()) if isinstance(value, dict) else value
        return list(itertools.islice(items, MAX_CONTAINER_ITEMS))
    if isinstance(value, CodeType):
        return list(value.co_consts)
    if isinstance(value, (staticmethod, classmethod)):
        return [value.__func__]
    if isinstance(value, property):
        return [value.fget]

    parts = [inspect.getattr_static(value, name, None) for name in names]
    if isinstance(value, FunctionType) and _is_user_code(value):
        parts += [value.__code__, value.__defaults__, value.__kwdefaults__, *map(value.__globals__.get, names)]
    return parts


def _is_user_code(function: FunctionType) -> bool:
    path = function.__code__.co_filename
    return not (_is_installed(path) or _is_standard(path) or str(function.__module__).startswith(SDK_PACKAGE))
