"""Dynamic batching: each model call handles all requests that are queued at that moment.

A model takes little longer for twenty rows than for one. Requests are never delayed to fill a batch, and are batched
only if each row's prediction is independent of the other rows.

Text generation uses continuous batching: a finished text is returned at once, and queued ones join between tokens.
"""

from __future__ import annotations

import asyncio
import contextlib
import threading
import time
from collections import deque

from ..backends.generation import MAX_BATCH_TEXTS
from ..model import PREDICTIONS

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable
    from typing import Any, Optional

    from ..backends.detokenizer import Completion, Generation
    from ..model import Model


# Delay before watching for a disconnect. Most requests finish sooner, and watching costs more than a prediction.
DISCONNECT_CHECK_SECONDS = 0.25


class Disconnected(Exception):
    """The client disconnected while its request was queued."""


class _PendingRequest:
    """A queued request, and the future for its result."""

    def __init__(
        self, part: Any, rows: int, outputs: tuple[str, ...], finish: Callable[[dict[str, Any]], Any], key: object
    ) -> None:
        self.part = part
        self.rows = rows
        self.outputs = outputs
        self.finish = finish
        # Only requests with equal keys can share a batch.
        self.key = key
        self.loop = asyncio.get_running_loop()
        self.future: asyncio.Future[Any] = self.loop.create_future()
        # Sampling options, if this is a text generation request.
        self.sampling: dict[str, Any] | None = None
        self.result: Any = None
        self.error: BaseException | None = None
        self.is_disconnected = False

    def watch(self, wait_for_disconnect: Callable[[], Awaitable[Any]]) -> None:
        """Flags the request when its client disconnects. It stays queued, so that a stalled model is detected."""
        watching = asyncio.ensure_future(wait_for_disconnect())
        watching.add_done_callback(lambda _: setattr(self, "is_disconnected", True))
        self.future.add_done_callback(lambda _: watching.cancel())


def _resolve_futures(completed: list[_PendingRequest]) -> None:
    """Completes the futures of these requests. Must run in the event loop."""
    for request in completed:
        if request.future.done():
            # Skip cancelled requests.
            continue
        if request.error is not None:
            request.future.set_exception(request.error)
        else:
            request.future.set_result(request.result)


