"""Runs a pipeline in this process, without cache: under `--dev`, and where there is no platform.

Arguments and results are stored and loaded as on the platform, so that a step gets the same values in both modes.
"""

from __future__ import annotations

import atexit
import functools
import inspect
import os
import shutil
import tempfile
import threading
import time

from ... import _process
from ..._deployments import Deployment, not_released
from ..._errors import PlatformError, notify
from ..._starting import step_run, training_run
from .. import mounts, saving, script, variables
from ..results import LocalResult, Result, StoredResult, failure, metrics_of
from ..values import Decoder, Encoder

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable
    from typing import Any

    from ..definitions import Call, PipelineDefinition, Step


@functools.cache
def _folder() -> str:
    """Returns the folder for stored values. It lasts until exit, because a result may outlive its pipeline."""
    folder = tempfile.mkdtemp(prefix="platform-pipeline-")
    atexit.register(shutil.rmtree, folder, ignore_errors=True)
    return folder


def _fetch(sha256: str) -> str:
    return os.path.join(_folder(), sha256)


def _warn(step: Step, error: PlatformError) -> None:
    notify(f"step {step.name} would fail on the platform: {error}", once=("unstorable", step.name))


def _copied(step: Step, value: Any) -> Any:
    """Round-trips an argument through serialization, as happens on the platform."""
    try:
        expression = Encoder(_folder()).encode(value)
    except PlatformError as error:
        _warn(step, error)
        return _loaded(value)
    return Decoder(_fetch).decode(expression)


def _check_local_folders(step: Step) -> None:
    """Requires a local folder in place of each data set and volume, as `platform run --dev` does."""
    for path in mounts.paths(step.resources.get("data") or (), step.resources.get("volumes") or ()):
        if not os.path.isdir(os.path.join(script.ROOT, path)):
            raise PlatformError(
                f"step {step.name} needs the folder {path}: a local pipeline fetches no data sets and attaches no "
                "volumes; put a sample or a symlink there, and list it in .platformignore"
            )
        notify(f"the pipeline is running locally, so it uses the local content of {path}", once=("mount", path))


class Local:
    """The in-process driver. Each step is a tracked run, nested in the pipeline's run."""

    def __init__(self, pipeline: PipelineDefinition) -> None:
        self._pipeline = pipeline
        self._in_step: set[int] = set()

    def drive(self, arguments: inspect.BoundArguments) -> Any:
        """Calls the pipeline's function."""
        pipeline = self._pipeline
        with training_run(pipeline.name, tags=pipeline.tags, params=arguments.arguments), _process.using_driver(self):
            return pipeline.function(*arguments.args, **arguments.kwargs)

    def is_in_step(self) -> bool:
        """Whether this thread is within a step, where other steps are plain functions."""
        return threading.get_ident() in self._in_step

    def run(self, step: Step, calls: Iterable[Call], count: int) -> list[Result]:
        """Executes the calls of a step sequentially."""
        _check_local_folders(step)
        before = variables.snapshot()
        self._in_step.add(threading.get_ident())
        try:
            return [self._call(step, args, kwargs) for args, kwargs in calls]
        finally:
            self._in_step.discard(threading.get_ident())
            for name in variables.modified_since(before):
                notify(
                    f"step {step.name} changed the global variable {name}; on the platform, other steps and the "
                    "pipeline would not see the change",
                    once=("global", name),
                )

    def _call(self, step: Step, args: Any, kwargs: Any) -> Result:
        retries = step.resources.get("retries", 0)
        while True:
            bound = inspect.signature(step.function).bind(*args, **kwargs)
            bound.apply_defaults()
            run = training_run(step.name, nested=True)
            metrics: dict[str, float] = {}
            run._recorder.newest = metrics
            try:
                with run, step_run(run):
                    bound.arguments.update({name: _copied(step, item) for name, item in bound.arguments.items()})
                    run.log_params(saving.params_of(bound.arguments))
                    encoder = saving.ResultEncoder(_folder(), time.time())
                    value = step.function(*bound.args, **bound.kwargs)
                    run._on_result(run, value)
                metadata = (run.id, metrics_of(metrics), run._params, False, step.resources)
                try:
                    document, _ = encoder.in_file({"value": encoder.encode(value)})
                except PlatformError as error:
                    _warn(step, error)
                    return LocalResult(value, *metadata)
                return StoredResult({"$file": document}, encoder.files, _fetch, True, *metadata)
            except (Exception, SystemExit) as error:
                if retries == 0:
                    message = _process.traceback_of(error)
                    raise failure(f"step {step.name} failed", run.id, message, type(error)) from None
                retries -= 1
                notify(f"step {step.name} failed ({type(error).__name__}: {error}); retrying")

    def deploy(self, body: dict[str, Any]) -> Deployment:
        """Skips the deployment: a local run must not change what is served."""
        notify(f"{body['model']} is not deployed: the pipeline is running locally, not on the platform")
        return not_released(body, "skipped", "the pipeline ran locally")


def _loaded(value: Any) -> Any:
    """Recursively replaces each `Result` with its value."""
    if isinstance(value, Result):
        return value.value
    if type(value) in (list, tuple):
        return type(value)(map(_loaded, value))
    return {key: _loaded(item) for key, item in value.items()} if type(value) is dict else value
