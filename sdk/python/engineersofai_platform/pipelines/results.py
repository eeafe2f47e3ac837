"""What a pipeline gets from a step: a reference to its value, or its exception."""

from __future__ import annotations

import sys

from .._errors import PlatformError
from .values import Decoder, Encoder, Reference, stored_in

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from typing import Any, Optional

    from .._registered import ModelVersion


class StepFailed(PlatformError):
    """A step failed. Where possible, this is also an instance of the exception class that the step raised."""

    # The step's run id and traceback. The traceback is empty if no exception was raised, as after a timeout.
    run = ""
    traceback = ""

    def __str__(self) -> str:
        return str(self.args[0])


def failure(message: str, run: str, traceback: str, kind: Any) -> StepFailed:
    """Builds a `StepFailed` that also inherits from `kind`, so that `except ValueError` works across runs."""
    error: StepFailed = StepFailed()
    if isinstance(kind, type) and issubclass(kind, Exception) and not issubclass(StepFailed, kind):
        try:
            both: Any = type(f"StepFailed({kind.__name__})", (StepFailed, kind), {})
            error = both.__new__(both)
        except TypeError:
            # Keep the plain `StepFailed` if the step's exception class cannot be subclassed or requires arguments.
            pass
    error.args = (f"{message}\n\n{traceback}".rstrip(),)
    error.run, error.traceback = run, traceback
    return error


def class_named(name: str) -> Any:
    """Resolves `module:name` without importing. The pipeline cannot catch a class that it has not imported."""
    module, _, name = name.partition(":")
    return getattr(sys.modules.get(module), name, None)


def metrics_of(logged: dict[str, Any]) -> dict[str, float]:
    """The metrics of a result, from the latest logged values."""
    return {key: float(value) for key, value in logged.items() if not key.startswith(("system/", "system."))}


class Result(Reference):
    """A reference to a step's return value. Pass it to other steps directly; it is loaded where it is used.

    `value` loads it here, `metrics` and `params` are what the step has logged, `run` is the id of its run, and `cached`
    says whether an earlier pipeline has computed it. Members of a tuple, list or dictionary are results, too.
    """

    __slots__ = ("_resources", "cached", "metrics", "params", "run")

    def __init__(
        self, run: str, metrics: dict[str, float], params: dict[str, Any], cached: bool, resources: dict[str, Any]
    ) -> None:
        self.run = run
        self.metrics = metrics
        self.params = params
        self.cached = cached
        self._resources = resources

    @property
    def value(self) -> Any:
        """The value, loaded into this process."""
        return self.load()

    def load(self, trusted: bool = False) -> Any:
        """Loads and returns the value. Outside a platform run, formats that can run code need `trusted=True`."""
        raise NotImplementedError

    def register(self, name: str, **options: Any) -> ModelVersion:
        """Registers the value as the next version of a model, with the metrics of its step. It is a step itself, so the
        same model is not registered twice. `options` are those of `run.register_model`, and may be results."""
        from .registering import registered

        return registered(self, name, options, self._resources)

    def __getitem__(self, key: Any) -> Result:
        raise NotImplementedError

    def __iter__(self) -> Iterator[Result]:
        raise NotImplementedError

    def __bool__(self) -> bool:
        return bool(self.value)

    def __eq__(self, other: object) -> bool:
        if isinstance(other, Result):
            return self is other
        # Raise instead of returning False, which would silently send the pipeline down the wrong branch.
        raise TypeError(f"{self!r} cannot be compared directly; compare its .value")

    def __hash__(self) -> int:
        return id(self)

    def __reduce__(self) -> Any:
        raise PlatformError("pass a step result directly or in a list, tuple or dict, not in another object")

    def __repr__(self) -> str:
        return f"<result of {self.run}>"

    def _metadata(self) -> tuple[str, dict[str, float], dict[str, Any], bool, dict[str, Any]]:
        return self.run, self.metrics, self.params, self.cached, self._resources


class LocalResult(Result):
    """A value in this process that cannot be stored."""

    __slots__ = ("_value",)

    def __init__(self, value: Any, *metadata: Any) -> None:
        super().__init__(*metadata)
        self._value = value

    def encoded(self, encoder: Encoder) -> Any:
        return encoder.encode(self._value)

    def load(self, trusted: bool = False) -> Any:
        return self._value

    def __getitem__(self, key: Any) -> Result:
        return LocalResult(self._value[key], *self._metadata())

    def __iter__(self) -> Iterator[Result]:
        return (LocalResult(item, *self._metadata()) for item in self._value)


class StoredResult(Result):
    """A value stored on the platform. It is loaded on every access, so that memory use stays constant."""

    __slots__ = ("_expression", "_fetch", "_files", "_is_in_run")

    def __init__(
        self,
        expression: dict[str, Any],
        files: dict[str, int],
        fetch: Callable[[str], str],
        is_in_run: bool,
        *metadata: Any,
    ) -> None:
        super().__init__(*metadata)
        self._expression = expression
        self._files = files
        self._fetch = fetch
        self._is_in_run = is_in_run

    def encoded(self, encoder: Encoder) -> Any:
        encoder.files.update(self._files)
        encoder.needs.append(self.run)
        return self._expression

    def load(self, trusted: bool = False) -> Any:
        return Decoder(self._fetch, self._is_in_run or trusted).decode(self._expression)

    def _members(self) -> tuple[Any, Optional[str]]:
        """Returns the encoded members as a list or dictionary, and the run id that is part of their identity."""
        expression, run = self._expression, None
        while isinstance(expression, dict) and expression.keys() & {"$file", "$part"}:
            if "$part" in expression:
                expression, run = expression["$part"]
            else:
                document = Decoder(self._fetch).document(expression["$file"])
                expression, run = document["value"], document.get("run")
        if isinstance(expression, dict) and "$tuple" in expression:
            return expression["$tuple"], run
        if isinstance(expression, dict) and "$dict" in expression:
            return {Decoder(self._fetch).decode(key): item for key, item in expression["$dict"]}, run
        is_plain_dict = isinstance(expression, dict) and not any(key.startswith("$") for key in expression)
        if not is_plain_dict and not isinstance(expression, list):
            raise TypeError(f"{self!r} cannot be indexed or unpacked without loading it; use its .value")
        return expression, run

    def _part(self, expression: Any, run: Optional[str]) -> Result:
        files = dict(stored_in(expression))
        return StoredResult({"$part": [expression, run]}, files, self._fetch, self._is_in_run, *self._metadata())

    def __getitem__(self, key: Any) -> Result:
        members, run = self._members()
        return self._part(members[key], run)

    def __iter__(self) -> Iterator[Result]:
        members, run = self._members()
        if isinstance(members, dict):
            members = [Encoder(None).encode(key) for key in members]
        return (self._part(member, run) for member in members)
