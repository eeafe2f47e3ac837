"""The HTTP routes: `/predict`, the Open Inference Protocol, health checks and metrics."""

from __future__ import annotations

import re
import time
import uuid

from prometheus_client import generate_latest
from starlette.applications import Starlette
from starlette.requests import ClientDisconnect, Request
from starlette.responses import JSONResponse, Response
from starlette.routing import Route

from ..._models.signatures import to_jsonable
from ..._version import __version__
from ..model import PREDICTIONS, PROBABILITIES
from ..monitoring import labels
from ..schema import inputs
from ..schema.inputs import InvalidRequest
from . import csv_rows, openai, tensors
from .batching import Disconnected
from .bodies import TooLarge, UnknownEncoding, parsed
from .service import InferenceRequest, NotServed, Service, Unavailable

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable
    from typing import Any, Optional

    from starlette.types import ASGIApp, Receive, Scope, Send

    from ..model import Model

    Handler = Callable[[Request], Awaitable[Response]]

REQUEST_ID = "x-request-id"


def _csv(request: Request, model: Model, content: bytes, label: Optional[str] = None) -> Optional[csv_rows.CsvRows]:
    """Parses a CSV request. Returns None for other content types."""
    if not csv_rows.is_csv(request.headers.get("content-type", "")):
        return None
    signature = csv_rows.with_empty_texts(model.inputs, model.reference)
    return csv_rows.read(content, signature, request.query_params.getlist("input_column"), label)


