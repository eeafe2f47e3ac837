"""Chooses vLLM's parsers for tool calls and for reasoning from a model's chat template.

A wrong parser is worse than none: a reasoning parser on a model that does not reason leaves `content` empty.
"""

from __future__ import annotations

import json
import re
from pathlib import Path

# By a regular expression for the chat template. The first match counts.
TOOL_PARSERS = {
    r"<\|channel\|>": "openai",
    r"<\|tool_calls_section_begin\|>": "kimi_k2",
    r"<seed:tool_call>": "seed_oss",
    r"<minimax:tool_call>": "minimax_m2",
    r"<\|tool_call>": "gemma4",
    r"\[TOOL_CALLS]": "mistral",
    r"<arg_key>": "glm45",
    r"<parameter=": "qwen3_coder",
    r"<tool_call>": "hermes",
    r"<\|start_header_id\|>ipython": "llama3_json",
    r"tool▁sep.*```json": "deepseek_v3",
    r"tool▁sep": "deepseek_v31",
}
# Likewise, with the token that ends the reasoning. vLLM itself chooses the parser of gpt-oss.
REASONING_PARSERS = {
    r"<\|channel>": ("gemma4", "<channel|>"),
    r"<seed:think>": ("seed_oss", "</seed:think>"),
    r"<minimax:tool_call>": ("minimax_m2", "</think>"),
    # These reason unless a request turns it off.
    r"<arg_key>.*is defined and not enable_thinking": ("glm45", "</think>"),
    r"enable_thinking is false": ("qwen3", "</think>"),
    r"enable_thinking is defined else [Tt]rue": ("nemotron_v3", "</think>"),
    r"<\|im_assistant\|>.*\bthinking is false": ("kimi_k2", "</think>"),
    # This parser does nothing unless a request turns reasoning on.
    r"enable_thinking|\bthinking is (not )?defined": ("deepseek_v3", "</think>"),
    # The prompt ends inside the reasoning.
    r"<arg_key>.*<\|assistant\|>[^%<]*<think>(?!.*</think>)": ("glm45", "</think>"),
    r"add_generation_prompt(?!.*</think>)[^%]*%}[^%]*<think>": ("deepseek_r1", "</think>"),
}
# The tool and reasoning parsers of models with DeepSeek's DSML format, by `model_type`. Most have no chat template.
PARSERS_BY_TYPE = {
    "deepseek_v32": ("deepseek_v32", "deepseek_v3"),
    "deepseek_v4": ("deepseek_v4", "deepseek_v4"),
    "deepseek_v41": ("deepseek_v41", "deepseek_v41"),
}
_DEEPSEEK_TOOL_TOKEN = "<\uff5ctool▁calls▁begin\uff5c>"


def choose(folder: Path) -> tuple[str | None, str | None]:
    """Returns the tool parser and the reasoning parser for the tokenizer in `folder`."""
    template = _chat_template(folder)
    if not template or "DSML" in template:
        return PARSERS_BY_TYPE.get(_setting(folder / "config.json", "model_type"), (None, None))
    return _tool_parser(folder, template), _reasoning_parser(folder, template)


def _tool_parser(folder: Path, template: str) -> str | None:
    parser = next((name for mark, name in TOOL_PARSERS.items() if re.search(mark, template, re.S)), None)
    # Models distilled from DeepSeek have its template without its tokens.
    if parser and parser.startswith("deepseek") and not _has_token(folder, _DEEPSEEK_TOOL_TOKEN):
        return None
    return parser


def _reasoning_parser(folder: Path, template: str) -> str | None:
    for mark, (parser, token) in REASONING_PARSERS.items():
        if re.search(mark, template, re.S):
            return parser if _has_token(folder, token) else None
    return None


def _chat_template(folder: Path) -> str:
    """Returns all templates as one text. The vocabulary is left out: it may have tokens that the model never uses."""
    files = [*folder.glob("chat_template.jinja"), *folder.glob("additional_chat_templates/tool_use.jinja")]
    return (
        "".join(file.read_text("utf-8") for file in files)
        or _setting(folder / "chat_template.json", "chat_template")
        or _setting(folder / "tokenizer_config.json", "chat_template")
    )


def _setting(file: Path, key: str) -> str:
    return str(json.loads(file.read_bytes()).get(key) or "") if file.exists() else ""


def _has_token(folder: Path, token: str) -> bool:
    spellings = [json.dumps(token, ensure_ascii=is_escaped).encode() for is_escaped in (False, True)]
    contents = (file.read_bytes() for file in folder.glob("tokenizer*.json"))
    return any(spelling in content for content in contents for spelling in spellings)
