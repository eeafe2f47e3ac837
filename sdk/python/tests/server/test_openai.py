"""The OpenAI-compatible routes give the same text and embeddings as direct calls."""

from __future__ import annotations

import base64
import http.client
import json
import struct
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import numpy
import pytest
from serving import TIMEOUT_SECONDS
from test_frameworks import KINDS, Url, serve  # noqa: F401

from engineersofai_platform.server.answering import Predictor
from engineersofai_platform.server.api import openai
from engineersofai_platform.server.backends import generation
from engineersofai_platform.server.backends.detokenizer import Generation
from engineersofai_platform.server.backends.truncation import TokenLimit
from engineersofai_platform.server.model import Model

TEXTS = {"kind": "list", "items": {"kind": "scalar", "dtype": "str"}, "alike": True}


class ByteTokenizer:
    """A tokenizer whose tokens are UTF-8 bytes."""

    chat_template = "messages"
    pad_token_id = eos_token_id = 0

    def __call__(self, text, **_):
        return {"input_ids": list(text.encode())}

    def decode(self, tokens, **_):
        return bytes(token for token in tokens if token).decode("utf-8", "replace")

    def apply_chat_template(self, messages, **_):
        return "".join(f"{message['role']}: {message['content']}\n" for message in messages)


class FakeGenerator(generation.TextGenerator):
    """Generates a fixed text token by token, until it is stopped."""

    def __init__(self, text):
        self._model = type("Network", (), {"config": type("Config", (), {"max_position_embeddings": 64})})
        self._tokenizer, self._output = ByteTokenizer(), [*text.encode(), 0]
        self._config = type("Config", (), {"eos_token_id": 0})
        self.can_batch = True
        # The batch size of each call, and events with which tests pause generation.
        self.calls, self.started, self.gate = [], threading.Event(), threading.Event()
        self.gate.set()

    def probe_batching(self):
        pass

    def _generate(self, prompts, max_tokens, options, streamer, is_done):
        self.calls.append(len(prompts))
        self.is_done = is_done
        self.started.set()
        self.gate.wait()
        if [ord("!")] in prompts:
            raise ValueError("the model takes no '!'")
        streamer.put(numpy.array(prompts, dtype=object))
        # Each text continues after the tokens that it already has.
        output = [
            max(n for n in range(len(self._output)) if not n or item[-n:] == self._output[:n]) for item in prompts
        ]
        for step in range(max_tokens):
            streamer.put(numpy.array([self._output[min(n + step, len(self._output) - 1)] for n in output]))
            if all(is_done()):
                break
        streamer.end()


@pytest.fixture
def url(monkeypatch):
    """Serves a model that supports embeddings and generation."""
    monkeypatch.setenv("MODEL_NAME", "churn")

    def embed(texts):
        return numpy.array([[len(text), 0.5] for text in texts])

    predictor = Predictor(embed, candidates=[(TEXTS, ["a"])], embed=embed, generator=FakeGenerator("schöne neue Welt"))
    predictor.token_limit = TokenLimit(ByteTokenizer(), 64)
    made = Url(None, Model({}, predictor, None))
    yield made
    made.close()


def test_embeddings_match_the_model_output(url):
    status, response = url.request({"model": "churn", "input": ["abc", "a"]}, "/v1/embeddings")
    assert status == 200, response
    assert [item["embedding"] for item in response["data"]] == [[3.0, 0.5], [1.0, 0.5]]
    assert response["usage"] == {"prompt_tokens": 4, "total_tokens": 4}
    _, response = url.request({"input": "abc", "encoding_format": "base64"}, "/v1/embeddings")
    assert struct.unpack("<2f", base64.b64decode(response["data"][0]["embedding"])) == (3.0, 0.5)


