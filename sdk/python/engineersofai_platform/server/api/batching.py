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

from ..backends.generation import MOST_TEXTS_TOGETHER
from ..model import PREDICTIONS

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable
    from typing import Any, Optional

    from ..backends.detokenizer import Text, Written
    from ..model import Model


# Most requests are answered sooner, and watching a connection costs more than a row does.
WATCHED_AFTER_SECONDS = 0.25


class Left(Exception):
    """The caller has gone while the request waited."""


class _Asked:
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
        self.writing: dict[str, Any] | None = None
        self.result: Any = None
        self.error: BaseException | None = None
        self.has_left = False

    def watch(self, leaves: Callable[[], Awaitable[Any]]) -> None:
        """Notes when the caller has gone. The request still waits for its turn, so that a model that hangs is noticed."""
        watching = asyncio.ensure_future(leaves())
        watching.add_done_callback(lambda _: setattr(self, "has_left", True))
        self.future.add_done_callback(lambda _: watching.cancel())


def _tell(answered: list[_Asked]) -> None:
    """In the event loop: wakes everybody who waits."""
    for one in answered:
        if one.future.done():
            # Nobody waits any more.
            continue
        if one.error is not None:
            one.future.set_exception(one.error)
        else:
            one.future.set_result(one.result)


class Calls:
    """Asks a model in threads of its own, so that the event loop keeps every connection alive."""

    def __init__(self, model: Model, concurrency: int) -> None:
        self._model = model
        # What the event loop has read, and what the model's threads have yet to take.
        self._come: list[_Asked] = []
        self._waiting: deque[_Asked] = deque()
        self._changed = threading.Condition()
        # When a call last ended, or told a part of its answer, for whoever judges whether the model hangs.
        self.ended = time.monotonic()
        for _ in range(concurrency):
            threading.Thread(target=self._loop, name="model", daemon=True).start()

    async def ask(
        self,
        part: Any,
        rows: int,
        finish: Callable[[dict[str, Any]], Any],
        outputs: tuple[str, ...] = (PREDICTIONS,),
        leaves: Optional[Callable[[], Awaitable[Any]]] = None,
    ) -> Any:
        """What `finish` makes of the answers to these rows, by the names of the outputs.

        `leaves` returns when the caller has gone: rows that still wait then are not given to the model.
        """
        asked = _Asked(part, rows, outputs, finish, (outputs, self._model.taken.shape_of(part)))
        if leaves is None:
            return await self._wait_for(asked)
        timer = asked.loop.call_later(WATCHED_AFTER_SECONDS, asked.watch, leaves)
        try:
            return await self._wait_for(asked)
        finally:
            timer.cancel()

    async def write(self, texts: list[Text], options: dict[str, Any]) -> list[Written]:
        """What a language model writes after some prompts."""
        # Whoever gives a seed wants the same text again, and what it is written with changes it.
        key = object() if "seed" in options else tuple(sorted(options.items()))
        asked = _Asked(texts, len(texts), (), lambda _: [text.written for text in texts], key)
        asked.writing = options
        return await self._wait_for(asked)  # type: ignore[no-any-return]

    async def _wait_for(self, asked: _Asked) -> Any:
        self._come.append(asked)
        if len(self._come) == 1:
            # Once the event loop has read all that has come by now: else the first would go by itself.
            asked.loop.call_soon(self._hand_over)
        return await asked.future

    def _hand_over(self) -> None:
        with self._changed:
            if not self._waiting:
                self.ended = max(self.ended, time.monotonic())
            self._waiting.extend(self._come)
            self._changed.notify(len(self._come))
        self._come.clear()

    def _loop(self) -> None:
        while True:
            with self._changed:
                while not self._waiting:
                    self._changed.wait()
                taken = self._take()
            if taken[0].writing is None:
                self._answer_who_stayed(taken)
                self._hand_back(taken)
            else:
                self._write(taken, is_open=True)
            # Else they stay in memory until somebody asks again.
            del taken

    def _take(self) -> list[_Asked]:
        """The first that waits, and all others that can go with it."""
        first = self._waiting.popleft()
        taken, rows, left = [first], first.rows, []
        language = self._model.answering.language
        most = self._model.most_rows_together if first.writing is None else MOST_TEXTS_TOGETHER
        while self._waiting and rows < most:
            one = self._waiting.popleft()
            fits = one.key == first.key and rows + one.rows <= most
            if fits and first.writing is not None:
                assert language is not None
                fits = language.can_join([text for asked in taken for text in asked.part], one.part)
            if fits:
                taken.append(one)
                rows += one.rows
            else:
                left.append(one)
        self._waiting.extendleft(reversed(left))
        return taken

    def _hand_back(self, answered: list[_Asked]) -> None:
        self.ended = time.monotonic()
        with contextlib.suppress(RuntimeError):
            # The loop is closed when the server has ended.
            answered[0].loop.call_soon_threadsafe(_tell, answered)

    def _write(self, taken: list[_Asked], is_open: bool) -> None:
        """Answers each as soon as its texts are complete. If `is_open`, also requests that come meanwhile."""
        language, key, options = self._model.answering.language, taken[0].key, taken[0].writing
        assert language is not None and options is not None

        def more(texts: list[Text]) -> list[Text]:
            with self._changed:
                # Only the first that waits may join: else a request of another kind would wait for ever.
                first = self._waiting[0] if is_open and self._waiting else None
                if first is None or first.key != key or not language.can_join(texts, first.part):
                    return []
                taken.append(self._waiting.popleft())
                return list(first.part)

        def answer_complete() -> None:
            for one in [one for one in taken if all(text.written for text in one.part)]:
                taken.remove(one)
                one.result = one.finish({})
                self._hand_back([one])

        try:
            language.write([text for one in taken for text in one.part], options, more, answer_complete)
        except Exception as error:  # the model's own code may raise anything
            answer_complete()
            if len(taken) > 1:
                # The others go on from where they are, without the text that the model does not take.
                for half in (taken[: len(taken) // 2], taken[len(taken) // 2 :]):
                    self._write(half, is_open=False)
            elif taken:
                taken[0].error = error
                self._hand_back(taken)

    def _answer_who_stayed(self, taken: list[_Asked]) -> None:
        stayed = []
        for one in taken:
            if one.has_left:
                one.error = Left()
            else:
                stayed.append(one)
        if stayed:
            self._answer(stayed)

    def _answer(self, taken: list[_Asked]) -> None:
        try:
            answers = self._model.answer([one.part for one in taken], taken[0].outputs)
            parts = _split(answers, [one.rows for one in taken])
        except Exception as error:  # the model's own code may raise anything
            if len(taken) == 1:
                taken[0].error = error
                return
            # One of them has a row that the model does not take, and the others must not suffer from it.
            middle = len(taken) // 2
            self._answer(taken[:middle])
            self._answer(taken[middle:])
            return
        for one, part in zip(taken, parts):
            try:
                one.result = one.finish(part)
            except Exception as error:  # an answer that has no JSON
                one.error = error


def _split(answers: dict[str, Any], rows: list[int]) -> list[dict[str, Any]]:
    """Each request's part of the answers."""
    if len(rows) == 1:
        return [answers]
    for name, answer in answers.items():
        if len(answer) != sum(rows):
            raise ValueError(f"the model returned {len(answer)} {name} for {sum(rows)} rows")
    parts, start = [], 0
    for count in rows:
        parts.append({name: _rows(answer, start, start + count) for name, answer in answers.items()})
        start += count
    return parts


def _rows(answer: Any, start: int, end: int) -> Any:
    return answer.iloc[start:end] if hasattr(answer, "iloc") else answer[start:end]
