"""Patches the training calls of libraries so that they are logged.

A library is patched once the script has imported it, and is never imported from here. Errors in the logging code are
caught, so at worst nothing is logged.
"""

from __future__ import annotations

import functools
import importlib.abc
import sys
import threading
import traceback

from .. import _process
from .._errors import notify
from . import results, runs

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from importlib.machinery import ModuleSpec
    from types import ModuleType
    from typing import Any, Optional

    from .._runs import Run

_lock = threading.Lock()
# Owner, name and original value of each patched attribute. None while autolog is off.
_originals: Optional[list[tuple[Any, str, Any]]] = None
_import_hook: Optional[_ImportHook] = None
# The training that each thread is logging. Nested trainings, such as the candidates of a search, belong to it.
_fits: dict[int, Fit] = {}
_ABSENT = object()


def install(patches: dict[str, Callable[[Any], None]]) -> None:
    """Applies each patch to its module, now or when the module is imported."""
    global _originals, _import_hook
    with _lock:
        if _originals is not None:
            return
        _originals = []
        _import_hook = _ImportHook(patches)
        sys.meta_path.insert(0, _import_hook)
    for name, patch in patches.items():
        module = sys.modules.get(name)
        # Skip a module that is still being imported, because it is only partly initialized.
        if module is not None and not getattr(module.__spec__, "_initializing", False):
            guarded(patch, module)


def uninstall() -> None:
    """Reverts all patches."""
    global _originals, _import_hook
    with _lock:
        if _import_hook in sys.meta_path:
            sys.meta_path.remove(_import_hook)
        for owner, name, previous in reversed(_originals or []):
            if previous is _ABSENT:
                delattr(owner, name)
            else:
                setattr(owner, name, previous)
        _originals = _import_hook = None


def patch_attribute(owner: Any, name: str, value: Any) -> None:
    """Sets an attribute of a library until `autolog(disable=True)`."""
    if _originals is not None:
        _originals.append((owner, name, vars(owner).get(name, _ABSENT)))
        setattr(owner, name, value)


def guarded(call: Callable[..., Any], *arguments: Any) -> Any:
    """Returns the result of `call`. If it raises, prints a warning and returns None."""
    try:
        return call(*arguments)
    except Exception as error:
        message = f"{type(error).__name__}: {error}"
        notify(f"autolog skipped some values after an error ({message})", once=("autolog", message))
        return None


class _ImportHook(importlib.abc.MetaPathFinder):
    """Patches a module as soon as it has been imported."""

    def __init__(self, patches: dict[str, Callable[[Any], None]]) -> None:
        self._patches = patches

    def find_spec(self, name: str, path: Any, target: Optional[ModuleType] = None) -> Optional[ModuleSpec]:
        """Delegates to the other finders, and hooks into the loader that they return."""
        patch = self._patches.get(name)
        if patch is None:
            return None
        found: Iterator[Optional[ModuleSpec]] = (
            finder.find_spec(name, path, target)
            for finder in list(sys.meta_path)
            if finder is not self and hasattr(finder, "find_spec")
        )
        spec = next((spec for spec in found if spec is not None), None)
        if spec is not None and spec.loader is not None:
            guarded(_patch_after_load, spec.loader, patch)
        return spec


def _patch_after_load(loader: Any, patch: Callable[[Any], None]) -> None:
    execute = loader.exec_module

    def exec_module(module: ModuleType) -> None:
        # Remove the hook but keep the real loader, which other code uses to read source and resources.
        del loader.exec_module
        execute(module)
        guarded(patch, module)

    loader.exec_module = exec_module


class Fit:
    """One training call. If `run` is None, neither it nor its nested trainings are logged."""

    def __init__(self) -> None:
        self.run: Optional[Run] = None
        # Whether metrics from nested training calls belong to this model.
        self.is_one_model = False
        self._owns_run = False
        self.training: Optional[results.Training] = None

    def open(self, params: Optional[dict[str, Any]]) -> None:
        """Logs the parameters to the open run or a new one. `params` is None if the call trains no model."""
        if params is None:
            return
        self.is_one_model = bool(params.pop("is_one_model", True))
        resumable = params.pop("resumable_model", None)
        is_fold = _is_called_by("sklearn.model_selection.")
        self.run, self._owns_run = runs.run_for(str(params["model_class"]), resumable, is_fold)
        runs.log_params(self.run, params)
        self.training = results.Training(self.run, self._owns_run, params, resumable)

    def end(self, error: Optional[BaseException]) -> None:
        """Closes the run if it was opened for this training."""
        if self.run is not None and self._owns_run:
            if error is None:
                self.run.close()
            else:
                self.run.close("failed", _process.traceback_of(error))


def _is_called_by(*modules: str) -> bool:
    frames = traceback.walk_stack(sys._getframe())
    return any(str(frame.f_globals.get("__name__")).startswith(modules) for frame, _ in frames)


def with_logging(
    original: Callable[..., Any],
    get_params: Callable[..., Optional[dict[str, Any]]],
    *,
    prepare: Optional[Callable[..., dict[str, Any]]] = None,
    finish: Optional[Callable[..., None]] = None,
) -> Callable[..., Any]:
    """Wraps a training function so that its calls are logged.

    `get_params(arguments, options)` returns the parameters, or None if the call trains no model. `prepare(run,
    arguments, options)` returns new keyword arguments, for example with a callback. `finish(run, arguments, options)`
    runs after the training.
    """

    @functools.wraps(original)
    def call(*arguments: Any, **options: Any) -> Any:
        own, thread = None, threading.get_ident()
        with _lock:
            # Treat fits that sklearn starts in worker threads (a forest's trees) as part of the outer training, but
            # not fits in the script's own threads.
            is_part = thread in _fits or bool(_fits) and _is_called_by("sklearn.", "imblearn.")
            if _originals is not None and not is_part:
                _fits[thread] = own = Fit()
        if own is not None:
            guarded(lambda: own.open(get_params(arguments, options)))
        fit = _fits.get(thread)
        if prepare is not None and fit is not None and fit.run is not None and (fit is own or fit.is_one_model):
            options = guarded(prepare, fit.run, arguments, dict(options)) or options
        if own is None:
            return original(*arguments, **options)
        error: Optional[BaseException] = None
        try:
            result = original(*arguments, **options)
            if finish is not None and own.run is not None:
                guarded(finish, own.run, arguments, options)
            if own.training is not None:
                guarded(own.training.finish, result)
            return result
        except BaseException as raised:
            error = raised
            raise
        finally:
            del _fits[thread]
            guarded(own.end, error)

    return call
