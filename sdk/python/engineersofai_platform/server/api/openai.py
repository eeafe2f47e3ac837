"""OpenAI-compatible routes for embeddings, completions and chat.

Unsupported options are rejected, because ignoring them would silently give wrong results.
"""

from __future__ import annotations

import asyncio
import base64
import functools
import json
import threading
import time
import uuid

from starlette.requests import Request
from starlette.responses import JSONResponse, Response, StreamingResponse

from ..._errors import notify
from ..backends.detokenizer import Generation
from ..backends.generation import GREEDY
from ..model import PREDICTIONS
from ..schema.inputs import InvalidRequest
from .bodies import parsed
from .service import InferenceRequest, NotServed, Service

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable
    from typing import Any, Optional

    from ..backends.detokenizer import Completion
    from ..backends.generation import TextGenerator
    from ..backends.truncation import TokenLimit
    from ..model import Model

# Options that are safe to ignore, and sampling options with their valid ranges.
_IGNORED_OPTIONS = {"model", "user", "metadata", "store", "stream_options", "service_tier", "parallel_tool_calls"}
_SAMPLING = {"temperature": (0, 2), "top_p": (0, 1), "top_k": (0, 1_000_000), "seed": (-(2**63), 2**63 - 1)}
# Values of unsupported options that request what the server does anyway. Without tools, "auto" calls none.
_NEUTRAL_VALUES: dict[str, tuple[Any, ...]] = {"tool_choice": ("none", "auto"), "best_of": (1,)}
MAX_TEXTS = 2048
# Interval between keep-alive messages. Proxies close idle streams, and a request may be queued for a long time.
KEEP_ALIVE_SECONDS = 15.0
MAX_CHOICES = 16


def routes(service: Service) -> list[tuple[str, str, Callable[[Request], Awaitable[Response]]]]:
    """Returns the path, method and handler of each route."""

    def named() -> dict[str, Any]:
        model = service.ready()
        # The gateway lists a model at its own /v1/models only if it has a task.
        backends = {"embed": model.predictor.embed, "generate": model.predictor.generator}
        tasks = [task for task, backend in backends.items() if backend is not None]
        return {"id": model.name, "object": "model", "created": 0, "owned_by": "platform", "tasks": tasks}

    async def models(request: Request) -> Response:
        return JSONResponse({"object": "list", "data": [named()]})

    async def model_of(request: Request) -> Response:

        item = named()
        if request.path_params["name"] != item["id"]:
            raise NotServed(f"{request.path_params['name']!r} is not served here; available: {item['id']}")
        return JSONResponse(item)

    async def embeddings(request: Request) -> Response:

        def read(model: Model, content: Any) -> InferenceRequest:
            body = _body(model, content)
            if model.predictor.embed is None:
                raise InvalidRequest(
                    f"{model.name} does not produce embeddings; register a sentence-transformers model for this route"
                )
            _reject_unknown(body, {"input", "dimensions", "encoding_format", "truncate_prompt_tokens"})
            _reject_token_ids(body.get("input"))
            texts = _texts(body.get("input"), "input")
            form = body.get("encoding_format", "float")
            if form not in ("float", "base64"):
                raise InvalidRequest(f"encoding_format is {form!r}; expected float or base64")
            limit = model.predictor.token_limit
            warning = None if limit is None else _truncation_warning(texts, limit, body.get("truncate_prompt_tokens"))

            def finish(predictions: dict[str, Any]) -> Any:
                vectors = _vectors(predictions[PREDICTIONS], form == "base64", body.get("dimensions"))
                listed = [
                    {"object": "embedding", "index": index, "embedding": vector} for index, vector in enumerate(vectors)
                ]
                count = limit.used(texts) if limit is not None else 0
                usage = {"prompt_tokens": count, "total_tokens": count}
                response = {"object": "list", "data": listed, "model": model.name, "usage": usage}
                return {**response, "warnings": [warning]} if warning else response

            return InferenceRequest(texts, finish)

        return JSONResponse(await service.predict(request, read))

    async def completions(request: Request) -> Response:
        return await _complete(service, request, is_chat=False)

    async def chat(request: Request) -> Response:
        return await _complete(service, request, is_chat=True)

    return [
        ("/v1/models", "GET", models),
        ("/v1/models/{name}", "GET", model_of),
        ("/v1/embeddings", "POST", embeddings),
        ("/v1/completions", "POST", completions),
        ("/v1/chat/completions", "POST", chat),
    ]


def _body(model: Model, content: Any) -> dict[str, Any]:

    body = parsed(content)
    if not isinstance(body, dict):
        raise InvalidRequest("the body must be an object")
    if body.get("model", model.name) != model.name:
        raise NotServed(f"{body['model']!r} is not served here; available: {model.name}")
    return body


def _reject_unknown(body: dict[str, Any], known: set[str]) -> None:
    for name, value in body.items():
        if value in _NEUTRAL_VALUES.get(name, ()):
            continue
        # Accept unsupported options with empty or default values, which clients send even if unused.
        if name not in known | _IGNORED_OPTIONS and value not in (None, 0, False, [], {}, "", {"type": "text"}):
            raise InvalidRequest(f"{name} is not supported here; the supported options are {', '.join(sorted(known))}")


