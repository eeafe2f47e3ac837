"""State that all routes share: the model, admission control and metrics."""

from __future__ import annotations

import contextlib
import time

import anyio
import anyio.to_thread
from prometheus_client import CollectorRegistry, Counter, Gauge, Histogram
from starlette.requests import Request

from ..model import PREDICTIONS
from ..monitoring import labels
from ..monitoring.drift_monitor import Recording, Watch
from .batching import Calls
from .bodies import TooLarge, unpacked

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator
    from typing import Any, Optional

    from ..model import Model


# Requests with a body that wait or are answered, and what they hold in memory.
MOST_UNDER_WAY = 512
MOST_BYTES_UNDER_WAY = 256 << 20
# Requests that wait while no answer comes for so long say that the model hangs: it must not look as if it served.
HANGS_FROM, HANGS_AFTER_SECONDS = 32, 10.0
# A body that is read in the event loop: a larger one would keep the others waiting.
SMALL_BYTES = 64 << 10


class Unavailable(Exception):
    """There is no model to ask yet, or no more."""


class NotServed(Exception):
    """What was asked for is not here: another model, or an example of one that has none."""


class Serving:
    """What the process serves, and what is counted of it."""

    def __init__(self, concurrency: int, largest_body_bytes: int, drift_seconds: float) -> None:
        self.model: Optional[Model] = None
        self.failure: Optional[str] = None
        self.drains = False
        self.largest_body_bytes = largest_body_bytes
        self.concurrency = concurrency
        self.calls: Optional[Calls] = None
        self.under_way = 0
        self.bytes_under_way = 0
        self.drift_seconds = drift_seconds
        self.watch: Optional[Watch] = None
        self.registry = CollectorRegistry()
        self.recording = Recording()
        self.accuracy = labels.Accuracy(self.recording, self.registry)
        self.requests = Counter(
            "platform_server_requests_total", "Completed requests.", ["route", "status"], registry=self.registry
        )
        self.seconds = Histogram(
            "platform_server_request_seconds", "Request latency in seconds.", ["route"], registry=self.registry
        )
        self.in_flight = Gauge("platform_server_requests_in_flight", "Requests in flight.", registry=self.registry)

    def serve(self, model: Model) -> None:
        """Serves a model from now on, once it has answered what it is known to take."""
        model.try_out()
        if model.reference is not None and self.drift_seconds > 0:
            self.watch = Watch(model.reference, model.taken, self.drift_seconds, self.registry, self.recording)
        self.calls = Calls(model, self.concurrency)
        self.model = model

    def title(self) -> str:
        """Name and version."""
        return f"{self.model.name} {self.model.version}" if self.model else "no model"

    def free(self, own: int = 0) -> Model:
        """The model, while it can take one more request, of which `own` are counted already."""
        if self.model is None:
            raise Unavailable("the model is being loaded")
        if self.under_way - own >= MOST_UNDER_WAY or self.bytes_under_way > MOST_BYTES_UNDER_WAY:
            raise Unavailable(f"{self.under_way - own} requests are already queued")
        assert self.calls is not None
        silent = time.monotonic() - self.calls.ended
        if self.under_way - own >= HANGS_FROM and silent > HANGS_AFTER_SECONDS:
            raise Unavailable(f"{self.under_way - own} requests are queued, and none has completed for {silent:.0f} s")
        return self.model

    def ready(self) -> Model:
        """The model, while requests are welcome."""
        if self.drains:
            raise Unavailable("this server is stopping")
        return self.free()

    async def answer(self, request: Request, read: Callable[[Model, Any], Asked]) -> Any:
        """Answers a request's body, which `read` makes rows of."""

        def taken(model: Model, content: Any) -> tuple[Any, Asked]:
            asked = read(model, content)
            return model.taken.read(asked.rows), asked

        with self._held() as held:
            part, asked = (await self._made(request, taken, held))[0]
            assert self.calls is not None
            # The body is read, so the next message says that the caller has gone.
            return await self.calls.ask(part, len(asked.rows), asked.finish, asked.outputs, request.receive)

    async def made(self, request: Request, make: Callable[[Model, Any], Any]) -> tuple[Any, Model]:
        """What `make` makes of a request's body, and the model that it was made for."""
        with self._held() as held:
            return await self._made(request, make, held)

    async def hold(self, answer: Awaitable[Any]) -> Any:
        """An answer that counts as under way until it is there."""
        with self._held():
            return await answer

    @contextlib.contextmanager
    def _held(self) -> Iterator[list[int]]:
        """Counts a request, and the bytes that are put into the list."""
        held: list[int] = []
        self.under_way += 1
        try:
            yield held
        finally:
            self.under_way -= 1
            self.bytes_under_way -= sum(held)

    async def _made(self, request: Request, make: Callable[[Model, Any], Any], held: list[int]) -> tuple[Any, Model]:
        # The request counts already.
        model = self.free(1)
        content = await self._read(request)
        held.append(len(content))
        self.bytes_under_way += len(content)
        encoding = request.headers.get("content-encoding", "")

        def made() -> Any:
            return make(model, unpacked(content, encoding, self.largest_body_bytes))

        # Others must not wait until a large one is read.
        is_small = len(content) <= SMALL_BYTES and not encoding
        return (made() if is_small else await anyio.to_thread.run_sync(made)), model

    async def _read(self, request: Request) -> bytearray:
        content = bytearray()
        async for chunk in request.stream():
            content += chunk
            if len(content) > self.largest_body_bytes:
                raise TooLarge(self.largest_body_bytes)
        return content


class Asked:
    """Rows of a request, the outputs that it wants, and what makes its answer of them."""

    def __init__(
        self, rows: list[Any], finish: Callable[[dict[str, Any]], Any], outputs: tuple[str, ...] = (PREDICTIONS,)
    ) -> None:
        self.rows = rows
        self.finish = finish
        self.outputs = outputs

    def with_notes(self, notes: list[str]) -> Asked:
        """The same request, whose response also says how its CSV was read."""
        return Asked(self.rows, lambda answers: {**self.finish(answers), "notes": notes}, self.outputs)
