"""Isolates a model's bundled code from modules of the same name in this process.

A pickle refers to classes by module name, and two projects may both have a `utils.py`. While a model loads, its modules
replace those of this process, which are restored afterwards.
"""

from __future__ import annotations

import contextlib
import importlib.abc
import importlib.util
import os
import sys
import threading

from ..server.loading import SourceFinder, define_script

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator
    from importlib.machinery import ModuleSpec
    from types import ModuleType
    from typing import Any, Optional

# Reentrant, because a model may hold another loaded model.
_lock = threading.RLock()


@contextlib.contextmanager
def code_of(manifest: dict[str, Any], folder: str) -> Iterator[None]:
    """Makes the model's modules importable, and defines its script's names in `__main__`."""
    sources = manifest.get("sources") or []
    files = {item["module"]: os.path.join(folder, item["path"]) for item in sources if item["module"] != "__main__"}
    if all(_is_importable(name, path) for name, path in files.items()):
        # The caller's project has identical modules, so use its classes instead of the bundled copies.
        files = {}
    with _lock, contextlib.ExitStack() as stack:
        if files:
            stack.enter_context(_modules(files))
        for item in sources:
            if item["module"] == "__main__":
                stack.enter_context(_script(os.path.join(folder, item["path"]), item.get("names")))
        yield


def _is_importable(name: str, path: str) -> bool:
    """Whether importing `name` would load a file with the same content as `path`."""
    relative = os.path.join(*name.split("."))
    for folder in sys.path:
        for suffix in (os.path.join("", "__init__.py"), ".py"):
            found = os.path.join(folder or os.getcwd(), relative + suffix)
            if os.path.isfile(found):
                return _content(found) == _content(path)
    return False


def _content(path: str) -> bytes:
    try:
        with open(path, "rb") as file:
            return file.read()
    except OSError:
        return b""


@contextlib.contextmanager
def _modules(files: dict[str, str]) -> Iterator[None]:
    tops = {name.partition(".")[0] for name in files}

    def pop_modules() -> dict[str, ModuleType]:
        names = [name for name in sys.modules if name.partition(".")[0] in tops]
        return {name: sys.modules.pop(name) for name in names}

    shadowed = pop_modules()
    finder = SourceFinder(files)
    sys.meta_path.insert(0, finder)
    try:
        yield
    finally:
        sys.meta_path.remove(finder)
        _fallback.add(pop_modules(), finder)
        sys.modules.update(shadowed)


class _FallbackFinder(importlib.abc.MetaPathFinder, importlib.abc.Loader):
    """Resolves modules of loaded models when no other finder can.

    A model may import modules lazily in `predict`, and pickling it again looks up its classes.
    """

    def __init__(self) -> None:
        self._modules: dict[str, ModuleType] = {}
        self._others: list[SourceFinder] = []

    def add(self, modules: dict[str, ModuleType], finder: SourceFinder) -> None:
        """Registers the modules of a loaded model."""
        self._modules.update(modules)
        self._others.insert(0, finder)
        if self not in sys.meta_path:
            sys.meta_path.append(self)

    def find_spec(self, name: str, path: object, target: object = None) -> Optional[ModuleSpec]:
        """Called by `import` after all other finders have failed."""
        module = self._modules.get(name)
        if module is not None:
            return importlib.util.spec_from_loader(name, self, is_package=hasattr(module, "__path__"))
        return next((spec for other in self._others if (spec := other.find_spec(name, path))), None)

    def create_module(self, spec: ModuleSpec) -> Optional[ModuleType]:
        """Returns the existing module, so that class identities match the model's."""
        return self._modules[spec.name]

    def exec_module(self, module: ModuleType) -> None:
        """Does nothing: the module has already been executed."""


_fallback = _FallbackFinder()


@contextlib.contextmanager
def _script(path: str, names: Optional[list[str]]) -> Iterator[None]:
    main = sys.modules["__main__"]
    here = main.__dict__
    is_same = _content(getattr(main, "__file__", None) or "") == _content(path)
    if is_same and names is not None and all(name in here for name in names):
        # The running script is the one that trained the model, so use the classes that it already defines.
        yield
        return
    defined: dict[str, Any] = {"__name__": "__main__"}
    define_script(path, names, defined)
    defined = {name: value for name, value in defined.items() if not name.startswith("__")}
    shadowed = {name: here[name] for name in defined if name in here}
    here.update(defined)
    try:
        yield
    finally:
        # Leave the other names defined, so that the model can be pickled again.
        here.update(shadowed)
