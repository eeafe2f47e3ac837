"""Library-specific patches for `autolog`. Each is applied once its library has been imported."""

from __future__ import annotations

import os
import random
import sys
from types import FunctionType

from . import checkpoints
from .patching import guarded, patch_attribute, with_logging
from .runs import log_metric, log_params

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterable
    from typing import Any, Optional

    from .._runs import Run

# Maximum rows used for the training score, so that scoring is cheap compared with training.
SCORED_ROWS = 1000
_LEARNERS = ("sklearn", "imblearn", "xgboost", "lightgbm")


def _simple(values: dict[str, Any]) -> dict[str, Any]:
    """Returns the scalar parameters. Skips objects and None values (None means the library's default)."""
    known = {str(name): value for name, value in values.items() if isinstance(value, (bool, int, float, str))}
    # Drop parameters that are NaN, which stands for a missing value. Only NaN is unequal to itself.
    return {name: value for name, value in known.items() if value == value}


def _number(value: Any) -> Optional[float]:
    try:
        return float(value)
    except Exception:  # text, None, or a tensor of several elements
        return None


# scikit-learn and compatible estimators.


def _patch_sklearn(module: Any) -> None:
    """Patches existing and future estimator classes. Most are imported only when they are used."""
    base = module.BaseEstimator
    previous = vars(base).get("__init_subclass__")

    def __init_subclass__(cls: Any, /, **options: Any) -> None:
        if previous is not None:
            previous.__func__(cls, **options)
        else:
            super(base, cls).__init_subclass__(**options)
        guarded(_patch_estimator, cls)

    patch_attribute(base, "__init_subclass__", classmethod(__init_subclass__))
    known = base.__subclasses__()
    for kind in known:
        _patch_estimator(kind)
        known += [item for item in kind.__subclasses__() if item not in known]


def _patch_estimator(kind: Any) -> None:
    fit = vars(kind).get("fit")
    if isinstance(fit, FunctionType) and kind.__module__.partition(".")[0] in _LEARNERS:
        patch_attribute(kind, "fit", with_logging(fit, _estimator_params, finish=_finish_estimator))


def _inner(estimator: Any) -> list[Any]:
    """Returns the estimators passed as parameters, as to a grid search. A forest's trees do not count."""
    given = estimator.get_params(deep=False)
    named = [item for _, item in given.get("steps") or given.get("estimators") or []]
    return [item for item in [*named, given.get("estimator")] if hasattr(item, "fit")]


def _class_of(estimator: Any) -> str:
    """Returns a name such as `SVC`, `Pipeline(StandardScaler, SVC)` or `GridSearchCV(SVC)`."""
    names = [_class_of(item) for item in _inner(estimator)]
    return type(estimator).__name__ + (f"({', '.join(names)})" if names else "")


def _estimator_params(arguments: Any, options: Any) -> Optional[dict[str, Any]]:
    estimator = arguments[0]
    if not hasattr(estimator, "predict") and not hasattr(estimator, "fit_predict"):
        # Preprocessors are not logged.
        return None
    last = estimator.steps[-1][1] if getattr(estimator, "steps", None) else estimator
    return {
        **_simple(estimator.get_params()),
        "model_class": _class_of(estimator),
        "is_one_model": not _inner(last),
        "resumable_model": estimator if getattr(last, "warm_start", False) else None,
    }


def _finish_estimator(run: Run, arguments: Any, options: Any) -> None:
    estimator = arguments[0]
    last = estimator.steps[-1][1] if getattr(estimator, "steps", None) else estimator
    series = {
        "loss": getattr(last, "loss_curve_", None),
        "train_score": getattr(last, "train_score_", None),
        "validation_score": getattr(last, "validation_scores_", getattr(last, "validation_score_", None)),
        "mean_test_score": (getattr(last, "cv_results_", None) or {}).get("mean_test_score"),
    }
    for name, values in series.items():
        for step, value in enumerate(values if values is not None else ()):
            log_metric(run, name, value, step)
    for name in ("best_score", "inertia", "oob_score"):
        if (value := _number(getattr(last, name + "_", None))) is not None:
            log_metric(run, name, value)
    best = _simple(getattr(last, "best_params_", None) or {})
    if best:
        log_params(run, {f"best_{name}": value for name, value in best.items()})
    given = dict(zip(("X", "y"), arguments[1:]), **options)
    if given.get("y") is not None and hasattr(estimator, "score"):
        log_metric(run, "training_score", estimator.score(_scored_rows(given["X"]), _scored_rows(given["y"])))


