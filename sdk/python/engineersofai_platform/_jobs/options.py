"""Converts keyword arguments to the flags of `platform run`, which validates their values."""

from __future__ import annotations

import difflib
import json
import os
from collections.abc import Iterable, Mapping, Sequence
from datetime import timedelta
from typing import Any, Optional, TypedDict, Union

from .._errors import PlatformError

Path = Union[str, os.PathLike[str]]
Duration = Union[str, timedelta]
Command = Union[Path, Sequence[Union[Path, float]]]


class SweepRunOptions(TypedDict, total=False):
    """The options that `sweep` does not name in its signature."""

    gpus: Optional[float]
    gpu_fraction: Optional[float]
    gpu_memory: Optional[str]
    gpu_model: Optional[str]
    nodes: Optional[int]
    launcher: Optional[str]
    cpus: Optional[float]
    memory: Optional[str]
    no_preempt: bool
    start_within: Optional[Duration]
    # A job, a sweep, an id, or a list of these.
    after: object
    spread: bool
    on_disconnect: Optional[str]
    tenant: Optional[str]
    model: Optional[str]
    name: Optional[str]
    env: Optional[Mapping[str, object]]
    secrets: Union[str, Sequence[str], None]
    time_limit: Optional[Duration]
    total_time_limit: Optional[Duration]
    warn_before: Optional[Duration]
    retries: Optional[int]
    image: Optional[str]
    shm_size: Optional[str]
    requirements: Optional[Path]
    no_requirements: bool
    data: Optional[Mapping[str, str]]
    volumes: Union[str, Sequence[str], None]
    checkpoint_dir: Optional[Path]
    checkpoint_every: Optional[Duration]
    keep_checkpoints: Optional[int]
    # A job or an id.
    resume_from: object
    allow_restart: bool
    stall_timeout: Optional[Duration]
    keep: Union[Path, Sequence[Path], None]
    no_keep: bool
    params: Optional[Mapping[str, object]]
    fresh: bool
    max_upload: Optional[str]


class RunOptions(SweepRunOptions, total=False):
    """The flags of `platform run`. None leaves an option to `platform.toml` or to the platform's default."""

    pool: Union[str, Sequence[str], None]
    priority: Union[int, str, None]
    tags: Optional[Mapping[str, object]]
    folder: Optional[Path]


_SWITCHES = ("no_preempt", "spread", "no_requirements", "allow_restart", "no_keep", "fresh")
# Options that repeat a flag, and the name of that flag.
_MAPPINGS = {"tags": "tag", "env": "env", "data": "data", "params": "param"}
_LISTS = {"after": "after", "secrets": "secret", "volumes": "volume", "keep": "keep"}


def flag_of(name: str) -> str:
    """Returns the flag for a keyword."""
    return "--" + {**_MAPPINGS, **_LISTS}.get(name, name).replace("_", "-")


def flags(options: Mapping[str, Any]) -> list[str]:
    """Returns the flags for `RunOptions`."""
    known = list(RunOptions.__annotations__)
    for name in options.keys() - known:
        close = difflib.get_close_matches(name, known, 1)
        advice = f"did you mean {close[0]}?" if close else f"the options are {', '.join(known)}"
        raise PlatformError(f"unknown option {name!r}; pass the script's own arguments as args=[...]; {advice}")
    return [flag for name, value in options.items() if value is not None for flag in _flags(name, value)]


def _flags(name: str, value: Any) -> list[str]:
    flag = flag_of(name)
    if name in _SWITCHES:
        if not isinstance(value, bool):
            raise PlatformError(f"{name}={value!r} is not valid; expected True or False")
        return [flag] if value else []
    if name in _MAPPINGS:
        if not isinstance(value, Mapping) or any("=" in str(key) for key in value):
            raise PlatformError(f"{name} must be a mapping of names to values, with no '=' in a name")
        if name == "params":
            value = {key: _parameter(item) for key, item in value.items()}
        return [f"{flag}={key}={_text(f'{name}[{key!r}]', item)}" for key, item in value.items()]
    if name in _LISTS or name == "pool":
        texts = [_text(name, item) for item in (value if _is_collection(value) else [value])]
        return [f"{flag}={text}" for text in ([",".join(texts)] if name == "pool" else texts)]
    if name == "gpus" and isinstance(value, float):
        return [f"--gpu-fraction={value}" if 0 < value < 1 else f"--gpus={value:g}"]
    if isinstance(value, timedelta):
        return [f"{flag}={round(value.total_seconds())}s"]
    return [f"{flag}={_text(name, value)}"]


def _parameter(value: object) -> object:
    return json.dumps(value, default=str) if value is None or isinstance(value, (bool, list, tuple, dict)) else value


def _is_collection(value: object) -> bool:
    return isinstance(value, Iterable) and not isinstance(value, str)


def _text(name: str, value: object) -> str:
    if isinstance(value, os.PathLike):
        # Runs execute on Linux, and Windows accepts forward slashes too.
        return os.fsdecode(value).replace(os.sep, "/")
    if value is None or _is_collection(value) or callable(value):
        raise PlatformError(f"{name} has a value of type {type(value).__name__}; expected text, a number or a path")
    return str(value)


def words(command: Command, args: Sequence[object], folder: Optional[Path]) -> list[str]:
    """Returns the command line for a script or a list of words, followed by `args`."""
    if isinstance(command, str) and " " in command and not os.path.exists(os.path.join(folder or ".", command)):
        raise PlatformError(f'no file {command!r}; give a command with arguments as a list: ["train.py", "--fast"]')
    given = [command] if isinstance(command, (str, os.PathLike)) else command
    if not command or not isinstance(given, Sequence):
        raise PlatformError(f'command {command!r} must be a script or a non-empty list such as ["train.py", "--fast"]')
    if isinstance(args, str) or not isinstance(args, Sequence):
        raise PlatformError(f'args={args!r} is not valid; expected a list such as ["--epochs", 3]')
    return [_text("the command", word) for word in (*given, *args)]