def application(service: Service) -> ASGIApp:
    """Builds the ASGI application."""

    def named(model: Model, request: Request) -> None:
        name, version = request.path_params["name"], request.path_params.get("version", model.version)
        if (name, version) != (model.name, model.version):
            raise NotServed(f"{name} {version} is not served here; this server has {service.title()}")

    async def live(request: Request) -> Response:
        return JSONResponse({"live": True})

    async def ready(request: Request) -> Response:
        if service.is_hung():
            # The agent would take 503 for overload, and wait longer.
            return JSONResponse({"error": "a call of the model has exceeded the request timeout"}, 500)
        service.ready()
        return JSONResponse({"ready": True})

    async def server(request: Request) -> Response:
        return JSONResponse({"name": "platform-server", "version": __version__, "extensions": [tensors.BINARY]})

    async def metadata(request: Request) -> Response:
        model = service.ready()
        named(model, request)
        probabilities = []
        if model.predictor.probabilities is not None:
            probabilities = [{"name": "predict_proba", "datatype": "FP64", "shape": [-1, -1]}]
        return JSONResponse(
            {
                "name": model.name,
                "versions": [model.version],
                "platform": model.framework,
                "inputs": tensors.input_metadata(model.inputs),
                "outputs": tensors.described(model.outputs, "output") + probabilities,
            }
        )

    async def model_ready(request: Request) -> Response:
        model = service.ready()
        named(model, request)
        return JSONResponse({"name": model.name, "ready": True})

    async def infer(request: Request) -> Response:
        def read(model: Model, content: Any) -> InferenceRequest:
            named(model, request)
            parsed_request = tensors.Request(content, request.headers.get(tensors.JSON_LENGTH), model.inputs)
            # Maps requested output names to model outputs. MLServer's names are accepted too.
            known = {"output": PREDICTIONS, "predict": PREDICTIONS}
            if model.predictor.probabilities is not None:
                known.update(predict_proba=PROBABILITIES, probabilities=PROBABILITIES)
            outputs = {name: known.get(name) for name in parsed_request.outputs or ["output"]}
            unknown = [name for name, output in outputs.items() if output is None]
            named_by_model = (model.outputs or {}).get("kind") in ("mapping", "table")
            if unknown and not named_by_model:
                raise InvalidRequest(f"the model has no output {unknown[0]!r}; expected one of {', '.join(known)}")

            def finish(predictions: dict[str, Any]) -> Any:
                found: list[dict[str, Any]] = []
                for name, output in outputs.items():
                    found += tensors.outputs(predictions[output or PREDICTIONS], name)
                if named_by_model and unknown:
                    found = [item for item in found if item["name"] in parsed_request.outputs]
                if service.watch is not None and PREDICTIONS in predictions:
                    service.watch.observe(parsed_request.rows, predictions[PREDICTIONS])
                payload: dict[str, Any] = {"model_name": model.name, "model_version": model.version, "outputs": found}
                if warnings := model.warnings(parsed_request.rows):
                    payload["parameters"] = {"warning": "; ".join(warnings)}
                if parsed_request.id is not None:
                    payload = {"id": parsed_request.id, **payload}
                return tensors.packed(payload, parsed_request.outputs, parsed_request.is_binary)

            return InferenceRequest(
                parsed_request.rows, finish, tuple(dict.fromkeys(item or PREDICTIONS for item in outputs.values()))
            )

        body, json_length = await service.predict(request, read)
        if json_length is None:
            return Response(body, media_type="application/json")
        return Response(body, headers={tensors.JSON_LENGTH: str(json_length)}, media_type="application/octet-stream")

    def predicted(
        model: Model, rows: list[Any], is_monitored: bool, outputs: tuple[str, ...] = (PREDICTIONS,)
    ) -> InferenceRequest:
        def finish(predictions: dict[str, Any]) -> Any:
            payload = {name: to_jsonable(result_for) for name, result_for in predictions.items()}
            if service.watch is not None and is_monitored:
                service.watch.observe(rows, payload[PREDICTIONS])
            if PROBABILITIES in payload:
                payload["classes"] = model.classes
            if warnings := model.warnings(rows):
                payload["warnings"] = warnings
            return {**payload, "model": model.name, "version": model.version}

        return InferenceRequest(rows, finish, outputs)

    async def predict(request: Request) -> Response:
        def read(model: Model, content: Any) -> InferenceRequest:
            outputs: tuple[str, ...] = (PREDICTIONS,)
            if request.query_params.get(PROBABILITIES, "false") not in ("false", "0"):
                if model.predictor.probabilities is None:
                    raise InvalidRequest(
                        f"{model.name} does not return probabilities; remove ?{PROBABILITIES} from the request"
                    )
                outputs = (PREDICTIONS, PROBABILITIES)
            if table := _csv(request, model, content):
                return predicted(model, table.rows, True, outputs).with_notes(table.notes)
            return predicted(model, inputs.rows_of(parsed(content), model.input_schema), True, outputs)

        return JSONResponse(await service.predict(request, read))

    async def example(request: Request) -> Response:
        def read(model: Model, content: Any) -> InferenceRequest:
            if model.example is None:
                raise NotServed(f"{service.title()} cannot be validated: {model.warm_up_error}")
            # Exclude example requests from drift monitoring: the platform sends them to test the model.
            return predicted(model, inputs.rows_of(inputs.example_body(model.example)), False)

        return JSONResponse(await service.predict(request, read))

    async def labelled(request: Request) -> Response:
        def read(model: Model, content: Any) -> InferenceRequest:
            table = _csv(request, model, content, request.query_params.get("label_column", ""))
            body, true = (table.rows, table.labels) if table else labels.split(parsed(content))
            rows = inputs.rows_of(body, model.input_schema)
            new_classes = request.query_params.getlist("new_class")
            classes = labels.known_classes(model.classes, new_classes)
            labels.check(true, len(rows), classes)

            def finish(predictions: dict[str, Any]) -> Any:
                measured = service.accuracy.add(to_jsonable(predictions[PREDICTIONS]), true, classes or new_classes)
                return {**measured, "model": model.name, "version": model.version}

            return InferenceRequest(rows, finish).with_notes(table.notes) if table else InferenceRequest(rows, finish)

        return JSONResponse(await service.predict(request, read))

    async def openapi(request: Request) -> Response:
        model = service.ready()
        return JSONResponse(_openapi(model, _address(model, request)))

    async def metrics(request: Request) -> Response:
        return Response(generate_latest(service.registry), media_type="text/plain; version=0.0.4")

    def route(path: str, handler: Handler, method: str = "GET") -> Route:
        return Route(path, _instrumented(service, path, handler), methods=[method])

    predict_endpoint = _instrumented(service, "/predict", predict)
    others = Starlette(
        routes=[
            Route("/predict", predict_endpoint, methods=["POST"]),
            # Alias of /predict for clients of MLflow's scoring server.
            route("/invocations", predict, "POST"),
            route("/example", example, "POST"),
            route("/labels", labelled, "POST"),
            route("/openapi.json", openapi),
            route("/metrics", metrics),
            *(route(path, handler, method) for path, method, handler in openai.routes(service)),
            route("/v2", server),
            route("/v2/health/live", live),
            route("/v2/health/ready", ready),
            *(
                model_route
                for location in ("/v2/models/{name}", "/v2/models/{name}/versions/{version}")
                for model_route in (
                    route(location, metadata),
                    route(location + "/ready", model_ready),
                    route(location + "/infer", infer, "POST"),
                )
            ),
        ]
    )

    async def direct(scope: Scope, receive: Receive, send: Send) -> None:
        # Fast path: the busiest route bypasses the router.
        if scope.get("path") != "/predict" or scope.get("method") != "POST":
            await others(scope, receive, send)
            return
        response = await predict_endpoint(Request(scope, receive))
        await response(scope, receive, send)

    return direct


