"""Chooses the run that `autolog` logs a training to, so that no run mixes two models or loses the script's values."""

from __future__ import annotations

import threading
import weakref
from typing import Any, Optional

from .. import _runs
from .._errors import notify
from .._runs import Run
from .._starting import training_run
from .._tracking.recorder import clean_key, clean_param

# Prefix for a parameter or metric name that the script already uses.
PREFIX = "autolog_"


class History:
    """What `autolog` has logged to one run."""

    def __init__(self) -> None:
        self.opened_by_autolog = False
        self.params: dict[str, Any] = {}
        # The logged name of each metric.
        self.metrics: dict[str, str] = {}
        self.trainings = 0
        # The first model, if a later call can continue its training.
        self.resumable: Optional[weakref.ref[Any]] = None


_histories: weakref.WeakKeyDictionary[Run, History] = weakref.WeakKeyDictionary()


def _history(run: Run) -> History:
    return _histories.setdefault(run, History())


def run_for(name: str, resumable: Any, is_fold: bool) -> tuple[Run, bool]:
    """Returns the run for a training, and whether it was newly opened.

    The first model is logged to the script's run. Later models and cross-validation folds get nested runs.
    """
    with _runs.lock:
        candidates = [run for run in _runs.open_runs if not _history(run).opened_by_autolog]
        candidates = [run for run in candidates if run._thread == threading.get_ident()] or candidates
        parent = candidates[-1] if candidates else None
        if parent is not None and not is_fold and _try_assign(parent, resumable):
            return parent, False
        run = training_run(name) if parent is None else training_run(name, nested=True)
        _history(run).opened_by_autolog = True
        if parent is not None:
            # Reorder the runs so that `current_run()` still returns the script's run, also in callbacks.
            _runs.open_runs.remove(run)
            _runs.open_runs.insert(_runs.open_runs.index(parent), run)
    return run, True


def _try_assign(run: Run, resumable: Any) -> bool:
    """Assigns this training to the script's run if it is the first, or continues the first model."""
    history = _history(run)
    if resumable is not None and history.resumable is not None and history.resumable() is resumable:
        return True
    history.trainings += 1
    if history.trainings == 1:
        history.resumable = None if resumable is None else weakref.ref(resumable)
        return True
    notify(
        f"autolog: run {run.name!r} has the parameters and metrics of its first model; later models get nested runs. "
        "Deployment checks use this run's metrics, so a later model's are copied to it if you register that object",
        once="autolog nested",
    )
    return False


def log_params(run: Run, params: dict[str, Any]) -> None:
    """Logs parameters. Adds `PREFIX` to a name that the script has already logged with a different value."""
    logged, new = _history(run).params, {}
    for key, given in params.items():
        name, value = clean_key(key), clean_param(given)
        if name not in run._params or name in logged and logged[name] == run._params[name]:
            new[name] = value
        elif run._params[name] != value:
            new[PREFIX + name] = value
            notify(f"autolog: the run already has a parameter {name}; logging as {PREFIX}{name}", once=PREFIX + name)
    logged.update(new)
    run.log_params(new)


def log_metric(run: Run, name: str, value: Any, step: Optional[int] = None) -> None:
    """Logs a metric value. Adds `PREFIX` to the name if the script itself has already logged that metric."""
    names = _history(run).metrics
    if name not in names:
        names[name] = PREFIX + name if name in run._recorder.next_steps() else name
        if names[name] != name:
            notify(f"autolog: the run already has a metric {name}; logging as {PREFIX}{name}", once=PREFIX + name)
    run.log_metric(names[name], value, step)
