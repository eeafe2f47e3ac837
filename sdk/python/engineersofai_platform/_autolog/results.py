"""Gives a run the metrics of the model that it registers, if `autolog` logged that model to a nested run.

A deployment is gated on the metrics of the registering run, which would otherwise describe the run's first model.
"""

from __future__ import annotations

import contextlib
import weakref
from typing import Any

from .. import _runs
from .._errors import notify
from .._runs import Run
from .._tracking.recorder import clean_key
from . import runs


def _latest_metrics(run: Run) -> dict[str, tuple[int, float]]:
    """Returns the next step and last value of each metric that was logged since the first call for this run."""
    recorder = run._recorder
    steps = recorder.next_steps()
    if recorder.newest is None:
        recorder.newest = {}
    values = {clean_key(name): value for name, value in dict(recorder.newest).items()}
    return {name: (steps.get(name, 0), value) for name, value in values.items() if not name.startswith("system/")}


class Training:
    """The model of one training call, and what was logged during it."""

    def __init__(self, run: Run, is_nested: bool, params: dict[str, Any], model: Any) -> None:
        self.is_nested = is_nested
        self.params = params
        self.models: weakref.WeakValueDictionary[int, Any] = weakref.WeakValueDictionary()
        self.metrics: dict[str, tuple[int, float]] = {}
        self._run = weakref.ref(run)
        self._before = _latest_metrics(run)
        self._add_model(model)

    def _add_model(self, model: Any) -> None:
        # Trainers return None or a tuple, which cannot be weakly referenced.
        with contextlib.suppress(TypeError):
            self.models[id(model)] = model

    def finish(self, result: Any) -> None:
        """Records the training with the script's run. `result` is what the training call returned."""
        run = self._run()
        assert run is not None
        self._add_model(result)
        self._add_model(getattr(result, "best_estimator_", None))
        self.metrics = {name: last for name, last in _latest_metrics(run).items() if self._before.get(name) != last}

        with _runs.lock:
            for owner in _runs.open_runs:
                if owner.id == (run.parent if self.is_nested else run.id):
                    if not isinstance(owner._on_result, _Trainings):
                        owner._on_result = _Trainings()
                    owner._on_result.add(self)


class _Trainings:
    """The trainings of one run and its nested runs."""

    def __init__(self) -> None:
        self._trainings: list[Training] = []
        # The run's metrics as `autolog` left them. All other values are the script's, and are never replaced.
        self._logged: dict[str, tuple[int, float]] = {}
        self._has_copied = False
        self._is_first_registered = False

    def add(self, training: Training) -> None:
        """Adds a training. Drops those whose model was freed or has now been trained again."""
        self._trainings = [
            earlier for earlier in self._trainings if earlier.models and set(earlier.models).isdisjoint(training.models)
        ]
        self._trainings.append(training)
        if not training.is_nested:
            self._logged.update(training.metrics)

    def __call__(self, run: Run, result: Any) -> None:
        found = self._trainings_of(result)
        if len(found) != 1:
            return
        training = found[0]

        if not training.is_nested:
            self._is_first_registered = True
            if self._has_copied:
                self._copy(run, training)
        elif self._is_first_registered:
            notify(
                f"autolog: run {run.name!r} has registered its first model too, whose metrics gate all its models; "
                "train and register each model in its own run"
            )
        else:
            self._copy(run, training)

    def _trainings_of(self, result: Any) -> list[Training]:
        """The training of this model, or else those of the models that it wraps or contains."""
        parts = result if isinstance(result, (list, tuple, dict)) else getattr(result, "__dict__", {})
        for models in ([result], parts.values() if isinstance(parts, dict) else parts):
            ids = set(map(id, models))
            found = [training for training in self._trainings if not ids.isdisjoint(training.models)]
            if found:
                return found
        return []

    def _copy(self, run: Run, training: Training) -> None:
        latest = _latest_metrics(run)
        autologged = {name for name, last in self._logged.items() if latest.get(name) == last}
        of_script = run._recorder.next_steps().keys() - autologged
        metrics = {name: value for name, (_, value) in training.metrics.items() if name not in of_script}

        run.log_metrics(metrics)
        runs.log_params(run, training.params)
        self._logged.update({name: last for name, last in _latest_metrics(run).items() if name in metrics})
        self._has_copied = True
        notify(
            f"autolog: copied the parameters and last metrics of {training.params['model_class']} to run "
            f"{run.name!r}; they gate all models that this run registers"
        )
