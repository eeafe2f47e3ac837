"""Entry point of a pipeline's own run, which `platform pipelines run` submits."""

from __future__ import annotations

import argparse
import ast
import sys

from .. import _settings
from .._errors import PlatformError
from . import script, variables
from .caching import states
from .declaring import Pipeline
from .parameters import command_line


def main() -> None:
    """Calls the named pipeline. With no name, runs the script, then its pipeline if the script did not call it."""
    parser = argparse.ArgumentParser(prog="python -m engineersofai_platform.pipelines", allow_abbrev=False)
    parser.add_argument("--name")
    parser.add_argument("--fresh", action="store_true")
    parser.add_argument("--param", action="append", default=[])
    parser.add_argument("script")
    parser.add_argument("arguments", nargs=argparse.REMAINDER)
    args = parser.parse_args()
    command_line.is_fresh = args.fresh
    command_line.parameters = dict(pair.split("=", 1) for pair in args.param)
    if (_settings.platform_run() or "").startswith("run-"):
        # Hash the project before the script can write to it.
        states.manifest()
    module = script.as_main(args.script, args.arguments)
    if args.name:
        script.define(module)
        variables.mark_baseline()
    else:
        tree = script.parsed(args.script)
        for guard in filter(script.is_main_guard, list(tree.body)):
            tree.body.insert(tree.body.index(guard), ast.parse("__mark_baseline__()").body[0])
        vars(module)["__mark_baseline__"] = variables.mark_baseline
        exec(compile(tree, str(module.__file__), "exec", dont_inherit=True), vars(module))
        if command_line.was_called or any(map(script.is_main_guard, tree.body)):
            return
    pipelines = {name: item for name, item in vars(module).items() if isinstance(item, Pipeline)}
    own = [name for name, item in pipelines.items() if item.__module__ == "__main__"]
    name = args.name or next(iter(own), None)
    if name not in pipelines:
        raise PlatformError(f"{args.script} has no pipeline {name!r}; available: {', '.join(pipelines) or 'none'}")
    pipelines[name]()


if __name__ == "__main__":
    try:
        main()
    except PlatformError as error:
        # Print only the error message, which would be hard to find in a traceback of SDK internals.
        sys.exit(f"error: {error}")
