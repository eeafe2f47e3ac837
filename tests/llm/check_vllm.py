"""Deploys models from the hub with vLLM's own server on a CPU, and calls them with the vendors' clients.

Usage, after scripts/install-vllm: target/tools/vllm/python/bin/python tests/llm/check_vllm.py PROGRAM [CHECK...]

Each check gets a platform of its own with simulated GPUs, and a loopback hub that serves the complete repository.
"""

import io
import json
import os
import shlex
import subprocess
import sys
import tempfile
import threading
import time
import traceback
import wave
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import anthropic
import hub
import numpy
import openai
import requests
from huggingface_hub import snapshot_download

TOOLS = Path(__file__).resolve().parents[2] / "target/tools"
CHAT = "HuggingFaceTB/SmolLM2-135M-Instruct"
MINILM = "sentence-transformers/all-MiniLM-L6-v2"
RERANKER = "cross-encoder/ms-marco-MiniLM-L6-v2"
QUESTION = "What is the capital of France?"
MESSAGES = [{"role": "user", "content": QUESTION}]
TEXTS = ["Bake the bread for an hour.", "Paris is the capital of France.", "Größe: 42 µm", "The river floods. " * 40]
TIMEOUT_S = 600


def eventually(what, probe):
    deadline = time.monotonic() + TIMEOUT_S
    while not (found := probe()):
        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        time.sleep(1)
    return found


def download(repository):
    exports = ["onnx/*", "openvino/*", "runs/*", "*.onnx", "*.h5", "*.ot", "*.msgpack", "pytorch_model.bin"]
    return snapshot_download(repository, cache_dir=TOOLS / "hub", ignore_patterns=exports)


class Platform:
    """A platform with one deployment, which is named `model`."""

    def __init__(self, program, folder):
        self.program = program
        self.folder = folder
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith("PLATFORM_")}
        self.environment.update(PLATFORM_HOME=str(folder / "home"), PATH=f"{TOOLS}/vllm/bin:{os.environ['PATH']}")

    def cli(self, line, check=True, stdin=""):
        command = [self.program, *shlex.split(line)]
        options = {"env": self.environment, "cwd": self.folder, "timeout": TIMEOUT_S}
        done = subprocess.run(command, input=stdin, capture_output=True, text=True, check=False, **options)
        assert done.returncode == 0 or not check, f"{line}\n{done.stdout}{done.stderr}"
        return done.stdout.strip()

    @contextmanager
    def running(self):
        flags = "--devices 2xA100-80G --listen 127.0.0.1:0 --serve 127.0.0.1:0 --workspaces-port 0 --quiet"
        server = subprocess.Popen([self.program, "up", *flags.split()], env=self.environment, stdout=subprocess.DEVNULL)

        def is_ready():
            assert server.poll() is None, "the platform has exited"
            return " ready " in self.cli("nodes list", check=False)

        try:
            eventually("the node is ready", is_ready)
            yield self
        except Exception:
            print(self.cli("deployments logs model", check=False)[-10_000:])
            raise
        finally:
            try:
                # Replicas outlive the platform.
                self.cli("deployments stop model --yes", check=False)
                eventually("the replicas have stopped", self.is_idle)
            finally:
                server.terminate()
                server.wait()

    def is_idle(self):
        return {"preparing", "running", "stopping"}.isdisjoint(self.cli("ps", check=False).split())

    def deployment(self):
        return json.loads(self.cli("deployments show model --json"))

    def publish(self, folder):
        """Puts a folder on a hub, and returns its URL for `deploy`."""
        files = {str(file.relative_to(folder)): file for file in Path(folder).rglob("*") if file.is_file()}
        self.cli("notifications allow 127.0.0.1")
        self.cli("secrets set HF_ENDPOINT", stdin=hub.start({"test/model": files}))
        return "hf://test/model"

    def deploy(self, source, engine_flags=""):
        """Returns an `openai` client for the deployment."""
        self.cli(
            f"deploy {source} --name model --engine vllm --no-requirements --replicas 1 --stateful --memory 5G "
            f"--cpus 0.9 --tag team=nlp --reason 'one replica is enough for a test' -- {engine_flags}"
        )
        self.token = self.cli("tokens create --user shop --role viewer --quiet")
        self.url = eventually("the gateway has registered", lambda: self.deployment().get("url")).partition("/model")[0]

        # A retry would hide a failed request.
        client = openai.OpenAI(base_url=f"{self.url}/v1", api_key=self.token, max_retries=0)
        eventually("the model is listed", lambda: client.models.list().data)
        return client

    def post(self, path, status=200, **body):
        headers = {"Authorization": f"Bearer {self.token}"}
        response = requests.post(self.url + path, json={"model": "model", **body}, headers=headers, timeout=TIMEOUT_S)
        assert response.status_code == status, (path, response.status_code, response.text)
        return response.json()

    def assert_counted(self, usages):
        """Compares the platform's counts with the prompt and completion tokens that the engine reported."""

        def counted():
            shares = json.loads(self.cli("cost --by caller --json"))["callers"]["shares"]
            return shares and shares[0]["counts"]["requests"] >= len(usages) and shares[0]["counts"]

        counts = eventually("the requests are counted", counted)
        expected = [sum(column) for column in zip(*usages)]
        assert [counts["prompt_tokens"], counts["completion_tokens"]] == expected, (counts, usages)