@pytest.mark.system
@pytest.mark.parametrize("name", ["sentence_embeddings", "transformers_classes", "transformers_names_in_texts"])
def test_truncation_of_too_long_input_text_is_reported(serve, capsys, monkeypatch, name):  # noqa: F811
    monkeypatch.setattr("engineersofai_platform._errors._reported", set())
    model, _, _, *options = KINDS[name][1]()
    url = serve(model, **(options[0] if options else {}))
    fits, long = "good " * 62, "good " * 62 + "bad"
    message = "text 2 has 65 tokens, but the model's maximum context length is 64 tokens"
    assert "warnings" not in url.request([fits])[1]
    assert message in url.request([fits, long])[1]["warnings"][0]
    url.loaded().predict([fits, long])
    assert message in capsys.readouterr().err
    if name == "transformers_classes":
        assert "did you mean 'likes'" in url.request({"rows": ["a"], "labels": ["lieks"]}, "/labels")[1]["error"]
    if name == "sentence_embeddings":
        status, response = url.request({"input": [fits, long]}, "/v1/embeddings")
        assert status == 200 and message in response["warnings"][0]
        _, response = url.request({"input": [fits, long], "truncate_prompt_tokens": -1}, "/v1/embeddings")
        assert response["usage"]["total_tokens"] == 128
        assert response["data"][0]["embedding"] == pytest.approx(response["data"][1]["embedding"], abs=1e-5)


@pytest.mark.parametrize(
    ("body", "text", "reason", "tokens"),
    [
        ({"prompt": "o", "max_tokens": 40}, "schöne neue Welt", "stop", 18),
        ({"prompt": "o", "max_tokens": 5}, "schö", "length", 5),
        ({"prompt": "o", "max_tokens": 40, "stop": "ne W"}, "schöne neue Welt", "stop", 18),
        ({"prompt": "o", "max_tokens": 40, "stop": ["Welt", "neu"]}, "schöne ", "stop", 11),
    ],
)
def test_completion_ends_at_stop_sequence_or_token_limit_streamed_or_not(url, body, text, reason, tokens):
    status, response = url.request(body, "/v1/completions")
    assert status == 200, response
    (choice,) = response["choices"]
    assert (choice["text"], choice["finish_reason"]) == (text, reason)
    assert response["usage"]["completion_tokens"] == tokens
    events = streamed(url, "/v1/completions", body)
    assert "".join(event["choices"][0]["text"] for event in events) == text
    assert events[-1]["choices"][0]["finish_reason"] == reason
    assert not any("\ufffd" in event["choices"][0]["text"] for event in events)


def streamed(url, path, body):
    connection = http.client.HTTPConnection(*url.socket.getsockname(), timeout=60)
    connection.request("POST", path, json.dumps({**body, "stream": True}))
    response = connection.getresponse()
    assert response.headers["content-type"].startswith("text/event-stream")
    *events, end, _ = response.read().decode().split("\n\n")
    assert end == "data: [DONE]"
    return [json.loads(event.partition("data: ")[2]) for event in events]


def test_chat_completion_returns_an_assistant_message(url):
    messages = [{"role": "user", "content": [{"type": "text", "text": "hello"}]}]
    _, response = url.request({"messages": messages}, "/v1/chat/completions")
    assert response["choices"][0]["message"] == {"role": "assistant", "content": "schöne neue Welt"}
    assert response["usage"]["prompt_tokens"] == len("user: hello\n")
    first, *others = streamed(url, "/v1/chat/completions", {"messages": messages})
    assert first["choices"][0]["delta"]["role"] == "assistant"
    assert "".join(item["choices"][0]["delta"].get("content", "") for item in others) == "schöne neue Welt"


def test_options_that_change_nothing_are_accepted(url):
    size = len(url.request({"input": "a"}, "/v1/embeddings")[1]["data"][0]["embedding"])
    for path, body in [
        ("/v1/embeddings", {"input": "a", "dimensions": size}),
        ("/v1/completions", {"prompt": "a", "best_of": 1}),
        ("/v1/chat/completions", {"messages": [{"role": "user", "content": "a"}], "tool_choice": "none"}),
    ]:
        assert url.request(body, path)[0] == 200, body


def test_model_list_names_the_tasks(url):
    assert url.request(b"", "/v1/models", "GET")[1]["data"][0]["tasks"] == ["embed", "generate"]