def _reject_token_ids(given: Any) -> None:
    first = given
    while isinstance(first, list) and first:
        first = first[0]
    if isinstance(given, list) and type(first) is int:
        raise InvalidRequest(
            "input must be text or a list of texts, not token ids; "
            "with LangChain's OpenAIEmbeddings, pass check_embedding_ctx_length=False"
        )


def _texts(given: Any, name: str) -> list[str]:
    texts = [given] if isinstance(given, str) else given
    if not isinstance(texts, list) or not texts or not all(isinstance(text, str) for text in texts):
        raise InvalidRequest(f"{name} must be text or a list of texts")
    if len(texts) > MAX_TEXTS:
        raise InvalidRequest(f"{name} has {len(texts)} texts; the limit is {MAX_TEXTS}")
    return texts


def _truncation_warning(texts: list[str], limit: TokenLimit, truncate: Any) -> Optional[str]:
    """Describes the texts that are too long, unless the caller requests truncation with vLLM's option."""
    if truncate in (-1, limit.max_tokens):
        return None
    if truncate:
        raise InvalidRequest(
            f"truncate_prompt_tokens is {truncate!r}; expected -1, which truncates to {limit.max_tokens} tokens"
        )
    excess = limit.excess(texts)
    if not excess:
        return None

    warning = f'{excess}; the rest was truncated; split long texts, or confirm with "truncate_prompt_tokens": -1'
    # Log it too, because OpenAI's clients do not show unknown fields.
    notify(warning, once="truncated embedding")
    return warning


def _vectors(predictions: Any, is_packed: bool, dimensions: Any) -> list[Any]:
    import numpy  # type: ignore[import-not-found, import-untyped, unused-ignore]

    if hasattr(predictions, "detach"):
        predictions = predictions.detach().cpu().float()
    rows = numpy.asarray(predictions, dtype="<f4")
    if dimensions and dimensions != rows.shape[-1]:
        raise InvalidRequest(f"dimensions is {dimensions!r}, but this model's embeddings always have {rows.shape[-1]}")
    return [base64.b64encode(row.tobytes()).decode() if is_packed else row.tolist() for row in rows]


class _CompletionRequest:
    """A validated completion or chat request."""

    def __init__(self, model: Model, body: dict[str, Any], is_chat: bool) -> None:
        found: Optional[TextGenerator] = model.predictor.generator
        if found is None:
            raise InvalidRequest(
                f"{model.name} does not generate text; register a causal language model with its tokenizer"
            )
        self.generator = found
        limit = {"max_tokens", "max_completion_tokens"} if is_chat else {"max_tokens"}
        _reject_unknown(body, {"messages" if is_chat else "prompt", "n", "stop", "stream", *limit, *_SAMPLING})
        if is_chat:
            self.prompts = [found.tokens_of_chat(_messages(body.get("messages")))]
        else:
            self.prompts = [found.tokens_of(text) for text in _texts(body.get("prompt"), "prompt")]
        wanted = body.get("max_completion_tokens") or body.get("max_tokens")
        if wanted is not None and (type(wanted) is not int or wanted < 1):
            raise InvalidRequest(f"max_tokens is {wanted!r}; it must be a positive integer")
        # As in OpenAI's API, completions default to 16 tokens, and chats have no such default.
        wanted = 16 if wanted is None and not is_chat else wanted
        self.token_budgets = [found.token_budget(prompt, wanted) for prompt in self.prompts]
        self.stops = _texts(body["stop"], "stop") if body.get("stop") else []
        self.choices = body.get("n") or 1
        if type(self.choices) is not int or not 1 <= self.choices <= MAX_CHOICES:
            raise InvalidRequest(f"n is {self.choices!r}; expected 1 to {MAX_CHOICES}")
        self.is_stream = bool(body.get("stream"))
        options = body.get("stream_options")
        self.includes_usage = isinstance(options, dict) and bool(options.get("include_usage"))
        self.sampling = _sampling(body)

    def texts(self, emit: Callable[[int, str], None], ended: threading.Event) -> list[Generation]:
        """Returns one generation per prompt and choice."""
        body = [
            (prompt, token_budget)
            for prompt, token_budget in zip(self.prompts, self.token_budgets)
            for _ in range(self.choices)
        ]
        return [
            Generation(prompt, token_budget, self.stops, functools.partial(emit, at), ended)
            for at, (prompt, token_budget) in enumerate(body)
        ]

    def usage(self, written: list[Completion]) -> dict[str, int]:
        """Returns the token counts for the response's `usage`."""
        read, wrote = sum(map(len, self.prompts)), sum(item.tokens for item in written)
        return {"prompt_tokens": read, "completion_tokens": wrote, "total_tokens": read + wrote}


