"""A submitted run, with its log and results."""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING, Any, Literal, Optional, overload

from .. import _reading
from .._client.api import ApiClient, Unavailable
from .._client.transport import quoted
from .._display import markup
from .._display.progress import Frame
from .._errors import PlatformError
from . import program
from .handle import Handle, View, cost_of

if TYPE_CHECKING:
    from .._files import Artifact
    from .._registered import ModelVersion
from .text import register_with_yaml

FAILURE_LOG_LINES = 20


class _Log(str):
    """Text that a notebook shows as lines, not as one quoted string."""

    def __new__(cls, text: str) -> _Log:
        register_with_yaml(cls)
        return super().__new__(cls, text)

    def _repr_pretty_(self, printer: Any, cycle: bool) -> None:
        printer.text(str(self))


class Job(Handle):
    """A run from `platform.submit` or `platform.job`. Each attribute is read from the platform when it is used."""

    def __init__(self, run_id: str, tenant: Optional[str] = None) -> None:
        self._tenant = tenant
        self.id = run_id
        self._path = f"/v1/runs/{quoted(run_id)}"

    @property
    def exit_code(self) -> Optional[int]:
        """The program's exit code, or None if it has not exited."""
        return self._view().get("exit_code")

    @property
    def run(self) -> _reading.RecordedRun:
        """A snapshot of everything that the run has recorded."""
        return _reading.run_in(self._tenant, self.id)

    @property
    def metrics(self) -> dict[str, float]:
        """The latest value of each metric."""
        return self.run.metrics

    @property
    def params(self) -> dict[str, Any]:
        """The parameters that the run has logged."""
        return self.run.params

    @property
    def models(self) -> list[ModelVersion]:
        """The model versions that the run has registered."""
        return self.run.models

    def artifacts(self) -> list[Artifact]:
        """Returns the run's artifacts, which include the files that it wrote."""
        return self.run.artifacts()

    def history(self, *keys: str, max_points: Optional[int] = None) -> Any:
        """Returns metrics by step, as `RecordedRun.history` does."""
        return self.run.history(*keys, max_points=max_points)

    @overload
    def logs(self, *, follow: Literal[False] = False, attempt: Optional[int] = None, node_rank: int = 0) -> str: ...
    @overload
    def logs(self, *, follow: Literal[True], attempt: Optional[int] = None, node_rank: int = 0) -> None: ...

    def logs(self, *, follow: bool = False, attempt: Optional[int] = None, node_rank: int = 0) -> Optional[str]:
        """Returns the log so far, by default of the last attempt. With `follow`, prints it until the run ends."""
        command = ["logs", self.id, f"--node-rank={node_rank}", *([] if attempt is None else [f"--attempt={attempt}"])]
        if self._tenant:
            command.append(f"--tenant={self._tenant}")
        if not follow:
            return _Log(program.output(command, f"cannot read the log of {self.id}"))
        # The command exits with the run's code, so only another code is an error of its own.
        if program.stream([*command, "--follow"]) not in (0, self._view().get("client_exit_code")):
            raise PlatformError(f"the log of {self.id} was not followed to its end; the reason is printed above")
        return None

    def _run_ids(self, api_client: ApiClient) -> list[str]:
        return [self.id]

    def _frame(self, api_client: ApiClient, view: View) -> Frame:
        tracked: View = {}
        # Runs continue while the tracking database is down, so show their state without metrics.
        with contextlib.suppress(Unavailable):
            tracked = api_client.find(f"/v1/tracking/{self.id}") or {}
        run = _reading.RecordedRun(_reading.merged(tracked, view))
        steps = tracked.get("progress")
        detail = None if view["state"] == "succeeded" else view.get("detail")
        parts = [
            f"{self.id} {view['state']}",
            detail,
            steps and f"{steps['done']}/{steps['total']}",
            _reading.metrics_line(run),
        ]
        fields = {
            "detail": detail,
            "progress": steps and markup.bar(steps["done"], steps["total"]),
            **_reading.fields_of(run),
            "cost": cost_of(view),
        }
        return Frame(
            view["state"], "  ".join(filter(None, parts)), markup.card(self.id, run.name, view["state"], fields)
        )

    def _failure(self, view: View) -> str:
        lines = [f"{self.id} {view['state']}: {view.get('detail') or 'no reason was reported'}"]
        with contextlib.suppress(PlatformError):
            tail = self.logs().splitlines()[-FAILURE_LOG_LINES:]
            lines += ["its log ends with:", *("  " + line for line in tail)] if tail else []
        return "\n".join(lines)

    def __str__(self) -> str:
        return self.id

    def __repr__(self) -> str:
        return f"Job({self.id!r})"