def test_only_the_served_model_is_found_and_waiting_stream_sends_keep_alives(url, monkeypatch):
    assert url.request(b"", "/v1/models/churn", "GET")[1]["id"] == "churn"
    assert url.request(b"", "/v1/models/gpt", "GET")[0] == 404
    monkeypatch.setattr(openai, "KEEP_ALIVE_SECONDS", 0.01)
    generator = url.service.model.predictor.generator
    generator.gate.clear()
    connection = http.client.HTTPConnection(*url.socket.getsockname(), timeout=60)
    connection.request("POST", "/v1/completions", json.dumps({"prompt": "o", "stream": True}))
    response = connection.getresponse()
    # The keep-alive arrives before the first token.
    assert response.readline() == b": still writing\n"
    generator.gate.set()
    assert response.read().endswith(b"data: [DONE]\n\n")


def test_generation_stops_when_the_client_disconnects(url):
    generator = url.service.model.predictor.generator
    generator.gate.clear()
    connection = http.client.HTTPConnection(*url.socket.getsockname(), timeout=60)
    connection.request("POST", "/v1/completions", json.dumps({"prompt": "o", "max_tokens": 60}))
    generator.started.wait()
    assert generator.is_done() == [False]
    connection.close()
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while generator.is_done() == [False] and time.monotonic() < deadline:
        time.sleep(0.001)
    assert generator.is_done() == [True]
    generator.gate.set()


def request_during_generation(url, monkeypatch, bodies):
    """Returns the responses, and the requests' token limits in order of completion."""
    generator, calls, order = url.service.model.predictor.generator, url.service.batcher, []
    monkeypatch.setattr(generation, "DECODE_TO_PREFILL_RATIO", 0)
    complete = calls._complete
    monkeypatch.setattr(calls, "_complete", lambda item: (order.append(item[0].part[0].max_tokens), complete(item)))
    generator.gate.clear()
    with ThreadPoolExecutor(len(bodies)) as callers:
        answers = [callers.submit(url.request, bodies[0], "/v1/completions")]
        generator.started.wait()
        for index, body in enumerate(bodies[1:], 1):
            answers.append(callers.submit(url.request, body, "/v1/completions"))
            while len(calls._waiting) < index:
                time.sleep(0.001)
        generator.gate.set()
        return [response.result()[1] for response in answers], order


def test_requests_join_a_running_batch_and_finish_independently(url, monkeypatch):
    # The fourth request has different settings, and the fifth must not overtake it.
    bodies = [{"prompt": "o", "max_tokens": limit} for limit in (18, 5, 3)]
    bodies += [{"prompt": "o", "max_tokens": 7, "temperature": 0}, {"prompt": "o", "max_tokens": 2}]
    answers, order = request_during_generation(url, monkeypatch, bodies)
    response = [reply["choices"][0] for reply in answers]
    assert [item["text"] for item in response] == ["schöne neue Welt", "schö", "sch", "schöne", "sc"]
    assert [item["finish_reason"] for item in response] == ["stop", "length", "length", "length", "length"]
    assert order == [3, 5, 18, 7, 2]
    assert url.service.model.predictor.generator.calls == [1, 3, 1, 1]


def test_bad_prompt_fails_only_its_own_request(url, monkeypatch):
    bodies = [{"prompt": "o", "max_tokens": 18}, {"prompt": "!", "max_tokens": 5}]
    (started, rejected), _ = request_during_generation(url, monkeypatch, bodies)
    assert started["choices"][0]["text"] == "schöne neue Welt"
    assert "takes no '!'" in json.dumps(rejected)


def test_requests_do_not_join_a_running_batch_if_min_new_tokens_is_set(url, monkeypatch):
    generator = url.service.model.predictor.generator
    generator._config.min_new_tokens = 2
    bodies = [{"prompt": "o", "max_tokens": limit} for limit in (18, 5, 3)]
    _, order = request_during_generation(url, monkeypatch, bodies)
    assert (order, generator.calls) == ([18, 3, 5], [1, 2])


