"""Lends a model the code that it was trained with, in a process that may have other code of the same names.

A saved object names its classes by module, and two projects may both have a `utils.py`. So while a model is
loaded its own modules stand in for those of this process, which are put back afterwards.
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

_lock = threading.Lock()


@contextlib.contextmanager
def code_of(manifest: dict[str, Any], folder: str) -> Iterator[None]:
    """A block in which the modules of a model are found, and its script's names in `__main__`."""
    sources = manifest.get("sources") or []
    files = {item["module"]: os.path.join(folder, item["path"]) for item in sources if item["module"] != "__main__"}
    if all(_is_importable(name, path) for name, path in files.items()):
        # It was trained by this project: its classes are those that the script has, too.
        files = {}
    with _lock, contextlib.ExitStack() as stack:
        if files:
            stack.enter_context(_modules(files))
        for item in sources:
            if item["module"] == "__main__":
                stack.enter_context(_script(os.path.join(folder, item["path"]), item.get("names")))
        yield


def _is_importable(name: str, path: str) -> bool:
    """Whether `import` finds a file of the same content."""
    relative = os.path.join(*name.split("."))
    for folder in sys.path:
        for ending in (os.path.join("", "__init__.py"), ".py"):
            found = os.path.join(folder or os.getcwd(), relative + ending)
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
    """Finds modules of loaded models where this process has none of that name: a model imports some only when it is
    asked, and whoever pickles it again looks its classes up."""

    def __init__(self) -> None:
        self._modules: dict[str, ModuleType] = {}
        self._others: list[SourceFinder] = []

    def add(self, modules: dict[str, ModuleType], finder: SourceFinder) -> None:
        """Keeps the modules of one more model."""
        self._modules.update(modules)
        self._others.insert(0, finder)
        if self not in sys.meta_path:
            sys.meta_path.append(self)

    def find_spec(self, name: str, path: object, target: object = None) -> Optional[ModuleSpec]:
        """Called by `import` for what nobody else has found."""
        module = self._modules.get(name)
        if module is not None:
            return importlib.util.spec_from_loader(name, self, is_package=hasattr(module, "__path__"))
        return next((spec for other in self._others if (spec := other.find_spec(name, path))), None)

    def create_module(self, spec: ModuleSpec) -> Optional[ModuleType]:
        """The very module whose classes the model is made of."""
        return self._modules[spec.name]

    def exec_module(self, module: ModuleType) -> None:
        """It has run already."""


_fallback = _FallbackFinder()


@contextlib.contextmanager
def _script(path: str, names: Optional[list[str]]) -> Iterator[None]:
    main = sys.modules["__main__"]
    here = main.__dict__
    is_same = _content(getattr(main, "__file__", None) or "") == _content(path)
    if is_same and names is not None and all(name in here for name in names):
        # The script that has trained it runs again, and its own classes are meant.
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
        # Names that the script does not have stay, or the model could not be pickled again.
        here.update(shadowed)
