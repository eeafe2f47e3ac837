"""The program of a pipeline's own run, which `platform pipelines run` submits."""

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
    """Calls the pipeline that is named. Without a name it runs the script, and then the pipeline if the script has not."""
    parser = argparse.ArgumentParser(prog="python -m engineersofai_platform.pipelines", allow_abbrev=False)
    parser.add_argument("--name")
    parser.add_argument("--fresh", action="store_true")
    parser.add_argument("--param", action="append", default=[])
    parser.add_argument("script")
    parser.add_argument("arguments", nargs=argparse.REMAINDER)
    given = parser.parse_args()
    command_line.is_fresh = given.fresh
    command_line.parameters = dict(pair.split("=", 1) for pair in given.param)
    if (_settings.platform_run() or "").startswith("run-"):
        # Before the script can write into the folder.
        states.manifest()
    module = script.as_main(given.script, given.arguments)
    if given.name:
        script.define(module)
        variables.mark_baseline()
    else:
        tree = script.parsed(given.script)
        for guard in filter(script.is_main_guard, list(tree.body)):
            tree.body.insert(tree.body.index(guard), ast.parse("__mark_baseline__()").body[0])
        vars(module)["__mark_baseline__"] = variables.mark_baseline
        exec(compile(tree, str(module.__file__), "exec", dont_inherit=True), vars(module))
        if command_line.was_called or any(map(script.is_main_guard, tree.body)):
            return
    pipelines = {name: one for name, one in vars(module).items() if isinstance(one, Pipeline)}
    own = [name for name, one in pipelines.items() if one.__module__ == "__main__"]
    name = given.name or next(iter(own), None)
    if name not in pipelines:
        raise PlatformError(f"{given.script} has no pipeline {name!r}; it has {', '.join(pipelines) or 'none'}")
    pipelines[name]()


if __name__ == "__main__":
    try:
        main()
    except PlatformError as error:
        # The message is meant for the user. The frames of this package would only bury it.
        sys.exit(f"error: {error}")