def _scored_rows(data: Any) -> Any:
    """Returns a seeded random sample of rows to score. The first rows, or every n-th, might all be of one class."""
    count = data.shape[0] if hasattr(data, "shape") else len(data)
    if count <= SCORED_ROWS:
        return data
    indices = sorted(random.Random(0).sample(range(count), SCORED_ROWS))
    return sys.modules["sklearn.utils"]._safe_indexing(data.tocsr() if hasattr(data, "tocsr") else data, indices)


# XGBoost and LightGBM. Their estimators also call the patched `train`.


def _patch_train(module: Any, callback: Callable[[Run], Any]) -> None:
    train = module.train

    def get_params(arguments: Any, options: Any) -> dict[str, Any]:
        params = arguments[0] if arguments else options.get("params")
        rounds = arguments[2] if len(arguments) > 2 else options.get("num_boost_round")
        known = _simple({**dict(params or {}), "num_boost_round": rounds})
        return {**known, "model_class": f"{module.__name__}.Booster"}

    def prepare(run: Run, arguments: Any, options: dict[str, Any]) -> dict[str, Any]:
        return {**options, "callbacks": [*(options.get("callbacks") or ()), callback(run)]}

    changed = with_logging(train, get_params, prepare=prepare)
    for name, item in list(sys.modules.items()):
        # Also patch the library's submodules, which hold their own references to the function.
        if name.partition(".")[0] == module.__name__ and vars(item).get("train") is train:
            patch_attribute(item, "train", changed)


def _patch_xgboost(module: Any) -> None:
    base: Any = module.callback.TrainingCallback

    class LoggingCallback(base):  # type: ignore[misc]
        """Logs the evaluation metrics of each boosting round."""

        def __init__(self, run: Run) -> None:
            super().__init__()
            self._run = run

        def after_iteration(self, model: Any, epoch: int, evals_log: Any) -> bool:
            """Called by XGBoost; True would end the training."""
            guarded(self._log, epoch, evals_log)
            return False

        def _log(self, epoch: int, evaluated: Any) -> None:
            found = {f"{data}_{name}": _last(values) for data, of in evaluated.items() for name, values in of.items()}
            self._run.log_metrics(found, step=epoch)

    _patch_train(module, LoggingCallback)


def _last(values: Any) -> Any:
    # Take the mean if the value is a (mean, standard deviation) pair from cross-validation.
    return values[-1][0] if isinstance(values[-1], tuple) else values[-1]


def _patch_lightgbm(module: Any) -> None:
    def logged(run: Run) -> Any:
        def log(env: Any) -> None:
            run.log_metrics(
                {f"{item[0]}_{item[1]}": item[2] for item in env.evaluation_result_list or ()}, env.iteration
            )

        return lambda env: guarded(log, env)

    _patch_train(module, logged)


# PyTorch Lightning and Transformers, which are logged through trainer callbacks.


def _is_first_process() -> bool:
    """Returns whether this process is rank 0, the only rank that logs in distributed training."""
    return all(os.environ.get(name, "0") in ("", "0") for name in ("RANK", "LOCAL_RANK", "NODE_RANK"))


def _numbers(values: dict[str, Any], without: Iterable[str] = ()) -> dict[str, float]:
    found = {name: _number(value) for name, value in values.items() if name not in without}
    return {name: value for name, value in found.items() if value is not None}


