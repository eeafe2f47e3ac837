"""The routes: `/predict` for people, the Open Inference Protocol for programs, health and metrics."""

from __future__ import annotations

import contextlib
import re
import time
import uuid

import anyio
import anyio.to_thread
from prometheus_client import CollectorRegistry, Counter, Gauge, Histogram, generate_latest
from starlette.applications import Starlette
from starlette.requests import ClientDisconnect, Request
from starlette.responses import JSONResponse, Response
from starlette.routing import Route

from ..._models.signatures import plain
from ..._version import __version__
from ..model import PREDICTIONS, PROBABILITIES
from ..monitoring import labels
from ..monitoring.drift_monitor import Recording, Watch
from ..schema import inputs
from ..schema.inputs import Refused
from . import csv_rows, openai, tensors
from .batching import Calls, Left
from .bodies import TooLarge, UnknownEncoding, parsed, unpacked

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator
    from typing import Any, Optional

    from starlette.types import ASGIApp, Receive, Scope, Send

    from ..model import Model

    Answer = Callable[[Request], Awaitable[Response]]

REQUEST_ID = "x-request-id"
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


def _csv(request: Request, model: Model, content: bytes, label: Optional[str] = None) -> Optional[csv_rows.CsvRows]:
    """The rows of a CSV request; None for any other."""
    if not csv_rows.is_csv(request.headers.get("content-type", "")):
        return None
    signature = csv_rows.with_empty_texts(model.inputs, model.reference)
    return csv_rows.read(content, signature, request.query_params.getlist("input_column"), label)


