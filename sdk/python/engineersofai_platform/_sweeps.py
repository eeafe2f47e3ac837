"""Sweeps: many runs of one command, each with parameters of its own.

A run of a sweep reads its parameters from its environment; a script or a notebook starts a sweep with
the `platform` program, which packs the folder and submits as it does from a shell.
"""

from __future__ import annotations

import os

from ._client.api import acting_tenant
from ._errors import PlatformError, notify

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence
    from typing import Any, Optional, Union

    from typing_extensions import Unpack

    from ._jobs.options import Command, Path, SweepRunOptions
    from ._jobs.sweep import Sweep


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
    command: Command,
    parameters: Mapping[str, Union[str, Iterable[Any]]],
    *,
    args: Sequence[object] = (),
    samples: Optional[int] = None,
    seed: Optional[int] = None,
    max_concurrent: Optional[int] = None,
    metric: Optional[str] = None,
    early_stop: bool = False,
    early_stop_after: Optional[int] = None,
    early_stop_factor: Optional[int] = None,
    priority: Union[int, str, None] = None,
    pool: Union[str, Sequence[str], None] = None,
    tags: Optional[Mapping[str, object]] = None,
    folder: Path = ".",
    options: Sequence[str] = (),
    at_most: Optional[int] = None,  # The released name of `max_concurrent`.
    **run_options: Unpack[SweepRunOptions],
) -> Sweep:
    """Starts a run for each combination of parameters. The returned `Sweep` is also the id of the run array.

        sweep = platform.sweep(["train.py", "--lr", "{lr}"], {"lr": [0.1, 0.01]}, metric="val_loss:min", gpus=1)
        sweep.wait().best.params

    A parameter is a list of values, or a string in the syntax of `platform run --sweep`: `"2..6"`, or with `samples`
    also `"0.0001..0.1:log"`. `samples` draws that many random combinations, reproducibly with `seed`. `max_concurrent`
    limits concurrent runs. `metric` ranks the trials, and `early_stop` stops those that fall behind. Other keywords are
    those of `submit`, and `options` are literal flags of `platform run`. Raises PlatformError if the sweep is rejected.
    """
    from ._jobs import program
    from ._jobs.options import flags, words
    from ._jobs.sweep import Sweep

    if not parameters or not hasattr(parameters, "items"):
        raise PlatformError('a sweep needs parameters; pass a mapping such as {"lr": [0.1, 0.01]}')
    if samples is None and seed is not None:
        raise PlatformError("seed applies only to random sweeps; pass samples=N too")
    if at_most is not None and max_concurrent is not None:
        raise PlatformError("at_most is the old name of max_concurrent; give only one of them")
    if early_stop and metric is None:
        raise PlatformError('early_stop needs a metric to compare trials by; pass metric="val_loss:min" too')
    settings = {
        "sweep-mode": None if samples is None else "random",
        "samples": samples,
        "seed": seed,
        # Spell the flag `--at-most`, because every CLI version accepts that name.
        "at-most": at_most if max_concurrent is None else max_concurrent,
        "sweep-metric": metric,
        "early-stop-after": early_stop_after,
        "early-stop-factor": early_stop_factor,
    }
    arguments = [
        *(f"--sweep={_parameter(name, values)}" for name, values in parameters.items()),
        *(f"--{flag}={value}" for flag, value in settings.items() if value is not None),
        *(["--early-stop"] if early_stop else []),
        *flags(dict(run_options, priority=priority, pool=pool, tags=tags, folder=folder)),
        *options,
    ]
    tenant = acting_tenant(run_options.get("tenant"))
    return Sweep(program.submit(arguments, words(command, args, folder), "the sweep")["array"]["id"], tenant)


def _parameter(name: str, values: Union[str, Iterable[Any]]) -> str:
    if isinstance(values, str):
        return f"{name}={values}"
    if not hasattr(values, "__iter__"):
        raise PlatformError(f"parameter {name!r} is {values!r}; expected a list of values")
    values, texts = list(values), []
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
    ambiguous = [value for value in values if isinstance(value, str) and _looks_typed(value)]
    listed = ",".join(texts)
    if not ambiguous or str(name).endswith(":text"):
        return f"{name}={listed}"

    if all(isinstance(value, str) for value in values):
        notify(
            f"warning: trials get the values of {name!r} as strings, such as {ambiguous[0]!r}; convert them if you "
            f"need numbers or booleans, or name the parameter '{name}:text' to confirm strings"
        )
        return f"{name}:text={listed}"

    notify(
        f"warning: {name!r} has values of several types, so the string {ambiguous[0]!r} becomes a number or a boolean; "
        f"name the parameter '{name}:text' to pass all values as strings"
    )
    return f"{name}={listed}"


def _looks_typed(text: str) -> bool:
    """Whether `--sweep` would read the text as a number or a boolean."""
    import re

    return bool(re.fullmatch(r"true|false|-?(0|[1-9][0-9]*)(\.[0-9]+)?([eE][-+]?[0-9]+)?", text.strip()))
