"""Requests that wait are answered together, and each as if it had come alone."""

from __future__ import annotations

import asyncio
import threading

import numpy
import pytest

from engineersofai_platform.server.answering import Answering
from engineersofai_platform.server.api import batching as calls_module
from engineersofai_platform.server.api.batching import Calls, Left
from engineersofai_platform.server.model import PREDICTIONS, Model


class Sums:
    """Remembers what it was called with, and lets nobody past before it is told to."""

    def __init__(self):
        self.calls, self.begun, self.goes = [], threading.Event(), threading.Event()

    def predict(self, rows):
        self.begun.set()
        self.goes.wait()
        self.calls.append(len(rows))
        if (rows < 0).any():
            raise ValueError("below nought")
        return rows.sum(axis=1)


def model_of(predict, example, answers_rows_alone=True):
    model = Model({}, Answering(predict, answers_rows_alone=answers_rows_alone), numpy.array(example).tolist())
    described = {"kind": "tensor", "dtype": "float64", "shape": [-1, *[-1] * (numpy.ndim(example) - 1)]}
    model.taken = type(model.taken)(described)
    return model


def ask_all(sums, requests, **options):
    """Answers to requests of which the first is being answered when the others come."""
    sums.goes.set()
    model = model_of(sums.predict, [[1.0, 2.0]], **options)
    model.try_out()
    sums.begun.clear()
    sums.goes.clear()
    sums.calls.clear()

    async def run():
        calls = Calls(model, 1)

        async def ask(rows):
            return await calls.ask(model.taken.read(rows), len(rows), lambda told: told[PREDICTIONS].tolist())

        first = asyncio.ensure_future(ask(requests[0]))
        while not sums.begun.is_set():
            await asyncio.sleep(0)
        others = [asyncio.ensure_future(ask(rows)) for rows in requests[1:]]
        while len(calls._waiting) < len(others):
            await asyncio.sleep(0)
        sums.goes.set()
        return await asyncio.gather(first, *others, return_exceptions=True)

    return asyncio.run(run())


def test_all_that_waits_is_answered_by_the_next_call():
    sums, requests = Sums(), [[[place, 1.0]] * (1 + place % 3) for place in range(20)]
    answers = ask_all(sums, requests)
    assert answers == [[place + 1.0] * (1 + place % 3) for place in range(20)]
    assert sums.calls == [1, sum(map(len, requests)) - 1]


def test_the_rows_of_a_caller_who_has_left_never_reach_the_model(monkeypatch):
    monkeypatch.setattr(calls_module, "WATCHED_AFTER_SECONDS", 0)
    sums = Sums()
    model = model_of(sums.predict, [[1.0, 2.0]])

    async def run():
        calls, has_left = Calls(model, 1), asyncio.Event()

        def ask(rows, leaves):
            part = model.taken.read(rows)
            asked = calls.ask(part, len(rows), lambda told: told[PREDICTIONS].tolist(), leaves=leaves)
            return asyncio.ensure_future(asked)

        begun = ask([[1.0, 1.0]], has_left.wait)
        while not sums.begun.is_set():
            await asyncio.sleep(0)
        gone, staying = ask([[2.0, 2.0]] * 5, has_left.wait), ask([[3.0, 3.0]] * 2, asyncio.Event().wait)
        has_left.set()
        while not any(one.has_left for one in calls._waiting):
            await asyncio.sleep(0)
        sums.goes.set()
        with pytest.raises(Left):
            await gone
        return await asyncio.gather(begun, staying)

    assert asyncio.run(run()) == [[2.0], [6.0, 6.0]]
    assert sums.calls == [1, 2]


def test_a_row_that_the_model_does_not_take_fails_its_own_request_alone():
    sums, requests = Sums(), [[[place, 1.0]] for place in range(16)]
    requests[5] = [[-1.0, 1.0]]
    answers = ask_all(sums, requests)
    assert isinstance(answers[5], ValueError)
    assert [answer for place, answer in enumerate(answers) if place != 5] == [[n + 1.0] for n in range(16) if n != 5]
    assert len(sums.calls) < 12, "not each by itself"


def test_rows_of_different_shapes_go_apart():
    sums = Sums()
    answers = ask_all(sums, [[[1.0]], [[1.0, 2.0]], [[1.0, 2.0, 3.0]], [[2.0, 2.0]]])
    assert answers == [[1.0], [3.0], [6.0], [4.0]] and sums.calls == [1, 2, 1]


def test_a_model_that_is_not_known_to_answer_rows_alone_is_asked_for_each_request():
    sums = Sums()
    assert ask_all(sums, [[[1.0, 2.0]]] * 4, answers_rows_alone=False) == [[3.0]] * 4
    assert sums.calls == [1] * 4


def test_a_model_that_hangs_takes_no_more_requests_and_one_that_is_only_busy_does():
    from engineersofai_platform.server.api.service import HANGS_FROM, Serving, Unavailable

    serving = Serving(concurrency=1, largest_body_bytes=1, drift_seconds=0)
    serving.serve(model_of(lambda rows: rows, [[1.0]]))
    serving.under_way = HANGS_FROM + 1
    assert serving.ready() is serving.model
    serving.calls.ended -= 60
    with pytest.raises(Unavailable, match=f"{HANGS_FROM + 1} requests are queued, and none has completed for 60 s"):
        serving.ready()
    serving.under_way = 1
    assert serving.ready() is serving.model, "a long answer may be all that it has to do"


@pytest.mark.parametrize(
    ("predict", "does"),
    [
        (lambda rows: rows * 2, True),
        (lambda rows: rows - rows.mean(axis=0), False),
        (lambda rows: rows.sum(), False),
        (lambda rows: numpy.zeros(len(rows)), False),
    ],
)
def test_a_network_is_tried_for_whether_rows_change_each_others_answers(predict, does):
    model = model_of(predict, [[1.0, 2.0]], answers_rows_alone=None)
    model.try_out()
    assert (model.most_rows_together > 1) == does