@pytest.mark.parametrize(
    ("lengths", "limits", "fits"),
    [
        ([10, 10, 10, 10], [6, 6, 6, 6], True),
        ([10, 10, 10, 10, 10], [6, 6, 6, 6, 6], False),
        # Each text in a batch needs room for the batch's longest prompt plus its longest output.
        ([28, 2], [2, 4], True),
        ([28, 2], [2, 5], False),
    ],
)
def test_batch_must_fit_in_one_context_length(lengths, limits, fits):
    first, *others = (
        Generation([1] * length, limit, [], lambda text: None, threading.Event())
        for length, limit in zip(lengths, limits)
    )
    generator = FakeGenerator("a")
    assert generator.can_join([first], others) == fits
    # With a repetition penalty, prompts must not be padded.
    generator._config.repetition_penalty = 1.1
    assert generator.can_join([first], others) == (fits and len(set(lengths)) == 1)


@pytest.mark.parametrize(
    ("path", "body", "status", "message"),
    [
        ("/v1/embeddings", {"input": 7}, 400, "input must be text or a list of texts"),
        ("/v1/embeddings", {"input": "a", "dimensions": 5}, 400, "dimensions is 5, but this model's embeddings"),
        ("/v1/embeddings", {"input": [[15339, 1917]]}, 400, "check_embedding_ctx_length=False"),
        ("/v1/completions", {"prompt": "a", "best_of": 2}, 400, "best_of is not supported here"),
        ("/v1/chat/completions", {"messages": [], "tool_choice": "required"}, 400, "tool_choice is not supported"),
        ("/v1/completions", {"prompt": "a", "logprobs": 5}, 400, "logprobs is not supported here"),
        ("/v1/completions", {"prompt": "a" * 64}, 400, "the prompt has 64 tokens; it must have fewer than 64"),
        ("/v1/completions", {"prompt": "a", "temperature": -1}, 400, "it must be a number from 0 to 2"),
        ("/v1/completions", {"prompt": "a", "model": "gpt"}, 404, "'gpt' is not served here; available: churn"),
        ("/v1/chat/completions", {"messages": [{"role": "user"}]}, 400, "each message needs a role, and text"),
        ("/v1/chat/completions", {"messages": [], "tools": [{}]}, 400, "tools is not supported here"),
    ],
)
def test_invalid_and_unsupported_options_are_rejected(url, path, body, status, message):
    given, response = url.request(body, path)
    assert given == status and message in response["error"]["message"], response


@pytest.mark.system
def test_served_completion_matches_the_transformers_pipeline(serve):  # noqa: F811
    import transformers

    pipeline, (prompt, *_), wanted = KINDS["transformers_generator"][1]()
    url = serve(pipeline)
    if transformers.__version__.startswith("4.41."):
        # This Transformers version omits the prompt's special tokens, unlike 4.46, 5 and our server. Set a private
        # option, because the public option is also passed to `generate`, which rejects it.
        pipeline._preprocess_params["add_special_tokens"] = True
        wanted = [pipeline(prompt)]
    assert url.service.model.max_batch_rows > 1
    status, response = url.request({"prompt": prompt, "max_tokens": 4, "temperature": 0}, "/v1/completions")
    assert status == 200, response
    # Ignore spaces, because Transformers 5 and later drop the space between prompt and output.
    written = prompt + response["choices"][0]["text"]
    assert written.replace(" ", "") == wanted[0][0]["generated_text"].replace(" ", "")


@pytest.mark.system
def test_joining_a_batch_does_not_change_generated_text(serve, monkeypatch):  # noqa: F811
    pipeline, (prompt, *_), _ = KINDS["transformers_generator"][1]()
    network = serve(pipeline).service.model.predictor.generator
    monkeypatch.setattr(generation, "DECODE_TO_PREFILL_RATIO", 0)

    def texts():
        prompts = (network.tokens_of(prompt), network.tokens_of(prompt)[:1])
        return [Generation(item, 4, [], lambda piece: None, threading.Event()) for item in prompts]

    alone, (first, late) = texts(), texts()
    for text in alone:
        network.write([text], generation.GREEDY, lambda active: [], lambda: None)
    steps = []

    def more(active):
        return [late] if active == [first] and len(first.tokens) == 2 else []

    network.write([first], generation.GREEDY, more, lambda: steps.append((len(first.tokens), len(late.tokens))))
    assert (3, 1) in steps
    assert [first.written.text, late.written.text] == [text.written.text for text in alone]
