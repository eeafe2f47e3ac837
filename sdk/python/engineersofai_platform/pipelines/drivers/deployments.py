"""Deploys a model from a pipeline, and records whether the version was served or why it was not."""

from __future__ import annotations

import time

from ..._client.transport import quoted
from ..._deployments import POLL_SECONDS, Deployment, not_released
from ..._errors import notify
from ..connection import ApiError, Connection

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Optional

# HTTP statuses for a version rejected by a quality gate or the deployment's state. Other errors fail the pipeline.
_REJECTED_STATUSES = (409, 422)
_OUTCOME_MESSAGES = {
    "production": "is in production",
    "staging": "is in staging",
    "awaiting-approval": "needs approval: platform approvals list",
    "kept": "was not deployed",
}


def decide(connection: Connection, run: str, pipeline: str, body: dict[str, Any]) -> Deployment:
    """Deploys a version unless it already has a release, waits for the outcome, and records it."""
    model = body["model"]
    if "version" not in body:
        body["version"] = connection.get(f"/v1/models/{quoted(model)}")["versions"][-1]["version"]
    version = body["version"]

    def get_release() -> Optional[dict[str, Any]]:
        view = connection.find(f"/v1/deployments/{quoted(model)}") or {"releases": []}
        return next((release for release in view["releases"] if release["version"] == version), None)

    rejection, release = None, get_release()
    # Never redeploy a failed or rolled-back version, although the cache returns it on every run.
    is_promoted = release is not None and (release["state"], release["goal"]) == ("staged", "staging")
    if release is None or is_promoted and body["production"]:
        try:
            connection.post("/v1/deployments", body)
        except ApiError as error:
            if error.status not in _REJECTED_STATUSES:
                raise
            rejection = str(error).encode()[:1000].decode(errors="ignore")
        release = get_release()
    last_state = None
    while release is not None and not release["settled"]:
        if release["state"] != last_state:
            last_state = release["state"]
            notify(f"{model} v{version}: {last_state}")
        time.sleep(POLL_SECONDS)
        release = get_release()
    request = {"pipeline": pipeline, "model": model, "version": version, "refusal": rejection}
    decision = connection.post(f"/v1/pipelines/{run}/decisions", request)
    reason = decision.get("reason")
    notify(f"{model} v{version} {_OUTCOME_MESSAGES[decision['outcome']]}" + (f": {reason}" if reason else ""))
    if release is None or rejection is not None:
        return not_released(body, "refused", str(rejection))
    return Deployment({"model": model, "releases": [release]}, version)