def call_openai(client):
    """Yields each request's prompt and completion tokens."""
    chat = partial(client.chat.completions.create, model="model", messages=MESSAGES, temperature=0, max_tokens=12)
    answer = chat()
    assert "Paris" in answer.choices[0].message.content, answer
    yield answer.usage.prompt_tokens, answer.usage.completion_tokens

    *chunks, last = chat(stream=True, stream_options={"include_usage": True})
    assert "".join(chunk.choices[0].delta.content or "" for chunk in chunks) == answer.choices[0].message.content
    yield last.usage.prompt_tokens, last.usage.completion_tokens

    with client.responses.stream(model="model", input=QUESTION, temperature=0, max_output_tokens=100) as stream:
        response = stream.get_final_response()
    assert "Paris" in response.output_text, response
    yield response.usage.input_tokens, response.usage.output_tokens


def call_anthropic(client):
    """Yields each request's prompt and completion tokens."""
    options = {"model": "model", "messages": MESSAGES, "max_tokens": 12, "extra_body": {"temperature": 0}}
    with client.messages.stream(**options) as stream:
        streamed = stream.get_final_message()

    for message in (streamed, client.messages.create(**options)):
        assert "Paris" in message.content[0].text, message
        usage = message.usage
        cached = (usage.cache_read_input_tokens or 0) + (usage.cache_creation_input_tokens or 0)
        yield usage.input_tokens + cached, usage.output_tokens


def check_chat(platform):
    client = platform.deploy(platform.publish(download(CHAT)))
    other = anthropic.Anthropic(base_url=platform.url, api_key=platform.token, max_retries=0)
    usages = [*call_openai(client), *call_anthropic(other)]
    platform.assert_counted(usages)

    assert other.messages.count_tokens(model="model", messages=MESSAGES).input_tokens == usages[0][0]
    tokens = platform.post("/model/tokenize", prompt=QUESTION)["tokens"]
    assert platform.post("/model/detokenize", tokens=tokens)["prompt"] == QUESTION
    # vLLM has this route, but the gateway does not forward it.
    platform.post("/model/invocations", status=404, messages=MESSAGES, max_tokens=1)
    return f"counted {sum(map(sum, usages))} tokens, as vLLM did"


def check_autoscaling(platform):
    """Six callers queue at an engine that runs two requests at a time."""
    platform.cli("policy set --serving max-replicas=2")
    client = platform.deploy(platform.publish(download(CHAT)), "--max-num-seqs 2")
    has_scaled = threading.Event()

    def call_until_scaled(caller):
        count = 0
        while not has_scaled.is_set():
            client.completions.create(model="model", prompt=f"{caller} rivers", temperature=0, max_tokens=16)
            count += 1
        return count

    def have_two_answered():
        for caller in callers:
            assert not caller.done(), caller.exception()
        (release,) = platform.deployment()["releases"]
        return sum('completions HTTP/1.1" 200' in platform.cli(f"logs {run}") for run in release["runs"]) == 2

    with ThreadPoolExecutor(6) as pool:
        callers = [pool.submit(call_until_scaled, caller) for caller in range(6)]
        try:
            eventually("a second replica answers", have_two_answered)
        finally:
            has_scaled.set()
    return f"1 to 2 replicas, {sum(caller.result() for caller in callers)} requests, none failed"


