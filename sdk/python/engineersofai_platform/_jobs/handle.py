"""What jobs and sweeps share: status, waiting and cancelling. A handle holds only an id; the platform has the state."""

from __future__ import annotations

import abc
import contextlib
import math
import time
from collections.abc import Iterator
from typing import Any, Optional, TypeVar

from .._client.api import ApiClient, Unavailable, request
from .._display.progress import Frame, Progress
from .._errors import PlatformError, notify

MIN_POLL_SECONDS, MAX_POLL_SECONDS = 0.1, 1.0
# How long `wait` tolerates an unreachable platform, as during a failover or a change of network.
MAX_OUTAGE_SECONDS = 600.0

View = dict[str, Any]
H = TypeVar("H", bound="Handle")


class JobFailed(PlatformError):
    """A job or sweep ended without success. `job` is its handle."""

    job: Any


class WaitTimeout(PlatformError, TimeoutError):
    """The timeout of `wait` passed. The job continues."""


class Handle(abc.ABC):
    """A submitted run or sweep."""

    id: str
    _path: str
    _tenant: Optional[str] = None
    _was_cancelled = False

    @abc.abstractmethod
    def _frame(self, api_client: ApiClient, view: View) -> Frame:
        """Describes the current status."""

    @abc.abstractmethod
    def _run_ids(self, api_client: ApiClient) -> list[str]:
        """Returns the runs whose uploads `wait` waits for."""

    @abc.abstractmethod
    def _failure(self, view: View) -> str:
        """Explains an unsuccessful end."""

    def _view(self) -> View:
        return request("GET", self._path, tenant=self._tenant)

    @property
    def status(self) -> str:
        """The state as `platform runs list` shows it. It ends as `succeeded`, `failed` or `cancelled`."""
        return str(self._view()["state"])

    def done(self) -> bool:
        """Whether it has ended. Results may still be uploading; `wait` waits for them."""
        return self._view().get("ended_us") is not None

    def cancel(self, reason: Optional[str] = None) -> None:
        """Requests a stop, without waiting for it. Does nothing after the end."""
        request("POST", f"{self._path}/cancel", {"reason": reason}, tenant=self._tenant)
        self._was_cancelled = True

    def wait(self: H, timeout: Optional[float] = None, *, check: bool = True, progress: bool = True) -> H:
        """Waits for the end and for the upload of all results, and returns this object.

        Raises JobFailed unless it succeeded, `check` is False, or this object cancelled it. Raises TimeoutError after
        `timeout` seconds. Neither a timeout nor an interrupt stops the job.
        """
        deadline = time.monotonic() + (math.inf if timeout is None else timeout)
        tenant = f', tenant="{self._tenant}"' if self._tenant else ""
        continues = f'{self.id} continues; reattach with platform.job("{self.id}"{tenant})'
        pause = MIN_POLL_SECONDS
        try:
            with ApiClient(self._tenant) as api_client, contextlib.closing(Progress()) as display:
                for _ in self._poll(api_client, display if progress else None):
                    left = deadline - time.monotonic()
                    if left <= 0:
                        raise WaitTimeout(f"timed out after {timeout} s; {continues}")
                    time.sleep(min(pause, left))
                    pause = min(1.3 * pause, MAX_POLL_SECONDS)
        except KeyboardInterrupt:
            notify(f"stopped waiting; {continues}")
            raise
        view = self._view()
        if check and view["state"] != "succeeded" and not (self._was_cancelled and view["state"] == "cancelled"):
            error = JobFailed(self._failure(view))
            error.job = self
            raise error
        return self

    def _poll(self, api_client: ApiClient, display: Optional[Progress]) -> Iterator[None]:
        """Yields after each poll, until the results are complete."""
        uploading: Optional[list[str]] = None
        outage_since: Optional[float] = None
        while True:
            try:
                view = api_client.request("GET", self._path)
                if view.get("ended_us") is not None:
                    uploading = self._run_ids(api_client) if uploading is None else uploading
                    while uploading and not _is_uploading(api_client, uploading[-1]):
                        uploading.pop()
                    # Read it again, because the last uploads may have changed the best trial.
                    view = {**view, "state": "uploading"} if uploading else api_client.request("GET", self._path)
                if display is not None:
                    display.show(self._frame(api_client, view))
                if uploading == []:
                    return
                outage_since = None
            except Unavailable as error:
                if outage_since is None:
                    outage_since = time.monotonic()
                    notify(f"{error}; retrying")
                elif time.monotonic() > outage_since + MAX_OUTAGE_SECONDS:
                    raise
                api_client.fail_over()
            yield

    def _repr_html_(self) -> Optional[str]:
        # Without the platform, the notebook falls back to the plain text.
        with contextlib.suppress(PlatformError), ApiClient(self._tenant) as api_client:
            return self._frame(api_client, api_client.request("GET", self._path)).html
        return None


def _is_uploading(api_client: ApiClient, run: str) -> bool:
    """Whether a reachable node still has results of an ended run. Warns about lost nodes, which may never return."""
    nodes = (api_client.find(f"/v1/runs/{run}") or {}).get("unsent", [])
    if not all(node["is_lost"] for node in nodes):
        return True
    for node in nodes:
        notify(f"the results of {run} are incomplete: node {node['node']} was lost before it had uploaded them")
    return False


def cost_of(view: View) -> str:
    """Formats the cost so far, if there is any."""
    return f"{view['cost_micro'] / 1e6:,.2f} {view['currency']}" if view["cost_micro"] else ""
