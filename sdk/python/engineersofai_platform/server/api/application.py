"""The routes: `/predict` for people, the Open Inference Protocol for programs, health and metrics."""

from __future__ import annotations

import re
import time
import uuid

from prometheus_client import generate_latest
from starlette.applications import Starlette
from starlette.requests import ClientDisconnect, Request
from starlette.responses import JSONResponse, Response
from starlette.routing import Route

from ..._models.signatures import plain
from ..._version import __version__
from ..model import PREDICTIONS, PROBABILITIES
from ..monitoring import labels
from ..schema import inputs
from ..schema.inputs import Refused
from . import csv_rows, openai, tensors
from .batching import Left
from .bodies import TooLarge, UnknownEncoding, parsed
from .service import Asked, NotServed, Serving, Unavailable

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable
    from typing import Any, Optional

    from starlette.types import ASGIApp, Receive, Scope, Send

    from ..model import Model

    Answer = Callable[[Request], Awaitable[Response]]

REQUEST_ID = "x-request-id"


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
