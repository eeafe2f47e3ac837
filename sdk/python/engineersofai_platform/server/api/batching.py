"""The model's calls: each answers all requests that wait by then.

A model takes hardly longer for twenty rows than for one. So requests do not wait for each other, but together: the
model's next call has the rows of all of them, and nothing is ever held back to wait for more. That is only done where
each row's answer does not depend on the others'.

Texts take many steps each. A text that is complete is answered at once, and one that waits joins between two steps.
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


# Most requests are answered sooner, and watching a connection costs more than a row does.
DISCONNECT_CHECK_SECONDS = 0.25


class Disconnected(Exception):
    """The caller has gone while the request waited."""


class _PendingRequest:
    """One request's rows, and whoever waits for their answer."""

    def __init__(
        self, part: Any, rows: int, outputs: tuple[str, ...], finish: Callable[[dict[str, Any]], Any], key: object
    ) -> None:
        self.part = part
        self.rows = rows
        self.outputs = outputs
        self.finish = finish
        # What can go into one call has the same.
        self.key = key
        self.loop = asyncio.get_running_loop()
        self.future: asyncio.Future[Any] = self.loop.create_future()
        # How a language model writes, where the part is texts to write and no rows.
        self.sampling: dict[str, Any] | None = None
        self.result: Any = None
        self.error: BaseException | None = None
        self.is_disconnected = False

    def watch(self, wait_for_disconnect: Callable[[], Awaitable[Any]]) -> None:
        """Notes when the caller has gone. The request still waits for its turn, so that a model that hangs is noticed."""
        watching = asyncio.ensure_future(wait_for_disconnect())
        watching.add_done_callback(lambda _: setattr(self, "is_disconnected", True))
        self.future.add_done_callback(lambda _: watching.cancel())


def _resolve_futures(completed: list[_PendingRequest]) -> None:
    """In the event loop: wakes everybody who waits."""
    for request in completed:
        if request.future.done():
            # Nobody waits any more.
            continue
        if request.error is not None:
            request.future.set_exception(request.error)
        else:
            request.future.set_result(request.result)


class Batcher:
    """Asks a model in threads of its own, so that the event loop keeps every connection alive."""

    def __init__(self, model: Model, concurrency: int) -> None:
        self._model = model
        # What the event loop has read, and what the model's threads have yet to take.
        self._incoming: list[_PendingRequest] = []
        self._waiting: deque[_PendingRequest] = deque()
        self._changed = threading.Condition()
        # When a call last ended, or told a part of its answer, for whoever judges whether the model hangs.
        self.ended = time.monotonic()
        for _ in range(concurrency):
            threading.Thread(target=self._loop, name="model", daemon=True).start()

    async def predict(
        self,
        part: Any,
        rows: int,
        finish: Callable[[dict[str, Any]], Any],
        outputs: tuple[str, ...] = (PREDICTIONS,),
        wait_for_disconnect: Optional[Callable[[], Awaitable[Any]]] = None,
    ) -> Any:
        """What `finish` makes of the answers to these rows, by the names of the outputs.

        `leaves` returns when the caller has gone: rows that still wait then are not given to the model.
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
        """What a language model writes after some prompts."""
        # Whoever gives a seed wants the same text again, and what it is written with changes it.
        key = object() if "seed" in options else tuple(sorted(options.items()))
        request = _PendingRequest(texts, len(texts), (), lambda _: [text.written for text in texts], key)
        request.sampling = options
        return await self._wait_for(request)  # type: ignore[no-any-return]

    async def _wait_for(self, request: _PendingRequest) -> Any:
        self._incoming.append(request)
        if len(self._incoming) == 1:
            # Once the event loop has read all that has come by now: else the first would go by itself.
            request.loop.call_soon(self._enqueue)
        return await request.future

    def _enqueue(self) -> None:
        with self._changed:
            if not self._waiting:
                self.ended = max(self.ended, time.monotonic())
            self._waiting.extend(self._incoming)
            self._changed.notify(len(self._incoming))
        self._incoming.clear()

    def _loop(self) -> None:
        while True:
            with self._changed:
                while not self._waiting:
                    self._changed.wait()
                batch = self._next_batch()
            if batch[0].sampling is None:
                self._predict_connected(batch)
                self._complete(batch)
            else:
                self._generate(batch, is_open=True)
            # Else they stay in memory until somebody asks again.
            del batch

    def _next_batch(self) -> list[_PendingRequest]:
        """The first that waits, and all others that can go with it."""
        first = self._waiting.popleft()
        batch, rows, left = [first], first.rows, []
        language = self._model.predictor.language
        limit = self._model.max_batch_rows if first.sampling is None else MAX_BATCH_TEXTS
        while self._waiting and rows < limit:
            pending = self._waiting.popleft()
            fits = pending.key == first.key and rows + pending.rows <= limit
            if fits and first.sampling is not None:
                assert language is not None
                fits = language.can_join([text for request in batch for text in request.part], pending.part)
            if fits:
                batch.append(pending)
                rows += pending.rows
            else:
                left.append(pending)
        self._waiting.extendleft(reversed(left))
        return batch

    def _complete(self, completed: list[_PendingRequest]) -> None:
        self.ended = time.monotonic()
        with contextlib.suppress(RuntimeError):
            # The loop is closed when the server has ended.
            completed[0].loop.call_soon_threadsafe(_resolve_futures, completed)

    def _generate(self, batch: list[_PendingRequest], is_open: bool) -> None:
        """Answers each as soon as its texts are complete. If `is_open`, also requests that come meanwhile."""
        language, key, options = self._model.predictor.language, batch[0].key, batch[0].sampling
        assert language is not None and options is not None

        def more(texts: list[Generation]) -> list[Generation]:
            with self._changed:
                # Only the first that waits may join: else a request of another kind would wait for ever.
                first = self._waiting[0] if is_open and self._waiting else None
                if first is None or first.key != key or not language.can_join(texts, first.part):
                    return []
                batch.append(self._waiting.popleft())
                return list(first.part)

        def complete_finished() -> None:
            for request in [request for request in batch if all(text.written for text in request.part)]:
                batch.remove(request)
                request.result = request.finish({})
                self._complete([request])

        try:
            language.write([text for request in batch for text in request.part], options, more, complete_finished)
        except Exception as error:  # the model's own code may raise anything
            complete_finished()
            if len(batch) > 1:
                # The others go on from where they are, without the text that the model does not take.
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
        try:
            predictions = self._model.predict_batch([request.part for request in batch], batch[0].outputs)
            parts = _split(predictions, [request.rows for request in batch])
        except Exception as error:  # the model's own code may raise anything
            if len(batch) == 1:
                batch[0].error = error
                return
            # One of them has a row that the model does not take, and the others must not suffer from it.
            middle = len(batch) // 2
            self._predict(batch[:middle])
            self._predict(batch[middle:])
            return
        for request, part in zip(batch, parts):
            try:
                request.result = request.finish(part)
            except Exception as error:  # an answer that has no JSON
                request.error = error


def _split(predictions: dict[str, Any], rows: list[int]) -> list[dict[str, Any]]:
    """Each request's part of the answers."""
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