def application(serving: Serving) -> ASGIApp:
    """Every route."""

    def named(model: Model, request: Request) -> None:
        name, version = request.path_params["name"], request.path_params.get("version", model.version)
        if (name, version) != (model.name, model.version):
            raise NotServed(f"{name} {version} is not served here; {serving.title()} is")

    async def live(request: Request) -> Response:
        return JSONResponse({"live": True})

    async def ready(request: Request) -> Response:
        serving.ready()
        return JSONResponse({"ready": True})

    async def server(request: Request) -> Response:
        return JSONResponse({"name": "platform-server", "version": __version__, "extensions": [tensors.BINARY]})

    async def metadata(request: Request) -> Response:
        model = serving.ready()
        named(model, request)
        probabilities = []
        if model.answering.probabilities is not None:
            probabilities = [{"name": "predict_proba", "datatype": "FP64", "shape": [-1, -1]}]
        return JSONResponse(
            {
                "name": model.name,
                "versions": [model.version],
                "platform": model.framework,
                "inputs": tensors.taken(model.inputs),
                "outputs": tensors.described(model.outputs, "output") + probabilities,
            }
        )

    async def model_ready(request: Request) -> Response:
        model = serving.ready()
        named(model, request)
        return JSONResponse({"name": model.name, "ready": True})

    async def infer(request: Request) -> Response:
        def read(model: Model, content: Any) -> Asked:
            named(model, request)
            asked = tensors.Request(content, request.headers.get(tensors.JSON_LENGTH), model.inputs)
            # What each output is of the model's: the names that MLServer has for them are known, too.
            known = {"output": PREDICTIONS, "predict": PREDICTIONS}
            if model.answering.probabilities is not None:
                known.update(predict_proba=PROBABILITIES, probabilities=PROBABILITIES)
            outputs = {name: known.get(name) for name in asked.outputs or ["output"]}
            unknown = [name for name, output in outputs.items() if output is None]
            named_by_model = (model.outputs or {}).get("kind") in ("mapping", "table")
            if unknown and not named_by_model:
                raise Refused(f"the model has no output {unknown[0]!r}; expected one of {', '.join(known)}")

            def finish(answers: dict[str, Any]) -> Any:
                found: list[dict[str, Any]] = []
                for name, output in outputs.items():
                    found += tensors.outputs(answers[output or PREDICTIONS], name)
                if named_by_model and unknown:
                    found = [one for one in found if one["name"] in asked.outputs]
                if serving.watch is not None and PREDICTIONS in answers:
                    serving.watch.see(asked.rows, answers[PREDICTIONS])
                told: dict[str, Any] = {"model_name": model.name, "model_version": model.version, "outputs": found}
                if warnings := model.warnings(asked.rows):
                    told["parameters"] = {"warning": "; ".join(warnings)}
                if asked.id is not None:
                    told = {"id": asked.id, **told}
                return tensors.packed(told, asked.outputs, asked.is_binary)

            return Asked(asked.rows, finish, tuple(dict.fromkeys(one or PREDICTIONS for one in outputs.values())))

        body, json_length = await serving.answer(request, read)
        if json_length is None:
            return Response(body, media_type="application/json")
        return Response(body, headers={tensors.JSON_LENGTH: str(json_length)}, media_type="application/octet-stream")

    def predicted(model: Model, rows: list[Any], is_watched: bool, outputs: tuple[str, ...] = (PREDICTIONS,)) -> Asked:
        def finish(answers: dict[str, Any]) -> Any:
            told = {name: plain(answer) for name, answer in answers.items()}
            if serving.watch is not None and is_watched:
                serving.watch.see(rows, told[PREDICTIONS])
            if PROBABILITIES in told:
                told["classes"] = model.classes
            if warnings := model.warnings(rows):
                told["warnings"] = warnings
            return {**told, "model": model.name, "version": model.version}

        return Asked(rows, finish, outputs)

    async def predict(request: Request) -> Response:
        def read(model: Model, content: Any) -> Asked:
            outputs: tuple[str, ...] = (PREDICTIONS,)
            if request.query_params.get(PROBABILITIES, "false") not in ("false", "0"):
                if model.answering.probabilities is None:
                    raise Refused(
                        f"{model.name} does not return probabilities; remove ?{PROBABILITIES} from the request"
                    )
                outputs = (PREDICTIONS, PROBABILITIES)
            if table := _csv(request, model, content):
                return predicted(model, table.rows, True, outputs).with_notes(table.notes)
            return predicted(model, inputs.rows_of(parsed(content), model.taken), True, outputs)

        return JSONResponse(await serving.answer(request, read))

    async def example(request: Request) -> Response:
        def read(model: Model, content: Any) -> Asked:
            if model.example is None:
                raise NotServed(f"{serving.title()} cannot be validated: {model.untried}")
            # The platform asks for these, and nobody learns from them what people ask.
            return predicted(model, inputs.rows_of(inputs.example_body(model.example)), False)

        return JSONResponse(await serving.answer(request, read))

    async def labelled(request: Request) -> Response:
        def read(model: Model, content: Any) -> Asked:
            table = _csv(request, model, content, request.query_params.get("label_column", ""))
            body, true = (table.rows, table.labels) if table else labels.split(parsed(content))
            rows = inputs.rows_of(body, model.taken)
            new_classes = request.query_params.getlist("new_class")
            classes = labels.known_classes(model.classes, new_classes)
            labels.check(true, len(rows), classes)

            def finish(answers: dict[str, Any]) -> Any:
                measured = serving.accuracy.add(plain(answers[PREDICTIONS]), true, classes or new_classes)
                return {**measured, "model": model.name, "version": model.version}

            return Asked(rows, finish).with_notes(table.notes) if table else Asked(rows, finish)

        return JSONResponse(await serving.answer(request, read))

    async def openapi(request: Request) -> Response:
        model = serving.ready()
        return JSONResponse(_openapi(model, _address(model, request)))

    async def metrics(request: Request) -> Response:
        return Response(generate_latest(serving.registry), media_type="text/plain; version=0.0.4")

    def route(path: str, answer: Answer, method: str = "GET") -> Route:
        return Route(path, _answered(serving, path, answer), methods=[method])

    asked = _answered(serving, "/predict", predict)
    others = Starlette(
        routes=[
            Route("/predict", asked, methods=["POST"]),
            # The path of MLflow's scoring server.
            route("/invocations", predict, "POST"),
            route("/example", example, "POST"),
            route("/labels", labelled, "POST"),
            route("/openapi.json", openapi),
            route("/metrics", metrics),
            *(route(path, answer, method) for path, method, answer in openai.routes(serving)),
            route("/v2", server),
            route("/v2/health/live", live),
            route("/v2/health/ready", ready),
            *(
                made
                for place in ("/v2/models/{name}", "/v2/models/{name}/versions/{version}")
                for made in (
                    route(place, metadata),
                    route(place + "/ready", model_ready),
                    route(place + "/infer", infer, "POST"),
                )
            ),
        ]
    )

    async def direct(scope: Scope, receive: Receive, send: Send) -> None:
        # The one route that is asked thousands of times a second does without looking for it.
        if scope.get("path") != "/predict" or scope.get("method") != "POST":
            await others(scope, receive, send)
            return
        response = await asked(Request(scope, receive))
        await response(scope, receive, send)

    return direct


