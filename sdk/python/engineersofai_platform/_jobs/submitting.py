"""`platform.submit`, and `platform.job` to reattach to what was submitted."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Optional, Union

from .._client.api import acting_tenant
from .._errors import PlatformError
from . import program
from .job import Job
from .options import Command, RunOptions, flags, words
from .sweep import Sweep

if TYPE_CHECKING:
    from typing_extensions import Unpack


def submit(command: Command, args: Sequence[object] = (), **options: Unpack[RunOptions]) -> Job:
    """Uploads the current folder and starts a run, as `platform run --detach` does.

        job = platform.submit("train.py", ["--epochs", 3], gpus=2, data={"reviews": "s3://lake/reviews/"})
        job.wait().metrics

    `command` is a script, a notebook or a list of words, and `args` are appended to it. The options are the flags of
    `platform run` with underscores, such as `time_limit="2h"` or `folder="project"`. `tags`, `env`, `data` and `params`
    are mappings; `secrets`, `volumes`, `keep` and `after` are lists. Raises PlatformError if the run is rejected.
    """
    tenant = acting_tenant(options.get("tenant"))
    response = program.submit(flags(options), words(command, args, options.get("folder")), "the run")
    return Job(response["run"]["id"], tenant)


def job(job_id: Union[str, int], *, tenant: Optional[str] = None) -> Any:
    """Returns the `Job` for an id such as `run-17`, or the `Sweep` for `array-17`, however it was submitted.

    Give `tenant` if it is in another of your tenants than the default one.
    """
    found = re.fullmatch(r"(run-|array-)?([0-9]+)", str(job_id))
    if not found:
        raise PlatformError(
            f"{job_id!r} is not the id of a submitted run; expected one such as run-17 or array-17; "
            "read other tracked runs with platform.run(ID)"
        )
    tenant = acting_tenant(tenant)
    handle = Sweep(found[0], tenant) if found[1] == "array-" else Job(f"run-{found[2]}", tenant)
    # Report an unknown id here, not at its first use.
    handle._view()
    return handle