def compare_embeddings(client, folder):
    from sentence_transformers import SentenceTransformer

    served = numpy.array([item.embedding for item in client.embeddings.create(model="model", input=TEXTS).data])
    expected = SentenceTransformer(folder, device="cpu").encode(TEXTS, normalize_embeddings=True)
    cosines = (served * expected).sum(axis=1) / numpy.linalg.norm(served, axis=1)
    assert cosines.min() > 0.999, cosines
    return f"lowest cosine {cosines.min():.7f}"


def check_embeddings(repository, platform):
    folder = download(repository)
    return compare_embeddings(platform.deploy(platform.publish(folder)), folder)


def with_dense_layer(platform):
    """Saves MiniLM with a projection whose weights exist only as 2_Dense/pytorch_model.bin."""
    import torch
    from sentence_transformers import SentenceTransformer
    from sentence_transformers.sentence_transformer.modules import Dense

    torch.manual_seed(1)
    encoder, pooling, normalize = SentenceTransformer(download(MINILM), device="cpu")
    dense = Dense(384, 64)
    folder = platform.folder / "dense"
    SentenceTransformer(modules=[encoder, pooling, dense, normalize]).save(str(folder), create_model_card=False)

    (folder / "2_Dense/model.safetensors").unlink()
    torch.save(dense.state_dict(), folder / "2_Dense/pytorch_model.bin")
    return str(folder)


def check_dense(platform):
    folder = with_dense_layer(platform)
    return compare_embeddings(platform.deploy(platform.publish(folder)), folder)


def check_registered(platform):
    folder = with_dense_layer(platform)
    platform.cli(f"models import {shlex.quote(folder)} dense")
    return compare_embeddings(platform.deploy("dense"), folder)


def check_rerank(platform):
    from sentence_transformers import CrossEncoder

    folder = download(RERANKER)
    platform.deploy(platform.publish(folder))
    ranked = platform.post("/v1/rerank", query=QUESTION, documents=TEXTS)
    scored = platform.post("/v1/score", text_1=QUESTION, text_2=TEXTS)
    platform.assert_counted([(response["usage"]["total_tokens"], 0) for response in (ranked, scored)])

    expected = CrossEncoder(folder, device="cpu").predict([(QUESTION, text) for text in TEXTS])
    assert [result["index"] for result in ranked["results"]] == list(numpy.argsort(-expected)), (ranked, expected)
    difference = abs(expected - [item["score"] for item in scored["data"]]).max()
    assert difference < 0.01, (scored, expected)
    return f"scores differ by at most {difference:.6f}"


def check_transcription(platform):
    """The audio is a tone, so this checks the upload and the engine's start, and not the words."""
    audio = io.BytesIO()
    with wave.open(audio, "wb") as file:
        file.setparams((1, 2, 16_000, 0, "NONE", ""))
        file.writeframes((8000 * numpy.sin(numpy.arange(32_000) / 6)).astype("<i2").tobytes())

    client = platform.deploy(platform.publish(download("openai/whisper-tiny")))
    options = {"language": "en", "temperature": 0, "extra_body": {"max_completion_tokens": 8}}
    answer = client.audio.transcriptions.create(model="model", file=("tone.wav", audio.getvalue()), **options)
    assert answer.usage.seconds == 2, answer
    return f"2 s of audio gave {answer.text!r}"


CHECKS = {
    "chat": check_chat,
    "minilm": partial(check_embeddings, MINILM),
    "e5": partial(check_embeddings, "intfloat/e5-small-v2"),
    "dense": check_dense,
    "registered": check_registered,
    "rerank": check_rerank,
    "transcription": check_transcription,
    "autoscaling": check_autoscaling,
}


def main():
    names = sys.argv[2:] or list(CHECKS)
    if len(sys.argv) < 2 or not Path(sys.argv[1]).is_file() or not set(names) <= set(CHECKS):
        print(f"usage: check_vllm.py PROGRAM [CHECK...]\nchecks: {' '.join(CHECKS)}", file=sys.stderr)
        sys.exit(2)

    program = Path(sys.argv[1]).resolve()
    failed = 0
    for name in names:
        try:
            with tempfile.TemporaryDirectory() as folder, Platform(program, Path(folder)).running() as platform:
                print(f"{name} ... ok: {CHECKS[name](platform)}", flush=True)
        except Exception:
            print(f"{traceback.format_exc()}FAILED tests/llm/check_vllm.py {name}", flush=True)
            failed += 1

    print(f"test result: {'FAILED' if failed else 'ok'}. {len(names) - failed} passed; {failed} failed; 0 ignored")
    sys.exit(failed > 0)


if __name__ == "__main__":
    main()
