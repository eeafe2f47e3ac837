"""Deploys a registered model, with the same request and rules as `platform deploy`."""

from __future__ import annotations

from . import _process
from ._client.api import Unavailable, request
from ._errors import PlatformError

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from typing import Any, Optional, Union

    from ._registered import ModelVersion

# Interval for polling a release in progress.
POLL_SECONDS = 0.5
# How long to wait for a newly registered model to get its version number.
VERSION_SECONDS = 30.0


class Deployment:
    """The deployment of one model version, as of the last poll."""

    def __init__(self, view: dict[str, Any], version: Optional[int]) -> None:
        self.model: str = view["model"]
        self._release = _release(view, version)
        self.version: int = self._release["version"]

    @property
    def state(self) -> str:
        """`awaiting-approval`, `validating`, `starting`, `staged`, `promoting`, `serving`, `failed`, …"""
        return str(self._release["state"])

    @property
    def detail(self) -> Optional[str]:
        """The current activity, or the reason why the deployment waits or has failed."""
        return self._release.get("detail")

    @property
    def url(self) -> Optional[str]:
        """The URL of this version. None until it is served."""
        return self._release.get("url")

    def wait(self, seconds: float = 600.0) -> Deployment:
        """Waits until the version reaches staging or production, as requested, and returns `self`.

        Raises PlatformError if the deployment fails, times out or needs approval.
        """
        import time

        if self.state == "skipped":
            return self
        until = time.monotonic() + seconds
        while not self._release["settled"]:
            if time.monotonic() >= until:
                raise PlatformError(f"{self} is not ready after {seconds:g} s: {self.detail or self.state}")
            time.sleep(POLL_SECONDS)
            try:
                self._release = _release(request("GET", f"/v1/deployments/{self.model}"), self.version)
            except Unavailable:
                # Keep polling: the deployment continues, and a restarting coordinator is back within seconds.
                if time.monotonic() >= until:
                    raise
        if self.state == "awaiting-approval":
            raise PlatformError(f"{self} needs approval: `platform approvals approve {self.model}/v{self.version}`")
        if self.state != "serving" and (self.state, self._release["goal"]) != ("staged", "staging"):
            state = self.state if self.state == "failed" else f"is {self.state}"
            paused = " and paused" if self._release["paused"] else ""
            raise PlatformError(f"{self} {state}{paused}" + (f": {self.detail}" if self.detail else ""))
        return self

    def __repr__(self) -> str:
        return f"{self.model}/v{self.version}"


def _release(view: dict[str, Any], version: Optional[int]) -> dict[str, Any]:
    """Returns the release of `version`, or the newest release if `version` is None."""
    releases: list[dict[str, Any]] = view["releases"]
    return next((release for release in releases if version in (None, release["version"])), releases[0])


def not_released(body: dict[str, Any], state: str, explanation: str) -> Deployment:
    """Returns a placeholder `Deployment` for a version that a pipeline did not release."""
    release = {"version": body.get("version", 0), "state": state, "detail": explanation, "goal": None}
    return Deployment({"model": body["model"], "releases": [{**release, "settled": True, "paused": False}]}, None)


def deploy(
    model: Union[str, ModelVersion],
    *,
    version: Optional[int] = None,
    production: bool = False,
    pool: Optional[str] = None,
    tags: Optional[Mapping[str, str]] = None,
    stateful: bool = False,
    bypass_pipeline: bool = False,
    overrides: Optional[Mapping[str, Any]] = None,
    reason: Optional[str] = None,
    access: Union[str, Sequence[str], None] = None,
) -> Deployment:
    """Deploys a registered model to staging or, with `production`, to the URL path `/NAME`.

        platform.deploy(run.register_model(model, "churn"), production=True).wait().url

    `version` defaults to the newest. `overrides` needs a `reason`, and can set `replicas`, `gpus`, `cpu_milli`,
    `memory_mib`, and a `metric` such as `"rmse<=3.5"`. Raises PlatformError if the platform rejects the request.

    `access` says who may call: `"tenant"`, `"all"`, or a list of tenants besides your own. Without it, a deployment
    keeps its access.

    In a pipeline, this waits for the decision. A rejected version does not raise there; check `state` and `detail`.
    """
    if not isinstance(model, str):
        version = model.wait(VERSION_SECONDS) if version is None else version
        if version is None and _process.pipeline is None:
            raise PlatformError(f"model {model.name!r} has no version yet: its run has not been synced")
        model = model.name
    body: dict[str, Any] = {
        "model": model,
        "production": production,
        "stateful": stateful,
        "bypass_pipeline": bypass_pipeline,
        "tags": dict(tags or {}),
        "overrides": dict(overrides or {}),
    }
    for key, value in (("version", version), ("pool", pool), ("reason", reason)):
        if value is not None:
            body[key] = value
    if access is not None:
        body["access"] = access if isinstance(access, str) else ",".join(["tenant", *access])
    if _process.pipeline is not None:
        decided: Deployment = _process.pipeline.deploy(body)
        return decided
    return Deployment(request("POST", "/v1/deployments", body), version)