def _answered(serving: Serving, path: str, answer: Answer) -> Answer:
    """Counts a route's requests, names each, and puts every error into one shape."""

    def failed(words: str, status: int, headers: Optional[dict[str, str]] = None) -> Response:
        # OpenAI's clients look for the words in an object.
        kind = "invalid_request_error" if status < 500 else "server_error"
        error = {"message": words, "type": kind, "param": None, "code": None} if path.startswith("/v1/") else words
        return JSONResponse({"error": error}, status, headers)

    async def endpoint(request: Request) -> Response:
        given = request.headers.get(REQUEST_ID, "")
        name = given if re.fullmatch(r"[A-Za-z0-9._-]{1,128}", given) else uuid.uuid4().hex
        began = time.perf_counter()
        with serving.in_flight.track_inprogress():
            try:
                response = await answer(request)
            except Refused as error:
                response = failed(str(error), 400)
            except NotServed as error:
                response = failed(str(error), 404)
            except TooLarge as error:
                response = failed(str(error), 413)
            except UnknownEncoding as error:
                response = failed(str(error), 415, {"accept-encoding": "gzip, deflate"})
            except (ClientDisconnect, Left):
                # Nobody hears it, and it is no failure of the model's.
                response = Response(status_code=499)
            except Unavailable as error:
                # The one answer with this header: the model was not asked, so another may be.
                response = failed(str(error), 503, {"retry-after": "1"})
            except Exception as error:  # the model's own code may raise anything
                words = f"the model failed on this input: {type(error).__name__}: {error}"
                response = failed(words, 500)
        response.headers[REQUEST_ID] = name
        serving.requests.labels(path, str(response.status_code)).inc()
        serving.seconds.labels(path).observe(time.perf_counter() - began)
        return response

    return endpoint


def _address(model: Model, request: Request) -> str:
    """Where this version answers, as whoever asks reaches it."""
    host = request.headers.get("x-forwarded-host", "")
    if not re.fullmatch(r"[A-Za-z0-9.:\[\]_-]+", host):
        return str(request.base_url).rstrip("/") if request.headers.get("host") else "/"
    # The gateway has it below the model's name.
    scheme = "https" if request.headers.get("x-forwarded-proto") == "https" else "http"
    return f"{scheme}://{host}/{model.name}/v{model.version}"


def _openapi(model: Model, address: str) -> dict[str, Any]:
    """What `/predict` takes and answers, read off the model's signature."""
    row = inputs.schema(model.inputs)
    rows = {"type": "array", "items": row, "minItems": 1}
    taken: dict[str, Any] = {"schema": {"oneOf": [rows, {"type": "object", "properties": {"rows": rows}}]}}
    if model.example is not None:
        taken["example"] = inputs.example_body(model.example)
    error = {"schema": {"type": "object", "properties": {"error": {"type": "string"}}}}
    answered: dict[str, Any] = {
        "type": "object",
        "properties": {
            "predictions": {"type": "array"},
            "warnings": {"type": "array", "items": {"type": "string"}},
            "model": {"type": "string"},
            "version": {"type": "string"},
        },
    }
    parameters = []
    if model.answering.probabilities is not None:
        asks = "also return the probability of each class"
        parameters = [{"name": PROBABILITIES, "in": "query", "schema": {"type": "boolean"}, "description": asks}]
        answered["properties"].update({PROBABILITIES: {"type": "array"}, "classes": {"type": "array"}})
    refused = {"description": "the input does not match the model's signature", "content": {"application/json": error}}
    return {
        "openapi": "3.1.0",
        "info": {"title": model.name, "version": model.version},
        "servers": [{"url": address}],
        "paths": {
            "/predict": {
                "post": {
                    "summary": f"Predictions of {model.name}",
                    "parameters": parameters,
                    "requestBody": {"required": True, "content": {"application/json": taken}},
                    "responses": {
                        "200": {
                            "description": "one prediction for each row",
                            "content": {"application/json": {"schema": answered}},
                        },
                        "400": refused,
                    },
                }
            }
        },
    }
