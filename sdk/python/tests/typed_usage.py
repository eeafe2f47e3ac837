"""A user's script that must pass `mypy --strict`; `scripts/test` checks it and does not run it."""

from __future__ import annotations

import engineersofai_platform as platform

with platform.training_run(name="x", tags={"team": "nlp"}) as run:
    run.log_metrics({"loss": 0.1}, step=3)
    version: platform.ModelVersion = run.register_model(object(), "m")
    number: int | None = version.version


@platform.model
class Mine:
    pass


mine: Mine = Mine()
