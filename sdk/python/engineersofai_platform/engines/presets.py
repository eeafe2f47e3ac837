"""The command line of each engine. tests/llm/check_sources.py checks it against the pinned versions."""

from __future__ import annotations

import json
from dataclasses import dataclass, field
from pathlib import Path

from .._errors import PlatformError, notify
from . import parsers
from .gpus import Gpu

# The values that vLLM's --max-lora-rank accepts.
LORA_RANKS = (8, 16, 32, 64, 128, 256, 320, 512)
# SGLang's static fraction leaves out activations and CUDA graphs.
_SGLANG_WORKING_MIB = 1024
# llama.cpp keeps earlier prompts in main memory. Its default of 8 GiB would exceed a small replica's limit.
_PROMPT_CACHE_MIB = 512


@dataclass
class Replica:
    name: str
    model: Path
    adapter: Path | None
    gpus: list[Gpu]
    flags: list[str]
    environment: dict[str, str]

    @property
    def socket(self) -> Path:
        return Path(self.environment["PLATFORM_SERVE_SOCKET"])

    @property
    def llama_socket(self) -> Path:
        """llama.cpp recognises a unix socket by this suffix. The name is short, because socket paths are limited."""
        return self.socket.with_name("l.sock")


@dataclass
class Command:
    arguments: list[str]
    # Flags that keep the engine within its GPU memory.
    limits: list[str]
    # Defaults of environment variables.
    variables: dict[str, str] = field(default_factory=dict)

    def line(self, replica: Replica) -> list[str]:
        """Adds the user's flags. The last value of a flag counts, so they override everything except a memory cap."""
        # The plan rejects such flags, but a cap may have been set since.
        if self.limits and any(gpu.is_capped for gpu in replica.gpus):
            notify(f"GPU memory is limited to {replica.gpus[0].granted_mib} MiB, so {' '.join(self.limits)} applies")
            return [*self.arguments, *replica.flags, *self.limits]
        return [*self.arguments, *self.limits, *replica.flags]


def vllm(replica: Replica) -> Command:
    arguments = ["vllm", "serve", str(replica.model), "--uds", str(replica.socket)]
    arguments += ["--max-model-len", "auto", "--enable-prompt-tokens-details"]
    arguments += ["--disable-access-log-for-endpoints", "/health,/metrics"]
    tokenizer = replica.model
    if replica.adapter:
        # Only the adapter has the deployment's name, so that no request gets the base model's answer.
        arguments += ["--served-model-name", f"{replica.name}:base", "--enable-lora"]
        arguments += ["--lora-modules", f"{replica.name}={replica.adapter}"]
        arguments += ["--max-lora-rank", str(_lora_rank(replica.adapter))]
        # Fine-tuning often adds a chat template.
        if any((replica.adapter / name).exists() for name in ("tokenizer.json", "tokenizer.model")):
            tokenizer = replica.adapter
            arguments += ["--tokenizer", str(tokenizer)]
    else:
        arguments += ["--served-model-name", replica.name]

    tool_parser, reasoning_parser = parsers.choose(tokenizer)
    if reasoning_parser:
        arguments += ["--reasoning-parser", reasoning_parser]
    if any(flag.replace("_", "-").partition("=")[0] == "--tool-call-parser" for flag in replica.flags):
        arguments += ["--enable-auto-tool-choice"]
    elif tool_parser:
        arguments += ["--enable-auto-tool-choice", "--tool-call-parser", tool_parser]
    else:
        notify('the chat template has no known tool format; for tool_choice="auto", pass --tool-call-parser NAME')

    shares = [(gpu.budget_mib, gpu.total_mib) for gpu in replica.gpus]
    return Command(arguments, _fraction("--gpu-memory-utilization", shares), {"VLLM_NO_USAGE_STATS": "1"})


def sglang(replica: Replica) -> Command:
    arguments = ["sglang", "serve", "--model-path", str(replica.model), "--served-model-name", replica.name]
    arguments += ["--host", "127.0.0.1", "--port", replica.environment["PORT"]]
    arguments += ["--enable-metrics", "--enable-cache-report", "--tool-call-parser", "auto"]
    # SGLang would also choose a parser for a template that only mentions <think>.
    _, reasoning_parser = parsers.choose(replica.model)
    if reasoning_parser:
        arguments += ["--reasoning-parser", "auto"]

    # Unlike vLLM's, this is a fraction of the free memory. On a whole GPU, SGLang's own choice is better.
    capped = [gpu for gpu in replica.gpus if gpu.is_capped]
    shares = [(min(gpu.budget_mib, gpu.free_mib) - _SGLANG_WORKING_MIB, gpu.free_mib) for gpu in capped]
    # By default, each health probe generates a token.
    variables = {"SGLANG_ENABLE_HEALTH_ENDPOINT_GENERATION": "0"}
    return Command(arguments, _fraction("--mem-fraction-static", shares), variables)


def llama_cpp(replica: Replica) -> Command:
    arguments = ["llama-server", "--model", str(replica.model), "--alias", replica.name]
    arguments += ["--host", str(replica.llama_socket), "--cache-ram", str(_PROMPT_CACHE_MIB)]
    arguments += ["--metrics", "--jinja", "--no-webui", "--offline"]
    if replica.adapter:
        arguments += ["--lora", str(replica.adapter)]
    if threads := replica.environment.get("OMP_NUM_THREADS"):
        arguments += ["--threads", threads]
    if not replica.gpus:
        # Not every backend obeys CUDA_VISIBLE_DEVICES.
        return Command([*arguments, "--device", "none"], [])
    spare = (max(gpu.free_mib - gpu.budget_mib, 0) for gpu in replica.gpus)
    return Command(arguments, ["--fit-target", ",".join(map(str, spare))])


PRESETS = {"vllm": vllm, "sglang": sglang, "llama.cpp": llama_cpp}


def _fraction(flag: str, shares: list[tuple[int, int]]) -> list[str]:
    """Returns the flag with the smallest of the shares, rounded down."""
    if not shares:
        return []
    thousandths = min(1000 * part // max(whole, 1) for part, whole in shares)
    if thousandths <= 0:
        raise PlatformError("the replica has too little GPU memory for the engine; raise --gpu-memory or the cap")
    return [flag, str(thousandths / 1000)]


def _lora_rank(adapter: Path) -> int:
    config = json.loads((adapter / "adapter_config.json").read_bytes())
    rank = max([config["r"], *(config.get("rank_pattern") or {}).values()])
    if rank > LORA_RANKS[-1]:
        raise PlatformError(f"the adapter has rank {rank}, and vLLM supports {LORA_RANKS[-1]}; merge it into its base")
    return next(allowed for allowed in LORA_RANKS if allowed >= rank)