def _instrumented(service: Service, path: str, handler: Handler) -> Handler:
    """Wraps a handler with metrics, a request id and uniform error responses."""

    def failed(message: str, status: int, headers: Optional[dict[str, str]] = None) -> Response:
        # On the OpenAI routes (/v1/), return the error as an object, which OpenAI clients expect.
        kind = "invalid_request_error" if status < 500 else "server_error"
        error = {"message": message, "type": kind, "param": None, "code": None} if path.startswith("/v1/") else message
        return JSONResponse({"error": error}, status, headers)

    async def endpoint(request: Request) -> Response:
        given = request.headers.get(REQUEST_ID, "")
        name = given if re.fullmatch(r"[A-Za-z0-9._-]{1,128}", given) else uuid.uuid4().hex
        started = time.perf_counter()
        with service.in_flight_gauge.track_inprogress():
            try:
                response = await handler(request)
            except InvalidRequest as error:
                response = failed(str(error), 400)
            except NotServed as error:
                response = failed(str(error), 404)
            except TooLarge as error:
                response = failed(str(error), 413)
            except UnknownEncoding as error:
                response = failed(str(error), 415, {"accept-encoding": "gzip, deflate"})
            except (ClientDisconnect, Disconnected):
                # Use 499 (client closed request), so that a disconnect does not count as a model failure.
                response = Response(status_code=499)
            except Unavailable as error:
                # Send Retry-After only here: the model was not called, so the gateway can safely try another replica.
                response = failed(str(error), 503, {"retry-after": "1"})
            except Exception as error:  # the model's own code may raise anything
                message = f"the model failed on this input: {type(error).__name__}: {error}"
                response = failed(message, 500)
        response.headers[REQUEST_ID] = name
        service.requests.labels(path, str(response.status_code)).inc()
        service.seconds.labels(path).observe(time.perf_counter() - started)
        return response

    return endpoint


def _address(model: Model, request: Request) -> str:
    """Returns this version's base URL as the client sees it."""
    host = request.headers.get("x-forwarded-host", "")
    if not re.fullmatch(r"[A-Za-z0-9.:\[\]_-]+", host):
        return str(request.base_url).rstrip("/") if request.headers.get("host") else "/"
    # Build the model's URL on the gateway, whose path includes the model's name and version.
    scheme = "https" if request.headers.get("x-forwarded-proto") == "https" else "http"
    return f"{scheme}://{host}/{model.name}/v{model.version}"


def _openapi(model: Model, address: str) -> dict[str, Any]:
    """Builds the OpenAPI document of `/predict` from the model's signature."""
    row = inputs.schema(model.inputs)
    rows = {"type": "array", "items": row, "minItems": 1}
    request_body: dict[str, Any] = {"schema": {"oneOf": [rows, {"type": "object", "properties": {"rows": rows}}]}}
    if model.example is not None:
        request_body["example"] = inputs.example_body(model.example)
    error = {"schema": {"type": "object", "properties": {"error": {"type": "string"}}}}
    response_schema: dict[str, Any] = {
        "type": "object",
        "properties": {
            "predictions": {"type": "array"},
            "warnings": {"type": "array", "items": {"type": "string"}},
            "model": {"type": "string"},
            "version": {"type": "string"},
        },
    }
    parameters = []
    if model.predictor.probabilities is not None:
        description = "also return the probability of each class"
        parameters = [{"name": PROBABILITIES, "in": "query", "schema": {"type": "boolean"}, "description": description}]
        response_schema["properties"].update({PROBABILITIES: {"type": "array"}, "classes": {"type": "array"}})
    rejected = {"description": "the input does not match the model's signature", "content": {"application/json": error}}
    return {
        "openapi": "3.1.0",
        "info": {"title": model.name, "version": model.version},
        "servers": [{"url": address}],
        "paths": {
            "/predict": {
                "post": {
                    "summary": f"Predictions of {model.name}",
                    "parameters": parameters,
                    "requestBody": {"required": True, "content": {"application/json": request_body}},
                    "responses": {
                        "200": {
                            "description": "one prediction for each row",
                            "content": {"application/json": {"schema": response_schema}},
                        },
                        "400": rejected,
                    },
                }
            }
        },
    }
