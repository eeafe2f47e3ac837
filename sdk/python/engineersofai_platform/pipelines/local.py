"""Runs a pipeline in this process, without cache: under `--dev`, and where there is no platform."""

from __future__ import annotations

import threading

from .. import _process
from .._deployments import Deployment, not_released
from .._errors import say
from .._starting import lending, training_run
from .results import LocalResult, Result, failure

TYPE_CHECKING = False
if TYPE_CHECKING:
    import inspect
    from collections.abc import Iterable
    from typing import Any

    from .declaring import Call, Pipeline, Step


class Local:
    """The driver. Each step is a tracked run within that of the pipeline."""

    def __init__(self, pipeline: Pipeline) -> None:
        self._pipeline = pipeline
        self._in_step: set[int] = set()

    def drive(self, arguments: inspect.BoundArguments) -> Any:
        """Calls the pipeline's function."""
        pipeline = self._pipeline
        with training_run(pipeline.name, tags=pipeline.tags, params=arguments.arguments), _process.driving(self):
            return pipeline.function(*arguments.args, **arguments.kwargs)

    def is_in_step(self) -> bool:
        """Whether this thread is within a step, where other steps are plain functions."""
        return threading.get_ident() in self._in_step

    def run(self, step: Step, calls: Iterable[Call], count: int) -> list[Result]:
        """Calls a step, once for each call."""
        self._in_step.add(threading.get_ident())
        try:
            return [self._call(step, _loaded(args), _loaded(kwargs)) for args, kwargs in calls]
        finally:
            self._in_step.discard(threading.get_ident())

    def _call(self, step: Step, args: Any, kwargs: Any) -> Result:
        retries = step.resources.get("retries", 0)
        while True:
            run = training_run(step.name, nested=True)
            metrics: dict[str, float] = {}
            run._recorder.newest = metrics
            try:
                with run, lending(run):
                    value = step.function(*args, **kwargs)
                return LocalResult(value, run.id, metrics, run._params, False, step.resources)
            except Exception as error:
                if retries == 0:
                    told = _process.traceback_of(error)
                    raise failure(f"step {step.name} failed", run.id, told, type(error)) from None
                retries -= 1
                say(f"step {step.name} failed ({type(error).__name__}: {error}), and is tried again")

    def deploy(self, asked: dict[str, Any]) -> Deployment:
        """Trying a pipeline must not change what is served."""
        say(f"{asked['model']} is not deployed: the pipeline runs in this process, and not on the platform")
        return not_released(asked, "skipped", "the pipeline ran in one process")


def _loaded(value: Any) -> Any:
    """Arguments with values in place of results."""
    if isinstance(value, Result):
        return value.value
    if type(value) in (list, tuple):
        return type(value)(map(_loaded, value))
    return {key: _loaded(item) for key, item in value.items()} if type(value) is dict else value
