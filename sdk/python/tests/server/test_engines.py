"""The command lines of the engines that cannot run without a GPU."""

import json

import pytest

from engineersofai_platform import PlatformError
from engineersofai_platform.engines.gpus import Gpu
from engineersofai_platform.engines.presets import PRESETS, Replica

WHOLE = Gpu(granted_mib=81_920, free_mib=80_000, total_mib=81_920)
HALF = Gpu(granted_mib=40_960, free_mib=51_200, total_mib=81_920)


def effective(engine, model, gpus, flags="", adapter=None):
    """Maps each word to the word after its last occurrence."""
    replica = Replica("chat", model, adapter, gpus, flags.split(), {"PLATFORM_SERVE_SOCKET": "/s", "PORT": "1"})
    words = PRESETS[engine](replica).line(replica)
    return dict(zip(words, [*words[1:], None]))


@pytest.mark.parametrize(
    ("engine", "flag", "expected"),
    [
        ("vllm", "--gpu-memory-utilization", "0.45"),
        ("sglang", "--mem-fraction-static", "0.7"),
        ("llama.cpp", "--fit-target", "6272,14336"),
    ],
)
def test_user_sets_memory_only_without_a_cap(tmp_path, engine, flag, expected):
    assert effective(engine, tmp_path, [WHOLE, HALF], f"{flag} 1")[flag] == expected
    assert effective(engine, tmp_path, [WHOLE], f"{flag} 1")[flag] == "1"


def test_grant_below_the_margin_is_an_error(tmp_path):
    with pytest.raises(PlatformError, match="too little GPU memory"):
        effective("vllm", tmp_path, [Gpu(500, 80_000, 81_920)])


@pytest.mark.parametrize(
    ("template", "flags", "parser"),
    [
        ("<tool_call>", "", "hermes"),
        ([{"name": "tool_use", "template": "<tool_call><function=f><parameter=p>"}], "", "qwen3_coder"),
        ("plain", "--tool-call-parser xlam", "xlam"),
        ("plain", "", None),
    ],
)
def test_tool_parser_follows_the_chat_template(tmp_path, template, flags, parser):
    config = {"chat_template": template, "additional_special_tokens": ["[TOOL_CALLS]"]}
    (tmp_path / "tokenizer_config.json").write_text(json.dumps(config))
    found = effective("vllm", tmp_path, [WHOLE], flags)
    assert (found.get("--tool-call-parser"), "--enable-auto-tool-choice" in found) == (parser, parser is not None)


PROMPT = "{{ content.split('</think>')[-1] }}{% if add_generation_prompt %}assistant"
DEEPSEEK_TOKENS = ["</think>", "<\uff5ctool▁calls▁begin\uff5c>"]


@pytest.mark.parametrize(
    ("template", "tokens", "tool", "reasoning"),
    [
        (PROMPT + "{% if enable_thinking is false %}<think></think>", ["</think>"], None, "qwen3"),
        (PROMPT + "{% if enable_thinking is true %}<think>", ["</think>"], None, "deepseek_v3"),
        ("<think>" + PROMPT, ["</think>"], None, None),
        (PROMPT + "<think></think>", ["</think>"], None, None),
        (PROMPT + "<think>", [], None, None),
        (f"tool▁sep ```json {PROMPT}<think>", DEEPSEEK_TOKENS, "deepseek_v3", "deepseek_r1"),
        (f"tool▁sep ```json {PROMPT}<think>", ["</think>"], None, "deepseek_r1"),
        ("{% if not thinking is defined %} tool▁sep", DEEPSEEK_TOKENS, "deepseek_v31", "deepseek_v3"),
    ],
)
def test_parsers_need_the_template_and_its_tokens(tmp_path, template, tokens, tool, reasoning):
    (tmp_path / "chat_template.jinja").write_text(template, "utf-8")
    (tmp_path / "tokenizer.json").write_text(json.dumps({"added_tokens": [{"content": token} for token in tokens]}))

    found = effective("vllm", tmp_path, [WHOLE])
    assert (found.get("--tool-call-parser"), found.get("--reasoning-parser")) == (tool, reasoning)
    assert effective("sglang", tmp_path, [WHOLE]).get("--reasoning-parser") == (reasoning and "auto")


def test_model_type_decides_without_a_template_and_flags_override_it(tmp_path):
    (tmp_path / "config.json").write_text('{"model_type": "deepseek_v4"}')
    found = effective("vllm", tmp_path, [WHOLE], "--reasoning-parser mine")
    assert (found["--tool-call-parser"], found["--reasoning-parser"]) == ("deepseek_v4", "mine")


def test_deployment_name_selects_the_adapter(tmp_path):
    (tmp_path / "adapter_config.json").write_text('{"r": 8, "rank_pattern": {"q_proj": 48}}')
    found = effective("vllm", tmp_path / "base", [WHOLE], adapter=tmp_path)
    assert found["--served-model-name"] != "chat"
    assert (found["--lora-modules"], found["--max-lora-rank"]) == (f"chat={tmp_path}", "64")
