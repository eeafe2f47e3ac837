"""Queued requests are batched without changing their results."""

from __future__ import annotations

import asyncio
import threading

import numpy
import pytest

from engineersofai_platform.server.answering import Predictor
from engineersofai_platform.server.api import batching
from engineersofai_platform.server.api.batching import Batcher, Disconnected
from engineersofai_platform.server.model import PREDICTIONS, Model


class Sums:
    """A model that records its batch sizes, and blocks until `gate` is set."""

    def __init__(self):
        self.calls, self.started, self.gate = [], threading.Event(), threading.Event()

    def predict(self, rows):
        self.started.set()
        self.gate.wait()
        self.calls.append(len(rows))
        if (rows < 0).any():
            raise ValueError("below zero")
        return rows.sum(axis=1)


def model_of(predict, example, is_batch_invariant=True):
    model = Model({}, Predictor(predict, is_batch_invariant=is_batch_invariant), numpy.array(example).tolist())
    described = {"kind": "tensor", "dtype": "float64", "shape": [-1, *[-1] * (numpy.ndim(example) - 1)]}
    model.input_schema = type(model.input_schema)(described)
    return model


def request_all(sums, requests, **options):
    """Sends the first request, queues the others while it runs, and returns all results."""
    sums.gate.set()
    model = model_of(sums.predict, [[1.0, 2.0]], **options)
    model.warm_up()
    sums.started.clear()
    sums.gate.clear()
    sums.calls.clear()

    async def run():
        calls = Batcher(model, 1)

        async def request(rows):
            return await calls.predict(
                model.input_schema.read(rows), len(rows), lambda outputs: outputs[PREDICTIONS].tolist()
            )

        first = asyncio.ensure_future(request(requests[0]))
        while not sums.started.is_set():
            await asyncio.sleep(0)
        others = [asyncio.ensure_future(request(rows)) for rows in requests[1:]]
        while len(calls._waiting) < len(others):
            await asyncio.sleep(0)
        sums.gate.set()
        return await asyncio.gather(first, *others, return_exceptions=True)

    return asyncio.run(run())


def test_queued_requests_share_one_batch():
    sums, requests = Sums(), [[[index, 1.0]] * (1 + index % 3) for index in range(20)]
    answers = request_all(sums, requests)
    assert answers == [[index + 1.0] * (1 + index % 3) for index in range(20)]
    assert sums.calls == [1, sum(map(len, requests)) - 1]


def test_request_of_disconnected_client_never_reaches_the_model(monkeypatch):
    monkeypatch.setattr(batching, "DISCONNECT_CHECK_SECONDS", 0)
    sums = Sums()
    model = model_of(sums.predict, [[1.0, 2.0]])

    async def run():
        calls, is_disconnected = Batcher(model, 1), asyncio.Event()

        def request(rows, wait_for_disconnect):
            part = model.input_schema.read(rows)
            requested = calls.predict(
                part, len(rows), lambda outputs: outputs[PREDICTIONS].tolist(), wait_for_disconnect=wait_for_disconnect
            )
            return asyncio.ensure_future(requested)

        started = request([[1.0, 1.0]], is_disconnected.wait)
        while not sums.started.is_set():
            await asyncio.sleep(0)
        gone, staying = request([[2.0, 2.0]] * 5, is_disconnected.wait), request([[3.0, 3.0]] * 2, asyncio.Event().wait)
        is_disconnected.set()
        while not any(item.is_disconnected for item in calls._waiting):
            await asyncio.sleep(0)
        sums.gate.set()
        with pytest.raises(Disconnected):
            await gone
        return await asyncio.gather(started, staying)

    assert asyncio.run(run()) == [[2.0], [6.0, 6.0]]
    assert sums.calls == [1, 2]


def test_bad_row_fails_only_its_own_request():
    sums, requests = Sums(), [[[index, 1.0]] for index in range(16)]
    requests[5] = [[-1.0, 1.0]]
    answers = request_all(sums, requests)
    assert isinstance(answers[5], ValueError)
    assert [answer for index, answer in enumerate(answers) if index != 5] == [[n + 1.0] for n in range(16) if n != 5]
    assert len(sums.calls) < 12, "not each by itself"


def test_requests_with_different_input_shapes_are_batched_separately():
    sums = Sums()
    answers = request_all(sums, [[[1.0]], [[1.0, 2.0]], [[1.0, 2.0, 3.0]], [[2.0, 2.0]]])
    assert answers == [[1.0], [3.0], [6.0], [4.0]] and sums.calls == [1, 2, 1]


def test_requests_are_not_batched_if_batching_changes_predictions():
    sums = Sums()
    assert request_all(sums, [[[1.0, 2.0]]] * 4, is_batch_invariant=False) == [[3.0]] * 4
    assert sums.calls == [1] * 4


def test_readiness_fails_only_while_a_call_exceeds_the_request_timeout(monkeypatch):
    from engineersofai_platform.server.api.application import application
    from engineersofai_platform.server.api.service import Service

    monkeypatch.setenv("PLATFORM_REQUEST_TIMEOUT_MS", "3600000")
    service = Service(concurrency=1, max_body_bytes=1, drift_seconds=0)
    assert service.request_timeout_seconds == 3600
    sums = Sums()
    service.model = model_of(sums.predict, [[1.0, 2.0]])
    service.batcher = Batcher(service.model, 1)

    async def probe():
        sent = asyncio.Queue()
        scope = {"type": "http", "method": "GET", "path": "/v2/health/ready", "headers": []}
        await application(service)(scope, None, sent.put)
        return (await sent.get())["status"]

    async def scenario():
        rows = service.model.input_schema.read([[1.0, 2.0]])
        call = asyncio.ensure_future(service.batcher.predict(rows, 1, dict))
        await asyncio.to_thread(sums.started.wait)
        assert await probe() == 200

        service.request_timeout_seconds = 0
        assert await probe() == 500

        sums.gate.set()
        await call
        while await probe() != 200:
            await asyncio.sleep(0.01)

    asyncio.run(scenario())


def test_stalled_model_rejects_requests_but_busy_model_does_not():
    from engineersofai_platform.server.api.service import STALL_MIN_REQUESTS, Service, Unavailable

    service = Service(concurrency=1, max_body_bytes=1, drift_seconds=0)
    service.serve(model_of(lambda rows: rows, [[1.0]]))
    service.in_flight = STALL_MIN_REQUESTS + 1
    assert service.ready() is service.model
    service.batcher.last_progress -= 60
    with pytest.raises(
        Unavailable, match=f"{STALL_MIN_REQUESTS + 1} requests are queued, and none has completed for 60 s"
    ):
        service.ready()
    service.in_flight = 1
    assert service.ready() is service.model, "a long answer may be all that it has to do"


@pytest.mark.parametrize(
    ("predict", "does"),
    [
        (lambda rows: rows * 2, True),
        (lambda rows: rows - rows.mean(axis=0), False),
        (lambda rows: rows.sum(), False),
        (lambda rows: numpy.zeros(len(rows)), False),
    ],
)
def test_warm_up_detects_whether_batching_changes_predictions(predict, does):
    model = model_of(predict, [[1.0, 2.0]], is_batch_invariant=None)
    model.warm_up()
    assert (model.max_batch_rows > 1) == does