def _patch_lightning(module: Any) -> None:
    callbacks: Any = sys.modules[module.__name__.partition(".trainer")[0] + ".callbacks"]
    base: Any = callbacks.Callback

    class LoggingCallback(base):  # type: ignore[misc]
        """Forwards the module's metrics: step metrics after batches, and the others after each epoch."""

        def __init__(self, run: Run) -> None:
            super().__init__()
            self._run = run
            self._step_keys: set[str] = set()
            self._epoch_keys = {"epoch"}
            self._logged: dict[str, tuple[int, float]] = {}
            self._seen: dict[str, Any] = {}
            self._epoch_metrics: dict[str, Any] = {}

        def __reduce__(self) -> Any:
            # Pickle as an empty callback: some strategies send the trainer to processes that must not log.
            return base, ()

        def on_train_batch_end(self, trainer: Any, *_: Any) -> None:
            """Logs step metrics at the trainer's own logging interval."""
            if trainer.global_step % max(1, trainer.log_every_n_steps) == 0:
                guarded(self._log, trainer, trainer.logged_metrics, self._epoch_keys, self._step_keys)

        def on_validation_end(self, trainer: Any, *_: Any) -> None:
            """Logs validation metrics. Validation may run several times per epoch."""
            if not trainer.sanity_checking:
                guarded(self._log, trainer, trainer.callback_metrics, self._step_keys, self._epoch_keys)

        def on_train_epoch_end(self, trainer: Any, *_: Any) -> None:
            """Logs the metrics aggregated over the epoch."""
            # Cached, because reading the property again could start a reduction that the other processes never join.
            self._epoch_metrics = trainer.callback_metrics
            guarded(self._log, trainer, self._epoch_metrics, self._step_keys, self._epoch_keys)

        def on_train_epoch_start(self, trainer: Any, *_: Any) -> None:
            """Picks up what the module logged in its own `on_train_epoch_end`, which runs after ours."""
            guarded(self._log, trainer, self._epoch_metrics, self._step_keys, self._epoch_keys)

        on_train_end = on_train_epoch_start

        def _log(self, trainer: Any, metrics: Any, others: set[str], ours: set[str]) -> None:
            # Skip tensors that were already seen. Compare by identity, because a new value may equal the old.
            fresh = {name: value for name, value in metrics.items() if self._seen.get(name) is not value}
            # Exclude `others`: Lightning's step metrics include stale epoch metrics, and vice versa.
            found = _numbers(fresh, others)
            self._seen.update({name: fresh[name] for name in found})
            # Do not use `|=` here: with a dict view it makes a new set and leaves the caller's unchanged.
            ours.update(found)
            # Avoid duplicates: an epoch may end at the same step as its validation.
            new = {
                name: value for name, value in found.items() if self._logged.get(name) != (trainer.global_step, value)
            }
            self._logged.update({name: (trainer.global_step, value) for name, value in new.items()})
            if new:
                self._run.log_metrics(new, step=trainer.global_step)

    def get_params(arguments: Any, options: Any) -> Optional[dict[str, Any]]:
        if not _is_first_process():
            return None
        trainer, model = arguments[0], arguments[1] if len(arguments) > 1 else options.get("model")
        known = {"max_epochs": trainer.max_epochs, "max_steps": trainer.max_steps}
        return {
            **_simple({**dict(getattr(model, "hparams", None) or {}), **known}),
            "model_class": type(model).__name__,
            "resumable_model": model,
        }

    def prepare(run: Run, arguments: Any, options: dict[str, Any]) -> dict[str, Any]:
        # Remove any callback that an earlier, failed training left behind.
        finish(run, arguments, options)
        arguments[0].callbacks.append(LoggingCallback(run))
        return options

    def finish(run: Run, arguments: Any, options: Any) -> None:
        arguments[0].callbacks[:] = [item for item in arguments[0].callbacks if not isinstance(item, LoggingCallback)]

    fit = checkpoints.lightning_fit(module, base)
    patch_attribute(module.Trainer, "fit", with_logging(fit, get_params, prepare=prepare, finish=finish))
    patch_attribute(module.Trainer, "save_checkpoint", checkpoints.lightning_save(module))


# Transformers arguments that are logged even if they have their default value.
_ALWAYS_LOGGED = ("learning_rate", "num_train_epochs", "per_device_train_batch_size", "seed")


def _patch_transformers(module: Any) -> None:
    base: Any = module.TrainerCallback

    class LoggingCallback(base):  # type: ignore[misc]
        """Forwards the trainer's logs to the run."""

        def __init__(self, run: Run) -> None:
            self._run = run

        def on_log(self, args: Any, state: Any, control: Any, logs: Any = None, **_: Any) -> None:
            guarded(lambda: self._run.log_metrics(_numbers(logs or {}, ("epoch",)), step=state.global_step))

    def get_params(arguments: Any, options: Any) -> Optional[dict[str, Any]]:
        if not _is_first_process():
            return None
        given = arguments[0].args
        defaults = {name: field.default for name, field in type(given).__dataclass_fields__.items()}
        output = {
            name: getattr(given, name)
            for name, default in defaults.items()
            if name in _ALWAYS_LOGGED or getattr(given, name, default) != default
        }
        model = arguments[0].model
        return {**_simple(output), "model_class": type(model).__name__, "resumable_model": model}

    def prepare(run: Run, arguments: Any, options: dict[str, Any]) -> dict[str, Any]:
        # Remove any callback that an earlier, failed training left behind.
        arguments[0].remove_callback(LoggingCallback)
        arguments[0].add_callback(LoggingCallback(run))
        return options

    def finish(run: Run, arguments: Any, options: Any) -> None:
        arguments[0].remove_callback(LoggingCallback)

    train = checkpoints.transformers_train(module)
    patch_attribute(module.Trainer, "train", with_logging(train, get_params, prepare=prepare, finish=finish))


# Patch functions, keyed by the module whose import triggers them.
PATCHES: dict[str, Callable[[Any], None]] = {
    "sklearn.base": _patch_sklearn,
    "xgboost": _patch_xgboost,
    "lightgbm": _patch_lightgbm,
    "lightning.pytorch.trainer.trainer": _patch_lightning,
    "pytorch_lightning.trainer.trainer": _patch_lightning,
    "transformers.trainer": _patch_transformers,
}
