"""A deployment by a pipeline, which ends in a decision: the version is served, or it is kept with the reason."""

from __future__ import annotations

import time

from ..._client.transport import quoted
from ..._deployments import LOOK_SECONDS, Deployment, not_released
from ..._errors import say
from ..connection import Connection, Refusal

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Optional

# A gate or the state of the deployment says no. Other refusals, such as a missing right, are errors of the pipeline.
_KEPT = (409, 422)
_WORDS = {
    "production": "is in production",
    "staging": "is in staging",
    "awaiting-approval": "needs approval: platform approvals list",
    "kept": "was not deployed",
}


def decide(connection: Connection, run: str, pipeline: str, asked: dict[str, Any]) -> Deployment:
    """Deploys a version unless that was done before, waits for the end of it, and records the decision."""
    model = asked["model"]
    if "version" not in asked:
        asked["version"] = connection.get(f"/v1/models/{quoted(model)}")["versions"][-1]["version"]
    version = asked["version"]

    def look() -> Optional[dict[str, Any]]:
        view = connection.find(f"/v1/deployments/{quoted(model)}") or {"releases": []}
        return next((release for release in view["releases"] if release["version"] == version), None)

    refusal, release = None, look()
    # A version that has failed or was rolled back stays so, although the cache offers it again every night.
    is_promoted = release is not None and (release["state"], release["goal"]) == ("staged", "staging")
    if release is None or is_promoted and asked["production"]:
        try:
            connection.post("/v1/deployments", asked)
        except Refusal as error:
            if error.status not in _KEPT:
                raise
            refusal = str(error).encode()[:1000].decode(errors="ignore")
        release = look()
    told = None
    while release is not None and not release["settled"]:
        if release["state"] != told:
            told = release["state"]
            say(f"{model} v{version}: {told}")
        time.sleep(LOOK_SECONDS)
        release = look()
    request = {"pipeline": pipeline, "model": model, "version": version, "refusal": refusal}
    decision = connection.post(f"/v1/pipelines/{run}/decisions", request)
    reason = decision.get("reason")
    say(f"{model} v{version} {_WORDS[decision['outcome']]}" + (f": {reason}" if reason else ""))
    if release is None or refusal is not None:
        return not_released(asked, "refused", str(refusal))
    return Deployment({"model": model, "releases": [release]}, version)
