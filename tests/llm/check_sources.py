"""Checks our flags, paths and metric names against the source of the pinned vLLM and SGLang.

Both are built for GPUs. This downloads their wheels without dependencies, and reads the Python files in them. It
installs and executes nothing of theirs. The names come from the product's own code, so the check cannot fall behind it.
"""

import re
import subprocess
import sys
import tempfile
import zipfile
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT / "sdk/python"))

from engineersofai_platform.engines import gpus, parsers, presets  # noqa: E402

# The files that declare flags by name, and those whose annotated fields become flags.
FLAG_FILES = {
    "vllm": (r"engine/arg_utils|entrypoints/.*cli_args", r"entrypoints/.*cli_args"),
    "sglang": (r"srt/server_args|srt/arg_groups/fields/.*", r"srt/arg_groups/fields/.*"),
}
TOOL_PARSERS = [*parsers.TOOL_PARSERS.values(), *(name for name, _ in parsers.PARSERS_BY_TYPE.values())]
REASONING_PARSERS = [name for name, _ in parsers.REASONING_PARSERS.values()]
REASONING_PARSERS += [name for _, name in parsers.PARSERS_BY_TYPE.values()]
# What the presets rely on besides names: a description, the files, and text in them.
ASSUMPTIONS = {
    "vllm": [
        ("--max-model-len auto", "config/model", "-1 or 'auto'"),
        ("the LoRA ranks", "config/lora", ", ".join(map(str, presets.LORA_RANKS))),
        ("the fraction is of total memory", "v1/worker/utils", "total_memory * gpu_memory_utilization"),
        *((f"parser {name}", "tool_parsers/__init__", f'"{name}": (') for name in TOOL_PARSERS),
        *((f"reasoning parser {name}", "reasoning/__init__", f'"{name}": (') for name in REASONING_PARSERS),
    ],
    "sglang": [
        ("--tool-call-parser auto", "srt/server_args", '["auto"] + tool_call_parser_choices'),
        ("--reasoning-parser auto", "srt/server_args", '["auto"] + reasoning_parser_choices'),
        ("the fraction is of free memory", "srt/mem_cache/kv_cache_configurator", "pre_model_load_memory * (1 -"),
    ],
}


def ours(path, pattern):
    found = re.findall(pattern, (ROOT / path).read_text(), re.S)
    assert found, f"{path} no longer matches {pattern}"
    return found


def preset_command(engine, folder):
    """Returns the preset's command with every optional flag."""
    (folder / "adapter_config.json").write_text('{"r": 8}')
    (folder / "chat_template.jinja").write_text("<tool_call> enable_thinking")
    (folder / "tokenizer.json").write_text('["</think>"]')
    environment = {"PLATFORM_SERVE_SOCKET": "socket", "PORT": "1"}
    half = gpus.Gpu(granted_mib=40_000, free_mib=80_000, total_mib=80_000)
    return presets.PRESETS[engine](presets.Replica("chat", folder, folder, [half], [], environment))


def checks(engine, wheel, command):
    """Yields each thing that we use, and whether the engine has it."""

    def source(pattern):
        names = (name for name in wheel.namelist() if re.fullmatch(rf"{engine}/({pattern})\.py", name))
        return "\n".join(wheel.read(name).decode() for name in names)

    named, fields = map(source, FLAG_FILES[engine])
    known = set(re.findall(r'"(--?[a-z-]+)"', named))
    known |= {"--" + name.replace("_", "-") for name in re.findall(r"^    (\w+): ", fields, re.M)}
    (table,) = ours("coordinator/engines/src/flags.rs", rf"const {engine.upper()}:.*?\}};")
    flags = re.findall(r"--?[a-z-]+", table) + ours("coordinator/engines/src/memory.rs", r"--\w+-parallel-size|--dtype")
    for flag in sorted({*flags, *(word for word in command.arguments + command.limits if word.startswith("--"))}):
        yield flag, flag in known
    yield "the subcommand", f'"{command.arguments[1]}"' in source("entrypoints/cli/serve|cli/main")
    for variable in command.variables:
        yield variable, variable in source("envs|srt/environ")
    everything = source("(?!test/).*")
    routes = set(re.findall(r'(?:\.get|\.post|\.api_route|Mount)\(\s*"(/[^"]*)"', everything))
    forwarded = ours("gateway/src/core/llm/routes.rs", r'const \w+: &str = "(/v1/[a-z/_]+)"')
    for path in sorted({*forwarded, *ours("coordinator/engines/src/plan.rs", r'"(/\w+)"'), "/metrics"}):
        yield path, path in routes
    # In a list of names, the later ones are those of earlier versions.
    for metric in ours("gateway/src/core/llm/load.rs", rf'"({engine}:\w+)"(?:, "[\w:]+"\])?'):
        yield metric, f'name="{metric}"' in everything
    for description, files, text in ASSUMPTIONS[engine]:
        yield description, text in source(files)


def main():
    results = []
    for engine in FLAG_FILES:
        (pin,) = ours("coordinator/engines/src/plan.rs", rf'"({engine}==[\w.]+)"')
        with tempfile.TemporaryDirectory() as folder:
            download = "pip download --quiet --no-cache-dir --no-deps --only-binary :all: --python-version 3.12"
            subprocess.run([sys.executable, "-m", *download.split(), "--dest", folder, pin], check=True)
            with zipfile.ZipFile(next(Path(folder).glob("*.whl"))) as wheel:
                for name, is_found in checks(engine, wheel, preset_command(engine, Path(folder))):
                    print(f"{pin}: {name} ... {'ok' if is_found else 'FAILED'}")
                    results.append(is_found)
    failed = results.count(False)
    print(f"test result: {'FAILED' if failed else 'ok'}. {sum(results)} passed; {failed} failed; 0 ignored")
    sys.exit(failed > 0)


if __name__ == "__main__":
    main()