class Batcher:
    """Calls the model in worker threads, so that the event loop stays responsive."""

    def __init__(self, model: Model, concurrency: int) -> None:
        self._model = model
        # New requests collect in `_incoming` on the event loop, and then move to `_waiting` for the workers.
        self._incoming: list[_PendingRequest] = []
        self._waiting: deque[_PendingRequest] = deque()
        self._changed = threading.Condition()
        # When the model last finished a call or streamed a token. Used to detect stalls.
        self.last_progress = time.monotonic()
        # For each worker that is in a model call: when the call began, or last generated a token.
        self._calls: dict[int, float] = {}
        for _ in range(concurrency):
            threading.Thread(target=self._loop, name="model", daemon=True).start()

    def blocked_seconds(self) -> float:
        """Returns the longest time for which a current model call has produced nothing."""
        now = time.monotonic()
        return now - min(self._calls.copy().values(), default=now)

    def _restart_call_timer(self) -> None:
        self._calls[threading.get_ident()] = time.monotonic()

    async def predict(
        self,
        part: Any,
        rows: int,
        finish: Callable[[dict[str, Any]], Any],
        outputs: tuple[str, ...] = (PREDICTIONS,),
        wait_for_disconnect: Optional[Callable[[], Awaitable[Any]]] = None,
    ) -> Any:
        """Queues rows for prediction, and returns the result of `finish` on the outputs by name.

        If `wait_for_disconnect` returns while the rows are still queued, they are not passed to the model.
        """
        request = _PendingRequest(part, rows, outputs, finish, (outputs, self._model.input_schema.shape_of(part)))
        if wait_for_disconnect is None:
            return await self._wait_for(request)
        timer = request.loop.call_later(DISCONNECT_CHECK_SECONDS, request.watch, wait_for_disconnect)
        try:
            return await self._wait_for(request)
        finally:
            timer.cancel()

    async def write(self, texts: list[Generation], options: dict[str, Any]) -> list[Completion]:
        """Queues prompts for generation, and returns their completions."""
        # A seeded request is never batched, because other texts in the batch would change its output.
        key = object() if "seed" in options else tuple(sorted(options.items()))
        request = _PendingRequest(texts, len(texts), (), lambda _: [text.written for text in texts], key)
        request.sampling = options
        return await self._wait_for(request)  # type: ignore[no-any-return]

    async def _wait_for(self, request: _PendingRequest) -> Any:
        self._incoming.append(request)
        if len(self._incoming) == 1:
            # Let the event loop read the other pending requests first, so that they join the same batch.
            request.loop.call_soon(self._enqueue)
        return await request.future

    def _enqueue(self) -> None:
        with self._changed:
            if not self._waiting:
                self.last_progress = max(self.last_progress, time.monotonic())
            self._waiting.extend(self._incoming)
            self._changed.notify(len(self._incoming))
        self._incoming.clear()

    def _loop(self) -> None:
        while True:
            with self._changed:
                while not self._waiting:
                    self._changed.wait()
                batch = self._next_batch()
            self._restart_call_timer()
            if batch[0].sampling is None:
                self._predict_connected(batch)
                self._complete(batch)
            else:
                self._generate(batch, is_open=True)
            del self._calls[threading.get_ident()]
            # Free the batch now, instead of when the next request arrives.
            del batch

    def _next_batch(self) -> list[_PendingRequest]:
        """Dequeues the oldest request and all that can share its batch."""
        first = self._waiting.popleft()
        batch, rows, left = [first], first.rows, []
        generator = self._model.predictor.generator
        limit = self._model.max_batch_rows if first.sampling is None else MAX_BATCH_TEXTS
        while self._waiting and rows < limit:
            pending = self._waiting.popleft()
            fits = pending.key == first.key and rows + pending.rows <= limit
            if fits and first.sampling is not None:
                assert generator is not None
                fits = generator.can_join([text for request in batch for text in request.part], pending.part)
            if fits:
                batch.append(pending)
                rows += pending.rows
            else:
                left.append(pending)
        self._waiting.extendleft(reversed(left))
        return batch

    def _complete(self, completed: list[_PendingRequest]) -> None:
        self.last_progress = time.monotonic()
        with contextlib.suppress(RuntimeError):
            # Ignore the RuntimeError that is raised if the server has stopped and closed its event loop.
            completed[0].loop.call_soon_threadsafe(_resolve_futures, completed)

    def _generate(self, batch: list[_PendingRequest], is_open: bool) -> None:
        """Generates texts, completing each request when it is done. If `is_open`, new requests may join the batch."""
        generator, key, options = self._model.predictor.generator, batch[0].key, batch[0].sampling
        assert generator is not None and options is not None

        def more(texts: list[Generation]) -> list[Generation]:
            with self._changed:
                # Only the head of the queue may join. Otherwise an incompatible request could starve.
                first = self._waiting[0] if is_open and self._waiting else None
                if first is None or first.key != key or not generator.can_join(texts, first.part):
                    return []
                batch.append(self._waiting.popleft())
                return list(first.part)

        def complete_finished() -> None:
            self._restart_call_timer()
            for request in [request for request in batch if all(text.written for text in request.part)]:
                batch.remove(request)
                request.result = request.finish({})
                self._complete([request])

        try:
            generator.write([text for request in batch for text in request.part], options, more, complete_finished)
        except Exception as error:  # the model's own code may raise anything
            complete_finished()
            if len(batch) > 1:
                # Bisect to isolate the failing request. The others continue from their current token.
                for half in (batch[: len(batch) // 2], batch[len(batch) // 2 :]):
                    self._generate(half, is_open=False)
            elif batch:
                batch[0].error = error
                self._complete(batch)

    def _predict_connected(self, batch: list[_PendingRequest]) -> None:
        connected = []
        for request in batch:
            if request.is_disconnected:
                request.error = Disconnected()
            else:
                connected.append(request)
        if connected:
            self._predict(connected)

    def _predict(self, batch: list[_PendingRequest]) -> None:
        self._restart_call_timer()
        try:
            predictions = self._model.predict_batch([request.part for request in batch], batch[0].outputs)
            parts = _split(predictions, [request.rows for request in batch])
        except Exception as error:  # the model's own code may raise anything
            if len(batch) == 1:
                batch[0].error = error
                return
            # Bisect the batch, so that only the request with the bad row fails.
            middle = len(batch) // 2
            self._predict(batch[:middle])
            self._predict(batch[middle:])
            return
        for request, part in zip(batch, parts):
            try:
                request.result = request.finish(part)
            except Exception as error:  # for example, an output that JSON cannot represent
                request.error = error


def _split(predictions: dict[str, Any], rows: list[int]) -> list[dict[str, Any]]:
    """Splits a batch's outputs by request."""
    if len(rows) == 1:
        return [predictions]
    for name, result_for in predictions.items():
        if len(result_for) != sum(rows):
            raise ValueError(f"the model returned {len(result_for)} {name} for {sum(rows)} rows")
    parts, start = [], 0
    for count in rows:
        parts.append({name: _rows(result_for, start, start + count) for name, result_for in predictions.items()})
        start += count
    return parts


def _rows(result_for: Any, start: int, end: int) -> Any:
    return result_for.iloc[start:end] if hasattr(result_for, "iloc") else result_for[start:end]