def _sampling(body: dict[str, Any]) -> dict[str, Any]:
    """Converts the request's sampling options. Omitted ones keep the model's defaults."""
    options: dict[str, Any] = {}
    for name, (low, high) in _SAMPLING.items():
        value = body.get(name)
        if value is None:
            continue
        is_number = isinstance(value, (int, float)) and not isinstance(value, bool)
        if not is_number or not low <= value <= high or (name in ("seed", "top_k") and int(value) != value):
            raise InvalidRequest(f"{name} is {value!r}; it must be a number from {low} to {high}")
        options[name] = int(value) if name in ("seed", "top_k") else float(value)
    if options.get("temperature") == 0:
        return dict(GREEDY)
    if options.get("top_p") == 0:
        options["top_p"] = 1e-6
    return {**options, "do_sample": True} if set(options) - {"seed"} else options


def _messages(given: Any) -> list[dict[str, str]]:
    if not isinstance(given, list) or not given:
        raise InvalidRequest('messages must be a list such as [{"role": "user", "content": "..."}]')
    messages = []
    for message in given:
        content = message.get("content") if isinstance(message, dict) else None
        if isinstance(content, list) and all(isinstance(part, dict) and part.get("type") == "text" for part in content):
            content = "".join(str(part.get("text")) for part in content)
        if not isinstance(content, str) or not isinstance(message.get("role"), str):
            raise InvalidRequest("each message needs a role, and text as its content")
        # Map "developer", OpenAI's newer name for the role, to "system", which chat templates expect.
        role = "system" if message["role"] == "developer" else message["role"]
        messages.append({"role": role, "content": content})
    return messages


async def _wait_for_disconnect(request: Request) -> None:
    """Returns when the client disconnects, so that the model can be freed for other requests."""
    while (await request.receive())["type"] != "http.disconnect":
        pass


async def _complete(service: Service, request: Request, is_chat: bool) -> Response:
    completion, model = await service.parse_body(
        request, lambda model, content: _CompletionRequest(model, _body(model, content), is_chat)
    )
    batcher = service.batcher
    assert batcher is not None
    loop, ended = asyncio.get_running_loop(), threading.Event()
    pieces: asyncio.Queue[Any] = asyncio.Queue()
    kind = "chat.completion" if is_chat else "text_completion"
    head = {"id": f"cmpl-{uuid.uuid4().hex}", "created": int(time.time()), "model": model.name}

    def emit(at: int, text: str) -> None:
        # Record progress, so that a long generation is not mistaken for a stall.
        batcher.last_progress = time.monotonic()
        if completion.is_stream:
            loop.call_soon_threadsafe(pieces.put_nowait, (at, text))

    generating = asyncio.ensure_future(service.track(batcher.write(completion.texts(emit, ended), completion.sampling)))
    if not completion.is_stream:
        disconnect = asyncio.ensure_future(_wait_for_disconnect(request))
        disconnect.add_done_callback(lambda _: ended.set())
        try:
            written = await generating
        finally:
            disconnect.cancel()
        choices = [_choice(at, item.text, item.reason, is_chat, False) for at, item in enumerate(written)]
        return JSONResponse({**head, "object": kind, "choices": choices, "usage": completion.usage(written)})
    generating.add_done_callback(lambda _: pieces.put_nowait(None))

    def event(content: dict[str, Any]) -> str:
        object_name = "chat.completion.chunk" if is_chat else kind
        return f"data: {json.dumps({**head, 'object': object_name, **content})}\n\n"

    async def events() -> AsyncIterator[str]:
        try:
            if is_chat:
                for at in range(completion.choices):
                    start = {"index": at, "delta": {"role": "assistant", "content": ""}, "finish_reason": None}
                    yield event({"choices": [start]})
            while True:
                try:
                    piece = await asyncio.wait_for(pieces.get(), KEEP_ALIVE_SECONDS)
                except asyncio.TimeoutError:
                    # Keep the connection alive with a server-sent events comment, which clients ignore.
                    yield ": still writing\n\n"
                    continue
                if piece is None:
                    break
                at, text = piece
                yield event({"choices": [_choice(at, text, None, is_chat, True)]})
            try:
                written = generating.result()
            except Exception as error:  # the status is already sent, so report the error in the stream
                yield f"data: {json.dumps({'error': {'message': f'{type(error).__name__}: {error}'}})}\n\n"
                return
            for at, item in enumerate(written):
                yield event({"choices": [_choice(at, "", item.reason, is_chat, True)]})
            if completion.includes_usage:
                yield event({"choices": [], "usage": completion.usage(written)})
            yield "data: [DONE]\n\n"
        finally:
            # Stop generating if the client has disconnected.
            ended.set()

    return StreamingResponse(events(), media_type="text/event-stream")


def _choice(at: int, text: str, reason: Optional[str], is_chat: bool, is_piece: bool) -> dict[str, Any]:
    choice: dict[str, Any] = {"index": at, "finish_reason": reason, "logprobs": None}
    if not is_chat:
        return {**choice, "text": text}
    if is_piece:
        return {**choice, "delta": {"content": text} if reason is None else {}}
    return {**choice, "message": {"role": "assistant", "content": text}}
