"""Entry point of a step's run: defines the function, loads its arguments, calls it and stores the result.

It needs no network. The node has put the inputs into the project folder, and its agent uploads the result.
"""

from __future__ import annotations

import contextlib
import importlib
import json
import os
import sys
import time

from .. import _process
from .._errors import PlatformError
from .._starting import step_run, training_run
from . import saving, script
from .caching import dependencies
from .caching.states import INPUTS, MANIFEST, manifest
from .caching.tracing import Trace
from .values import Decoder

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

# Key of the global variables in an encoded call. It cannot collide with a parameter name.
GLOBALS = "@globals"


def _function(path: str, arguments: list[str], target: str, trace: Trace) -> Callable[..., Any]:
    module_name, _, name = target.partition(":")
    main = script.as_main(path, arguments)
    trace.watch(main)
    if module_name == "__main__":
        script.define(main)
    else:
        # Run the script only if a pickle needs its classes: the step's image may lack the script's imports.
        def define_late(wanted: str) -> Any:
            if wanted.startswith("__"):
                raise AttributeError(wanted)
            del vars(main)["__getattr__"]
            script.define(main)
            return getattr(main, wanted)

        vars(main)["__getattr__"] = define_late
    found: Any = importlib.import_module(module_name)
    for part in name.split("."):
        found = getattr(found, part, None)
    if found is None:
        raise PlatformError(f'{path} does not define {name} outside of `if __name__ == "__main__"`; move it out')
    function: Callable[..., Any] = getattr(found, "function", found)
    return function


def _start_trace() -> Trace:
    try:
        with open(os.path.join(script.ROOT, MANIFEST), "rb") as file:
            trace = Trace(json.load(file))
    except FileNotFoundError:
        # The pipeline runs with an older SDK that sends no project manifest, so compute it here.
        trace = Trace(manifest())
    # Delete the manifest, so that a step that searches the project for JSON files does not find it.
    with contextlib.suppress(OSError):
        os.remove(os.path.join(script.ROOT, MANIFEST))
        os.rmdir(os.path.join(script.ROOT, INPUTS))
    trace.start()
    return trace


def main(path: str, target: str, call: str, *arguments: str) -> int:
    """Runs one step and returns the exit code. `arguments` is the command line of the pipeline's script."""
    run = training_run()
    try:
        trace = _start_trace()
        function = _function(path, list(arguments), target, trace)
        inputs = Decoder(lambda sha256: os.path.join(script.ROOT, INPUTS, sha256))
        given = inputs.decode(json.loads(call))
        strings = dependencies.strings_in(given)
        if GLOBALS in given:
            from . import variables

            variables.apply(given.pop(GLOBALS))
        run.log_params(saving.params_of(given))
        args, kwargs = _call_of(given)
        started = time.time()
        with step_run(run):
            value = function(*args, **kwargs)
        run._on_result(run, value)
        saving.save(run, value, started, lambda: dependencies.record(trace, strings))
    except (Exception, SystemExit) as error:
        # Treat even `sys.exit(0)` as a failure, because the step has returned no result.
        error.__traceback__ = error.__traceback__ and error.__traceback__.tb_next
        message = _process.traceback_of(error)
        sys.stderr.write(message)
        run.set_tags({saving.ERROR_TAG: f"{type(error).__module__}:{type(error).__qualname__}"})
        run.close("failed", message)
        return 1
    run.close()
    return 0


def _call_of(given: dict[str, Any]) -> tuple[list[Any], dict[str, Any]]:
    """Splits decoded parameters into positional and keyword arguments. Avoids the slow import of `inspect`."""
    args: list[Any] = []
    kwargs: dict[str, Any] = {}
    for name, value in given.items():
        if name.startswith("**"):
            kwargs.update(value)
        elif name.startswith("="):
            kwargs[name[1:]] = value
        else:
            args += value if name.startswith("*") else [value]
    return args, kwargs


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
