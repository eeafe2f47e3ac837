"""A submitted sweep, with its trials."""

from __future__ import annotations

import contextlib
import math
from collections.abc import Iterator
from typing import Any, Optional
from urllib.parse import urlencode

from .. import _reading
from .._client.api import ApiClient
from .._client.transport import quoted
from .._display import markup
from .._display.progress import Frame
from .._errors import PlatformError
from .handle import Handle, View, cost_of
from .job import Job
from .text import register_with_yaml


class Sweep(Handle, str):
    """The runs of `platform.sweep`. It is also the string of its id, such as `array-17`."""

    def __new__(cls, array_id: str, tenant: Optional[str] = None) -> Sweep:
        register_with_yaml(cls)
        return str.__new__(cls, array_id)

    def __init__(self, array_id: str, tenant: Optional[str] = None) -> None:
        self._tenant = tenant
        self.id = str(array_id)
        self._path = f"/v1/arrays/{quoted(array_id)}"

    @property
    def jobs(self) -> list[Job]:
        """A job for each trial, in the order of submission."""
        with ApiClient(self._tenant) as api_client:
            return [Job(run, self._tenant) for run in self._run_ids(api_client)]

    @property
    def trials(self) -> _reading.RecordedRuns:
        """A table of all trials. If the sweep has a metric, finished trials come first, ordered by its last value."""
        with ApiClient(self._tenant) as api_client:
            objective = api_client.request("GET", self._path).get("objective")
            views = self._submitted(api_client)
            tracked = {run["run"]: run for run in self._pages(api_client, "/v1/tracking", "after", details="true")}
        runs = [_trial(tracked.get(view["id"], {}), view, self._tenant) for view in views]
        if objective:
            runs.sort(key=lambda run: _rank(run, objective))
        swept = sorted({name for view in views for name in view["element"].get("parameters", {})})
        return _reading.RecordedRuns._of(runs, objective and objective["metric"], swept)

    @property
    def best(self) -> _reading.RecordedRun:
        """The best of the trials that have run to their end. Raises PlatformError if there is none."""
        with ApiClient(self._tenant) as api_client:
            view = api_client.request("GET", self._path)
            if not view.get("objective"):
                raise PlatformError(
                    f'{self.id} has no metric; submit with metric="val_loss:min", or choose from .trials'
                )
            if not view.get("best"):
                why = view.get("notice") or f"no finished trial has logged {view['objective']['metric']!r}"
                raise PlatformError(f"{self.id} has no best trial: {why}")
            run = view["best"]["run"]
            return _trial(
                api_client.request("GET", f"/v1/tracking/{run}"),
                api_client.request("GET", f"/v1/runs/{run}"),
                self._tenant,
            )

    def to_dataframe(self) -> Any:
        """Returns `trials` as a pandas DataFrame."""
        return self.trials.to_dataframe()

    def logs(self) -> dict[str, str]:
        """Returns each trial's log so far, by run id."""
        return {job.id: job.logs() for job in self.jobs}

    def _pages(self, api_client: ApiClient, path: str, cursor: str, **query: str) -> Iterator[View]:
        query.update(array=self.id, limit=str(_reading.PAGE_RUNS))
        while True:
            page = api_client.request("GET", f"{path}?{urlencode(query)}")
            yield from page["runs"]
            if not page.get("next"):
                return
            query[cursor] = page["next"]

    def _submitted(self, api_client: ApiClient) -> list[View]:
        return sorted(self._pages(api_client, "/v1/runs", "before"), key=lambda view: view["element"]["index"])

    def _run_ids(self, api_client: ApiClient) -> list[str]:
        return [view["id"] for view in self._submitted(api_client)]

    def _frame(self, api_client: ApiClient, view: View) -> Frame:
        best = view.get("best")
        leader = best and f"{best['run']} with {view['objective']['metric']} {float(best['value']):.6g}"
        fields = {
            "progress": markup.bar(view["succeeded"] + view["failed"] + view["cancelled"], view["size"]),
            "trials": _counts(view),
            "best": leader,
            "its parameters": best and markup.pairs(best.get("parameters", {})),
            "notice": view.get("notice"),
            "cost": cost_of(view),
        }
        parts = [f"{self.id} {view['state']}", _counts(view), leader and f"best: {leader}", view.get("notice")]
        html = markup.card(self.id, view["spec"]["name"], view["state"], fields)
        return Frame(view["state"], "  ".join(filter(None, parts)), html)

    def _failure(self, view: View) -> str:
        message = f"{self.id} {view['state']}: {_counts(view)}; to use the other trials, call wait(check=False)"
        with contextlib.suppress(PlatformError), ApiClient(self._tenant) as api_client:
            failed = next(self._pages(api_client, "/v1/runs", "before", state="failed"), None)
            if failed:
                message += "\n" + Job(failed["id"], self._tenant)._failure(failed)
        return message

    def _repr_html_(self) -> Optional[str]:
        card = super()._repr_html_()
        with contextlib.suppress(PlatformError):
            return card and card + self.trials._repr_html_()
        return card


def _trial(tracked: View, view: View, tenant: Optional[str]) -> _reading.RecordedRun:
    # Use the platform's status: the script cannot know that it was stopped early.
    status = "stopped early" if view["element"].get("stopped_early") else _reading.status_of(view)
    return _reading.RecordedRun(
        {**_reading.merged(tracked, view), "status": status}, is_whole=not tracked, tenant=tenant
    )


def _rank(run: _reading.RecordedRun, objective: View) -> tuple[bool, float]:
    value = run.metrics.get(objective["metric"], math.nan) * (1 if objective["goal"] == "min" else -1)
    return run.status != "finished", value if math.isfinite(value) else math.inf


def _counts(view: View) -> str:
    stopped = view.get("stopped_early", 0)
    counts = {
        "succeeded": view["succeeded"],
        "stopped early": stopped,
        "failed": view["failed"],
        "cancelled": view["cancelled"] - stopped,
        "running": view["alive"],
        "waiting": view["queued"] + view["held"],
    }
    return ", ".join(f"{count} {label}" for label, count in counts.items() if count)
