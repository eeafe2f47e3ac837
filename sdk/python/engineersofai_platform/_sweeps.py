"""Sweeps: many runs of one command, each with parameters of its own.

A run of a sweep reads its parameters from its environment; a script or a notebook starts a sweep with
the `platform` program, which packs the folder and submits as it does from a shell.
"""

from __future__ import annotations

import os

from ._errors import PlatformError

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence
    from typing import Any, Optional, Union


def sweep_parameters() -> dict[str, Any]:
    """The parameters of this run of a sweep, by name; empty outside a sweep."""
    text = os.environ.get("PLATFORM_SWEEP")
    if not text:
        return {}
    import json

    try:
        parameters = json.loads(text)
    except ValueError:
        return {}
    return parameters if isinstance(parameters, dict) else {}


def sweep(
    command: Sequence[str],
    parameters: Mapping[str, Union[str, Iterable[Any]]],
    *,
    samples: Optional[int] = None,
    seed: Optional[int] = None,
    max_concurrent: Optional[int] = None,
    priority: Union[int, str, None] = None,
    pool: Union[str, Sequence[str], None] = None,
    tags: Optional[Mapping[str, str]] = None,
    folder: Union[str, os.PathLike[str]] = ".",
    options: Sequence[str] = (),
    at_most: Optional[int] = None,  # The released name of `max_concurrent`.
) -> str:
    """Starts a run for each combination of parameters, and returns the id of the run array.

        platform.sweep(["train.py", "--lr", "{lr}"], {"lr": [0.1, 0.01], "depth": range(2, 7)}, max_concurrent=4)

    A parameter is a list of values, or a string in the syntax of `platform run --sweep`: `"2..6"`, or with `samples`
    also `"0.0001..0.1:log"`. `samples` draws that many random combinations, reproducibly with `seed`. `max_concurrent` limits
    concurrent runs. `priority` is a class such as `"high"`, or a number. `pool` is one pool or a list; each run starts
    in the first with capacity. `options` are further flags of `platform run`. Raises PlatformError if the platform
    rejects the sweep.
    """
    import json
    import subprocess

    arguments = [program(), "run", "--detach", "--json", "--folder", os.fspath(folder)]
    if not parameters:
        raise PlatformError('a sweep needs parameters; pass a mapping such as {"lr": [0.1, 0.01]}')
    for name, values in parameters.items():
        arguments += ["--sweep", f"{name}={_values(name, values)}"]
    if samples is not None:
        arguments += ["--sweep-mode", "random", "--samples", str(samples)]
        if seed is not None:
            arguments += ["--seed", str(seed)]
    elif seed is not None:
        raise PlatformError("seed applies only to random sweeps; pass samples=N too")
    if priority is not None:
        arguments += ["--priority", str(priority)]
    if pool is not None:
        arguments += ["--pool", pool if isinstance(pool, str) else ",".join(pool)]
    if at_most is not None and max_concurrent is not None:
        raise PlatformError("at_most is the old name of max_concurrent; give only one of them")
    max_concurrent = at_most if max_concurrent is None else max_concurrent
    if max_concurrent is not None:
        # Spell the flag `--at-most`, because every CLI version accepts that name.
        arguments += ["--at-most", str(max_concurrent)]
    for key, value in (tags or {}).items():
        arguments += ["--tag", f"{key}={value}"]
    if isinstance(command, str) or not command:
        raise PlatformError(f'command {command!r} must be a non-empty list such as ["train.py", "--fast"]')
    # Everything after `--` goes to the script, even flags that `platform run` also has.
    arguments += [*options, "--", *command]
    ended = subprocess.run(arguments, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    try:
        result_for = json.loads(ended.stdout)
        return str(result_for["array"]["id"])
    except (ValueError, KeyError, TypeError):
        raise PlatformError(f"the sweep was not started: {ended.stderr.strip()}") from None


def program() -> str:
    """Returns the path of the `platform` executable."""
    import shutil

    found = os.environ.get("PLATFORM_BINARY") or shutil.which("platform")
    if not found:
        raise PlatformError(
            "submitting runs needs the `platform` program, which is not on PATH; set PLATFORM_BINARY to its path"
        )
    return found


def _values(name: str, values: Union[str, Iterable[Any]]) -> str:
    if isinstance(values, str):
        return values
    texts = []
    for value in values:
        if isinstance(value, bool):
            text = "true" if value else "false"
        else:
            text = str(value)
        if not text or "," in text or ".." in text:
            raise PlatformError(
                f"value {value!r} of parameter {name!r} cannot be swept; values must not be empty or contain ',' or "
                "'..'"
            )
        texts.append(text)
    if not texts:
        raise PlatformError(f"parameter {name!r} has no values; expected at least one")
    return ",".join(texts)
