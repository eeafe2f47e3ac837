"""State that all routes share: the model, admission control and metrics."""

from __future__ import annotations

import contextlib
import os
import time

import anyio
import anyio.to_thread
from prometheus_client import CollectorRegistry, Counter, Gauge, Histogram
from starlette.requests import Request

from ..model import PREDICTIONS
from ..monitoring import labels
from ..monitoring.drift_monitor import DriftMonitor, ReplicaMetrics
from .batching import Batcher
from .bodies import TooLarge, unpacked

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator
    from typing import Any, Optional

    from ..model import Model


# Limits on queued and running requests, and on the total size of their bodies.
MAX_IN_FLIGHT = 512
MAX_BYTES_IN_FLIGHT = 256 << 20
# With this many queued requests and no progress for this long, the model counts as stalled and not ready.
STALL_MIN_REQUESTS, STALL_SECONDS = 32, 10.0
# Larger bodies are parsed in a worker thread, so that they do not block the event loop.
SMALL_BYTES = 64 << 10


class Unavailable(Exception):
    """The server is loading, overloaded or stopping (503)."""


class NotServed(Exception):
    """The requested model or example does not exist here (404)."""


class Service:
    """The served model, with admission control and request metrics."""

    def __init__(self, concurrency: int, max_body_bytes: int, drift_seconds: float) -> None:
        self.model: Optional[Model] = None
        self.failure: Optional[str] = None
        self.is_draining = False
        self.max_body_bytes = max_body_bytes
        # The gateway's timeout. Outside a deployment, a call may take any time.
        self.request_timeout_seconds = float(os.environ.get("PLATFORM_REQUEST_TIMEOUT_MS") or "inf") / 1000
        self.concurrency = concurrency
        self.batcher: Optional[Batcher] = None
        self.in_flight = 0
        self.bytes_in_flight = 0
        self.drift_seconds = drift_seconds
        self.watch: Optional[DriftMonitor] = None
        self.registry = CollectorRegistry()
        self.recording = ReplicaMetrics()
        self.accuracy = labels.Accuracy(self.recording, self.registry)
        self.requests = Counter(
            "platform_server_requests_total", "Completed requests.", ["route", "status"], registry=self.registry
        )
        self.seconds = Histogram(
            "platform_server_request_seconds", "Request latency in seconds.", ["route"], registry=self.registry
        )
        self.in_flight_gauge = Gauge(
            "platform_server_requests_in_flight", "Requests in flight.", registry=self.registry
        )

    def serve(self, model: Model) -> None:
        """Warms up the model and starts serving it."""
        model.warm_up()
        if model.reference is not None and self.drift_seconds > 0:
            self.watch = DriftMonitor(
                model.reference, model.input_schema, self.drift_seconds, self.registry, self.recording
            )
        self.batcher = Batcher(model, self.concurrency)
        self.model = model

    def title(self) -> str:
        """Returns the model's name and version, for messages."""
        return f"{self.model.name} {self.model.version}" if self.model else "no model"

    def admit(self, own: int = 0) -> Model:
        """Returns the model, or raises Unavailable if overloaded. `own` is 1 if this request is already counted."""
        if self.model is None:
            raise Unavailable("the model is still loading")
        if self.in_flight - own >= MAX_IN_FLIGHT or self.bytes_in_flight > MAX_BYTES_IN_FLIGHT:
            raise Unavailable(f"{self.in_flight - own} requests are already queued")
        assert self.batcher is not None
        silent = time.monotonic() - self.batcher.last_progress
        if self.in_flight - own >= STALL_MIN_REQUESTS and silent > STALL_SECONDS:
            raise Unavailable(f"{self.in_flight - own} requests are queued, and none has completed for {silent:.0f} s")
        return self.model

    def is_hung(self) -> bool:
        """Returns whether a model call has produced nothing for longer than any caller waits."""
        return self.batcher is not None and self.batcher.blocked_seconds() > self.request_timeout_seconds

    def ready(self) -> Model:
        """Returns the model, or raises Unavailable if the server is not ready."""
        if self.is_draining:
            raise Unavailable("this server is stopping")
        return self.admit()

    async def predict(self, request: Request, read: Callable[[Model, Any], InferenceRequest]) -> Any:
        """Parses the request body with `read`, and runs the prediction."""

        def validate(model: Model, content: Any) -> tuple[Any, InferenceRequest]:
            body = read(model, content)
            return model.input_schema.read(body.rows), body

        with self._track() as held:
            part, body = (await self._parse_body(request, validate, held))[0]
            assert self.batcher is not None
            # Pass `receive` to detect a disconnect, the only ASGI message that can follow the body.
            return await self.batcher.predict(part, len(body.rows), body.finish, body.outputs, request.receive)

    async def parse_body(self, request: Request, make: Callable[[Model, Any], Any]) -> tuple[Any, Model]:
        """Parses the request body with `make`. Returns the result and the model."""
        with self._track() as held:
            return await self._parse_body(request, make, held)

    async def track(self, result_for: Awaitable[Any]) -> Any:
        """Awaits `result_for` while counting it as in flight."""
        with self._track():
            return await result_for

    @contextlib.contextmanager
    def _track(self) -> Iterator[list[int]]:
        """Counts a request as in flight. On exit, releases the byte counts added to the yielded list."""
        held: list[int] = []
        self.in_flight += 1
        try:
            yield held
        finally:
            self.in_flight -= 1
            self.bytes_in_flight -= sum(held)

    async def _parse_body(
        self, request: Request, make: Callable[[Model, Any], Any], held: list[int]
    ) -> tuple[Any, Model]:
        # Pass 1 to exclude this request from the limit check, because it is already counted as in flight.
        model = self.admit(1)
        content = await self._read(request)
        held.append(len(content))
        self.bytes_in_flight += len(content)
        encoding = request.headers.get("content-encoding", "")

        def parse_body() -> Any:
            return make(model, unpacked(content, encoding, self.max_body_bytes))

        # Parse large or compressed bodies in a worker thread, so that they do not block the event loop.
        is_small = len(content) <= SMALL_BYTES and not encoding
        return (parse_body() if is_small else await anyio.to_thread.run_sync(parse_body)), model

    async def _read(self, request: Request) -> bytearray:
        content = bytearray()
        async for chunk in request.stream():
            content += chunk
            if len(content) > self.max_body_bytes:
                raise TooLarge(self.max_body_bytes)
        return content


class InferenceRequest:
    """A parsed request: its rows, the requested outputs, and the function that builds the response."""

    def __init__(
        self, rows: list[Any], finish: Callable[[dict[str, Any]], Any], outputs: tuple[str, ...] = (PREDICTIONS,)
    ) -> None:
        self.rows = rows
        self.finish = finish
        self.outputs = outputs

    def with_notes(self, notes: list[str]) -> InferenceRequest:
        """Returns a copy whose response includes notes on how the CSV was read."""
        return InferenceRequest(
            self.rows, lambda predictions: {**self.finish(predictions), "notes": notes}, self.outputs
        )
