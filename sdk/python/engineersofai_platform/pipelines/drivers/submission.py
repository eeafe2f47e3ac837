"""Submits a pipeline that is called outside the platform, and follows its log until it ends."""

from __future__ import annotations

import json
import os
import subprocess
import sys

from ..._errors import PlatformError, notify
from ..._sweeps import program
from .. import variables
from ..connection import Connection
from ..parameters import unparse

TYPE_CHECKING = False
if TYPE_CHECKING:
    import inspect
    from typing import Optional

    from ..definitions import PipelineDefinition
    from ..results import Result


def submit(pipeline: PipelineDefinition, arguments: inspect.BoundArguments) -> Optional[Result]:
    """Runs the pipeline on the platform, and returns a reference to its return value."""
    variables.check_guard(pipeline.name)
    main = sys.modules["__main__"]
    is_in_script = vars(main).get(pipeline.name) is pipeline
    file = os.path.abspath(str((main if is_in_script else sys.modules[pipeline.function.__module__]).__file__))
    folder = os.getcwd() if file.startswith(os.getcwd() + os.sep) else os.path.dirname(file)
    command = [program(), "pipelines", "run", "--detach", "--json", "--folder", folder]
    for name, value in arguments.arguments.items():
        if value is not arguments.signature.parameters[name].default:
            command.append(f"--param={name}={unparse(value, arguments.signature.parameters[name])}")
    command += [f"--tag={key}={value}" for key, value in pipeline.tags.items()]
    command += ["--", f"{os.path.relpath(file, folder)}:{pipeline.name}", *(sys.argv[1:] if is_in_script else [])]
    submitted = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    if submitted.returncode != 0:
        raise PlatformError(f"pipeline {pipeline.name} was not started: {submitted.stderr.strip() or submitted.stdout}")
    run = json.loads(submitted.stdout)["run"]["id"]
    notify(f"pipeline {pipeline.name} was submitted as {run}; it keeps running if you disconnect")
    if subprocess.run([program(), "logs", "--follow", run], stdin=subprocess.DEVNULL, check=False).returncode != 0:
        raise PlatformError(f"pipeline {pipeline.name} did not succeed; see: platform pipelines show {run}")
    return Connection().result(run, False, {})
