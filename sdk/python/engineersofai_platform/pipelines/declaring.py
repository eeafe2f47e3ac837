"""`@step` and `@pipeline`."""

from __future__ import annotations

import functools
import sys

from .. import _process, _settings
from .._errors import PlatformError, say
from . import options, script

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping
    from typing import Any, Optional

    from .results import Result

    # The arguments of one call, positional and by keyword.
    Call = tuple[tuple[Any, ...], dict[str, Any]]

# Names of the steps and pipelines whose functions this process has used.
called: set[str] = set()


class Step:
    """A function that a pipeline runs as a run of its own. Outside a pipeline it is the plain function."""

    def __init__(
        self,
        function: Callable[..., Any],
        resources: dict[str, Any],
        cache: bool = True,
        by_name: Iterable[str] = (),
        at_most: Optional[int] = None,
    ) -> None:
        if not hasattr(function, "__code__"):
            raise PlatformError(f"@step takes a function, not {function!r}; give options by name: @step(gpus=1)")
        if at_most is not None and (type(at_most) is not int or at_most < 1):
            raise PlatformError(f"@step(at_most={at_most!r}) is not valid; expected a positive integer")
        functools.update_wrapper(self, function, updated=())
        self._function = function
        self.name: str = function.__name__
        self.resources = resources
        self.cache = cache
        self.by_name = frozenset([by_name] if isinstance(by_name, str) else by_name)
        self.at_most = at_most

    @property
    def function(self) -> Callable[..., Any]:
        """The undecorated function."""
        called.add(self.name)
        return self._function

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        """In a pipeline: runs the step, waits for it, and gives its `Result`."""
        return self._run([(args, kwargs)], 1)[0]

    def map(self, *args: Any, **kwargs: Any) -> list[Result]:
        """One run for each item of the arguments that are lists, ranges or generators. All runs get the other arguments.

        Several lists go in step, as with `zip`. To give every run a whole list, make it a tuple.
        """
        lists = {place: list(value) for place, value in [*enumerate(args), *kwargs.items()] if _is_mapped(value)}
        lengths = sorted({len(items) for items in lists.values()})
        if not lengths:
            raise PlatformError(f"{self.name}.map has nothing to iterate over; give one argument as a list or a range")
        if len(lengths) > 1:
            raise PlatformError(
                f"{self.name}.map got lists of {' and '.join(map(str, lengths))} items; the lengths must be equal; "
                "for every combination use itertools.product, and to give each run a whole list make it a tuple"
            )

        def calls() -> Iterator[Call]:
            for at in range(lengths[0]):
                own = {place: items[at] for place, items in lists.items()}
                yield (
                    tuple(own.get(place, value) for place, value in enumerate(args)),
                    {name: own.get(name, value) for name, value in kwargs.items()},
                )

        return self._run(calls(), lengths[0])

    def _run(self, calls: Iterable[Call], count: int) -> list[Any]:
        driver = _process.pipeline
        if driver is None or driver.is_in_step():
            return [self.function(*args, **kwargs) for args, kwargs in calls]
        results: list[Result] = driver.run(self, calls, count)
        return results

    def __reduce__(self) -> str:
        return self.function.__qualname__

    def __repr__(self) -> str:
        return f"<step {self.name}>"


def _is_mapped(value: Any) -> bool:
    return isinstance(value, (list, range)) or hasattr(value, "__next__")


def step(
    function: Optional[Callable[..., Any]] = None,
    *,
    cache: bool = True,
    by_name: Iterable[str] = (),
    at_most: Optional[int] = None,
    **resources: Any,
) -> Any:
    """Makes a function a step of pipelines: `@step`, or `@step(gpus=1, retries=2)`.

    Resources are `gpus`, `gpu_memory`, `gpu_model`, `cpus`, `memory`, `shm_size`, `pool`, `image`, `requirements`,
    `time_limit`, `retries` and `tags`. With `cache=False` it runs every time. Arguments in `by_name` are not read even
    if they name a file or URL. `at_most` limits how many runs of one `map` are under way.
    """
    asked = options.resources(resources)

    def declare(function: Callable[..., Any]) -> Step:
        return Step(function, asked, cache, by_name, at_most)

    return declare if function is None else declare(function)


class Pipeline:
    """A function that calls steps."""

    def __init__(self, function: Callable[..., Any], tags: dict[str, str]) -> None:
        if not hasattr(function, "__code__"):
            raise PlatformError(f"@pipeline takes a function, not {function!r}; it is named after that function")
        functools.update_wrapper(self, function, updated=())
        self.function = function
        self.name: str = function.__name__
        self.tags = tags

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        """Runs the pipeline: in this run of the platform, as a new run of it, or without one in this process."""
        script.stop_if_defining()
        called.add(self.name)
        if _process.pipeline is not None:
            return self.function(*args, **kwargs)
        arguments = script.command_line.arguments(self, args, kwargs)
        run = _settings.platform_run()
        if run is not None and run.startswith("run-"):
            from .remote import Remote

            return Remote(self, run).drive(arguments)
        if run is None and _settings.server() is not None:
            if hasattr(sys.modules["__main__"], "__file__"):
                from .submission import submit

                return submit(self, arguments)
            say(f"pipeline {self.name} runs in this process: to run it on the platform, put it into a file")
        from .local import Local

        return Local(self).drive(arguments)

    def __repr__(self) -> str:
        return f"<pipeline {self.name}>"


def pipeline(function: Optional[Callable[..., Any]] = None, *, tags: Optional[Mapping[str, Any]] = None) -> Any:
    """Makes a function a pipeline: `@pipeline`, or with the cost tags of all its runs `@pipeline(tags={"team": "a"})`."""
    try:
        cleaned = options.tags_of({} if tags is None else tags)
    except ValueError as wanted:
        raise PlatformError(f"@pipeline(tags={tags!r}) is not valid; expected {wanted}") from None

    def declare(function: Callable[..., Any]) -> Pipeline:
        return Pipeline(function, cleaned)

    return declare if function is None else declare(function)
