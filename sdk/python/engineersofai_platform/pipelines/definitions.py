"""The objects that `@step` and `@pipeline` wrap a function in."""

from __future__ import annotations

import abc
import functools

from .. import _process
from .._errors import PlatformError

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator
    from typing import Any, Optional

    # The arguments of one call, positional and by keyword.
    Call = tuple[tuple[Any, ...], dict[str, Any]]

# Names of the steps and pipelines whose functions this process has used.
called: set[str] = set()


class Step:
    """A function that a pipeline executes as a separate run. Outside a pipeline it is called directly."""

    def __init__(
        self,
        function: Callable[..., Any],
        resources: dict[str, Any],
        cache: bool = True,
        by_name: Iterable[str] = (),
        at_most: Optional[int] = None,
    ) -> None:
        if not hasattr(function, "__code__"):
            raise PlatformError(f"@step takes a function, not {function!r}; pass options by keyword: @step(gpus=1)")
        if at_most is not None and (type(at_most) is not int or at_most < 1):
            raise PlatformError(f"@step(max_concurrent={at_most!r}) is not valid; expected a positive integer")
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
        """In a pipeline: runs the step, waits for it, and returns its `Result`."""
        return self._run([(args, kwargs)], 1)[0]

    def map(self, *args: Any, **kwargs: Any) -> list[Any]:
        """Runs the step once per item of its list, range or generator arguments. Other arguments go to every run.

        Several lists are combined as with `zip`. To pass an entire list to every run, make it a tuple.
        """
        lists = {index: list(value) for index, value in [*enumerate(args), *kwargs.items()] if _is_mapped(value)}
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
                own = {index: items[at] for index, items in lists.items()}
                yield (
                    tuple(own.get(index, value) for index, value in enumerate(args)),
                    {name: own.get(name, value) for name, value in kwargs.items()},
                )

        return self._run(calls(), lengths[0])

    def _run(self, calls: Iterable[Call], count: int) -> list[Any]:
        driver = _process.pipeline
        if driver is None or driver.is_in_step():
            return [self.function(*args, **kwargs) for args, kwargs in calls]
        results: list[Any] = driver.run(self, calls, count)
        return results

    def __reduce__(self) -> str:
        return self.function.__qualname__

    def __repr__(self) -> str:
        return f"<step {self.name}>"


def _is_mapped(value: Any) -> bool:
    return isinstance(value, (list, range)) or hasattr(value, "__next__")


class PipelineDefinition(abc.ABC):
    """A function that calls steps."""

    def __init__(self, function: Callable[..., Any], tags: dict[str, str]) -> None:
        if not hasattr(function, "__code__"):
            raise PlatformError(f"@pipeline takes a function, not {function!r}; pipelines are named after functions")
        functools.update_wrapper(self, function, updated=())
        self.function = function
        self.name: str = function.__name__
        self.tags = tags

    @abc.abstractmethod
    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        """Runs the pipeline."""
