"""Searches recorded runs by tags, parameters and metrics, and reads their data."""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from urllib.parse import urlencode

from ._client.api import ApiClient, NotFound, request
from ._client.transport import quoted
from ._display import markup
from ._errors import PlatformError, notify
from ._files import Artifact
from ._registered import ModelVersion

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping
    from datetime import datetime
    from typing import Any, Optional, Union, overload

# Page size. The server allows 1,000, but each run may have hundreds of parameters.
PAGE_RUNS = 200
# Maximum points fetched per metric. The server downsamples longer series.
MAX_POINTS = 100_000
# Maximum number of runs in a `repr`.
SHOWN_RUNS = 20
# Maximum number of metric columns, and of parameter columns, in a notebook's table.
SHOWN_COLUMNS = 6
# The tag under which MLflow clients see the note.
_NOTE_TAG = "mlflow.note.content"
# The tracking status for each state of a submitted run. All other states are `running`.
_STATUSES = {
    "held": "scheduled",
    "queued": "scheduled",
    "succeeded": "finished",
    "failed": "failed",
    "cancelled": "killed",
}


class RecordedRun:
    """A snapshot of a recorded run, taken when it was fetched."""

    # The default for objects that SDK 0.1.0 pickled.
    note: Optional[str] = None
    _tenant: Optional[str] = None

    def __init__(self, view: dict[str, Any], is_whole: bool = True, tenant: Optional[str] = None) -> None:
        self._tenant = tenant
        self._view = view
        self._is_whole = is_whole
        self.id: str = view["run"]
        self.name: str = view["name"]
        # `running`, `finished` or `failed`, as the script reported it. If it made no tracking call, the status follows
        # from the state of the submitted run, and can also be `scheduled` or `killed`.
        self.status: str = view["status"]
        self.user: str = view.get("user") or ""
        self.tags: dict[str, str] = dict(view.get("tags") or {})
        self.note = view.get("note")
        self.params: dict[str, Any] = dict(view.get("params") or {})
        latest = view.get("metrics") or {}
        self.metrics: dict[str, float] = {key: float(item["value"]) for key, item in latest.items()}
        self.started: Optional[datetime] = _time(view.get("started_us"))
        self.ended: Optional[datetime] = _time(view.get("ended_us"))
        # The traceback, if the run failed.
        self.error: Optional[str] = view.get("error")
        self.parent: Optional[str] = view.get("parent")

    def _details(self) -> dict[str, Any]:
        """Fetches the full run if needed. Search results omit artifacts and models."""
        if not self._is_whole:
            self._view, self._is_whole = request("GET", f"/v1/tracking/{quoted(self.id)}", tenant=self._tenant), True
        return self._view

    @property
    def models(self) -> list[ModelVersion]:
        """The model versions that the run registered. Pass them to `load_model` or `deploy`."""
        return [_registered(item) for item in self._details().get("models") or []]

    def artifacts(self) -> list[Artifact]:
        """Returns the run's artifacts."""
        return [Artifact(item, self._tenant) for item in self._details().get("artifacts") or []]

    def history(self, *keys: str, max_points: Optional[int] = None) -> Any:
        """Metrics by step: a DataFrame with the columns `step`, `time` and one for each metric, or without pandas a
        list of dictionaries.

        Without `keys`, returns all metrics that the script logged. Longer series are downsampled to `max_points`. If a
        metric was logged several times at one step, that step has several rows, in logging order.
        """
        rows: dict[tuple[int, int], dict[str, Any]] = {}
        names = keys or tuple(key for key in self.metrics if not key.startswith("system/"))
        with ApiClient(self._tenant) as api_client:
            for key in names:
                query = urlencode({"key": key, "max_points": max_points or MAX_POINTS})
                series = api_client.request("GET", f"/v1/tracking/{quoted(self.id)}/metrics?{query}")
                if max_points is None and series["count"] > len(series["points"]):
                    notify(
                        f"{key!r} of {self.id} has {series['count']} values; returning {len(series['points'])} of them"
                    )
                # The server has already left out the values that a resumed attempt superseded.
                repeats: dict[int, int] = {}
                for point in series["points"]:
                    step = point["step"]
                    repeats[step] = repeats.get(step, 0) + 1
                    row = rows.setdefault((step, repeats[step]), {"step": step, "time": None})
                    row["time"] = _time(point["time_us"])
                    row[key] = float(point["value"])
                if len(repeats) < len(series["points"]):
                    notify(
                        f"{key!r} of {self.id} has several values at one step, and history() has a row for each; "
                        'for one row per step, use .groupby("step").last()',
                        once="history repeats",
                    )
        return _table([rows[place] for place in sorted(rows)], ["step", "time", *names])

    def log(self) -> str:
        """Returns the output of a run that was started with `platform run`."""
        if not _is_submitted(self.id):
            raise PlatformError(f"{self.id} has no log: logs are stored only for runs started with `platform run`")
        with ApiClient(self._tenant) as api_client:
            return api_client.fetch(f"/v1/runs/{quoted(self.id)}/logs").decode("utf-8", "replace")

    def rename(self, name: str) -> None:
        """Changes the run's name. Bills keep the name that it was submitted with."""
        self._annotate(name=name)

    def set_tags(self, tags: Mapping[str, Any]) -> None:
        """Adds or changes tags. Values are stored as text. Cost tags, which are given at submission, cannot change."""
        self._annotate(tags={key: str(value) for key, value in tags.items()})

    def remove_tags(self, *keys: str) -> None:
        """Removes the tags with these keys, if the run has them."""
        self._annotate(remove_tags=keys)

    def set_note(self, text: Optional[str]) -> None:
        """Replaces the note on the run. `None` removes it."""
        self._annotate(note=text or "")

    def _annotate(self, **change: Any) -> None:
        changed = request("POST", f"/v1/tracking/{quoted(self.id)}/annotations", change, tenant=self._tenant)
        self.name, self.tags, self.note = changed["name"], changed["tags"], changed.get("note")

    def __repr__(self) -> str:
        return f"RecordedRun({self.id!r}, name={self.name!r}, status={self.status!r})"

    def _repr_html_(self) -> str:
        return markup.card(self.id, self.name, self.status, fields_of(self))


class RecordedRuns(Sequence[RecordedRun]):
    """An ordered search result. Pages are fetched lazily."""

    # The parameters of the sweep, if these runs are its trials.
    _swept: Sequence[str] = ()
    # The default for objects that SDK 0.1.0 pickled.
    _metric: Optional[str] = None

    def __init__(self, where: Optional[str], order: Optional[str], limit: Optional[int]) -> None:
        self._asked = {"details": "true"}
        if where:
            self._asked["where"] = where
        if order:
            self._asked["sort"] = order
        self._limit = limit
        # The metric that the runs are ordered by, which a table shows first.
        self._metric = (order or "").split(",")[0].strip().split(" ")[0].removeprefix("metrics.")
        self._found: list[RecordedRun] = []
        # Cursor of the next page. None after the last page.
        self._after: Optional[str] = ""
        # Fetch the first page now, so that an invalid query raises here.
        self._fetch(1)

    @classmethod
    def _of(cls, found: list[RecordedRun], metric: Optional[str], swept: Sequence[str] = ()) -> RecordedRuns:
        """Wraps runs that are already loaded."""
        loaded = cls.__new__(cls)
        loaded._found, loaded._after, loaded._metric, loaded._swept = found, None, metric, swept
        return loaded

    def _fetch(self, count: Optional[int] = None) -> None:
        """Fetches pages until `count` runs are loaded, or all runs if `count` is None."""
        if self._after is None or (count is not None and len(self._found) >= count):
            return
        with ApiClient() as api_client:
            while self._after is not None and (count is None or len(self._found) < count):
                left = PAGE_RUNS if self._limit is None else min(PAGE_RUNS, self._limit - len(self._found))
                if left <= 0:
                    self._after = None
                    return
                requested = {**self._asked, "limit": str(left), **({"after": self._after} if self._after else {})}
                page = api_client.request("GET", f"/v1/tracking?{urlencode(requested)}")
                self._found += [RecordedRun(view, is_whole=False) for view in _with_states(api_client, page["runs"])]
                self._after = page.get("next") or None

    if TYPE_CHECKING:

        @overload
        def __getitem__(self, place: int) -> RecordedRun: ...
        @overload
        def __getitem__(self, place: slice) -> list[RecordedRun]: ...

    def __getitem__(self, place: Union[int, slice]) -> Union[RecordedRun, list[RecordedRun]]:
        last = place.stop if isinstance(place, slice) else place + 1
        ends = isinstance(place, slice) and any(part is not None and part < 0 for part in (place.start, place.step))
        self._fetch(None if last is None or last <= 0 or ends else last)
        return self._found[place]

    def __iter__(self) -> Iterator[RecordedRun]:
        place = 0
        while True:
            self._fetch(place + 1)
            if place >= len(self._found):
                return
            yield self._found[place]
            place += 1

    def __len__(self) -> int:
        self._fetch()
        return len(self._found)

    def __bool__(self) -> bool:
        return bool(self._found)

    def to_dataframe(self) -> Any:
        """A row for each run, with columns such as `run`, `name`, `params.lr`, `metrics.val_loss` and `tags.team`."""
        try:
            import pandas  # type: ignore[import-not-found, import-untyped, unused-ignore]
        except ImportError as error:
            raise PlatformError("to_dataframe needs pandas: pip install pandas") from error
        rows = [_row(run) for run in self]
        parts = {part: sorted({name for row in rows for name in row if name.startswith(part)}) for part in _PARTS}
        return pandas.DataFrame(rows, columns=[*_COLUMNS, *(name for part in _PARTS for name in parts[part])])

    def __repr__(self) -> str:
        self._fetch(SHOWN_RUNS + 1)
        shown = self._found[:SHOWN_RUNS]
        if not shown:
            return "no runs"
        lines = [["run", "name", "status", *self._swept, "metrics"]]
        for run in shown:
            swept = [str(run.params.get(name, "")) for name in self._swept]
            lines.append([run.id, run.name, run.status, *swept, metrics_line(run)])
        widths = [max(len(line[place]) for line in lines) for place in range(len(lines[0]) - 1)]
        texts = ["  ".join([*map(str.ljust, line, widths), line[-1]]).rstrip() for line in lines]
        return "\n".join(texts + (["..."] if len(self._found) > SHOWN_RUNS or self._after is not None else []))

    def _repr_html_(self) -> str:
        self._fetch(SHOWN_RUNS + 1)
        shown = self._found[:SHOWN_RUNS]
        if not shown:
            return "no runs"
        metrics = sorted({name for run in shown for name in _own_metrics(run)})
        metrics.sort(key=lambda name: name != self._metric)
        # Parameters that differ between the runs come first.
        params = sorted({name for run in shown for name in run.params})
        params.sort(key=lambda name: all(run.params.get(name) == shown[0].params.get(name) for run in shown))
        omitted = {
            "runs": self._found[SHOWN_RUNS:],
            "metrics": metrics[SHOWN_COLUMNS:],
            "parameters": params[SHOWN_COLUMNS:],
        }
        more = " and ".join(kind for kind, rest in omitted.items() if rest)
        del metrics[SHOWN_COLUMNS:], params[SHOWN_COLUMNS:]
        rows = [
            [
                run.id,
                run.name,
                markup.status(run.status),
                _duration(run),
                *map(run.metrics.get, metrics),
                *map(run.params.get, params),
            ]
            for run in shown
        ]
        header = ["run", "name", "status", "duration", *metrics, *params]
        return markup.table(header, rows, more and f"There are more {more}; to_dataframe() returns all.")


_COLUMNS = ("run", "name", "status", "user", "started", "ended", "parent")
_PARTS = ("params.", "metrics.", "tags.")


def _row(run: RecordedRun) -> dict[str, Any]:
    row: dict[str, Any] = {name: getattr(run, "id" if name == "run" else name) for name in _COLUMNS}
    parts: tuple[dict[str, Any], ...] = (run.params, run.metrics, run.tags)
    for part, values in zip(_PARTS, parts):
        row.update({part + name: value for name, value in values.items()})
    return row


def _is_submitted(run_id: str) -> bool:
    return run_id.startswith("run-") and run_id[4:].isdigit()


def status_of(submitted: dict[str, Any]) -> str:
    """Returns the tracking status that corresponds to a submitted run's state."""
    return _STATUSES.get(submitted["state"], "running")


def _lacks_start(tracked: dict[str, Any]) -> bool:
    # A trial that was stopped early is `killed` even if its script made no tracking call.
    status: str = tracked.get("status", "unknown")
    return status == "unknown" or (status == "killed" and not tracked.get("started_us"))


def merged(tracked: dict[str, Any], submitted: dict[str, Any]) -> dict[str, Any]:
    """Completes what a run has recorded, which may be nothing, with what the platform knows about it."""
    swept = (submitted.get("element") or {}).get("parameters", {})
    view = {**tracked, "run": submitted["id"], "params": {**swept, **tracked.get("params", {})}}
    if _lacks_start(tracked):
        view.update({key: submitted.get(key) for key in ("user", "started_us", "ended_us")})
        view["status"] = status_of(submitted)
        if view.get("name") in (None, "", submitted["id"]):
            view["name"] = submitted["spec"]["name"]
        if submitted["state"] == "failed":
            view["error"] = tracked.get("error") or submitted.get("detail")
    return view


def _with_states(api_client: ApiClient, views: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Completes the runs whose scripts made no tracking call, with one request."""
    unknown = [view["run"] for view in views if _lacks_start(view) and _is_submitted(view["run"])]
    submitted = {}
    if unknown:
        # Older coordinators lack this route; the status then stays `unknown`.
        with contextlib.suppress(NotFound):
            found = api_client.request("POST", "/v1/search/runs", {"runs": unknown, "limit": len(unknown)})["runs"]
            submitted = {match["run"]["id"]: match["run"] for match in found if match.get("run")}
    return [merged(view, submitted[view["run"]]) if view["run"] in submitted else view for view in views]


def _own_metrics(run: RecordedRun) -> dict[str, float]:
    return {name: value for name, value in run.metrics.items() if not name.startswith("system/")}


def _duration(run: RecordedRun) -> str:
    return str(run.ended - run.started).partition(".")[0] if run.started and run.ended else ""


def fields_of(run: RecordedRun) -> dict[str, object]:
    """Returns the rows that describe a run in a notebook."""
    return {
        "metrics": markup.pairs(_own_metrics(run)),
        "parameters": markup.pairs(run.params),
        "tags": markup.pairs({key: value for key, value in run.tags.items() if not (run.note and key == _NOTE_TAG)}),
        "note": run.note,
        "started": run.started and f"{run.started:%Y-%m-%d %H:%M:%S} UTC by {run.user}",
        "duration": _duration(run),
        "error": (run.error or "").strip().rpartition("\n")[2],
    }


def metrics_line(run: RecordedRun) -> str:
    """Formats the first few metrics."""
    names = sorted(_own_metrics(run))
    return " ".join([f"{name}={run.metrics[name]:.4g}" for name in names[:4]] + ["..."] * (len(names) > 4))


def _time(since_us: Optional[int]) -> Optional[datetime]:
    from datetime import datetime, timedelta, timezone

    try:
        # Add a timedelta to the epoch, because a float timestamp would round the microseconds.
        return datetime(1970, 1, 1, tzinfo=timezone.utc) + timedelta(microseconds=since_us) if since_us else None
    except OverflowError:
        # Ignore a date past the year 9999, as when an MLflow client sends microseconds instead of milliseconds.
        return None


def _table(rows: list[dict[str, Any]], columns: list[str]) -> Any:
    try:
        import pandas  # type: ignore[import-not-found, import-untyped, unused-ignore]
    except ImportError:
        return rows
    return pandas.DataFrame(rows, columns=columns)


def _registered(view: dict[str, Any]) -> ModelVersion:
    known = ModelVersion(view["name"], view["run"], lambda _: {"version": view["version"]})
    known.wait(0.0)
    return known


def runs(where: Optional[str] = None, *, order: Optional[str] = None, limit: Optional[int] = None) -> RecordedRuns:
    """Finds recorded runs, newest first unless an order is given.

        platform.runs(where="metrics.val_loss < 0.3 and tags.team = 'nlp'", order="metrics.val_loss", limit=10)

    `order` is a comma-separated list of fields. Add `desc` after a field for descending order.
    """
    if limit is not None and (type(limit) is not int or limit < 1):
        raise PlatformError(f"limit={limit!r} must be a positive integer")
    return RecordedRuns(where, order, limit)


def run(run_id: str) -> RecordedRun:
    """Reads a recorded run by its id, as `platform runs list` shows it: `platform.run("run-17")`."""
    return run_in(None, run_id)


def run_in(tenant: Optional[str], run_id: str) -> RecordedRun:
    """Reads a run in one of the user's tenants, or with `None` in the default one."""
    with ApiClient(tenant) as api_client:
        try:
            view = api_client.request("GET", f"/v1/tracking/{quoted(run_id)}")
        except NotFound:
            # A submitted run exists before it has recorded anything.
            submitted = _is_submitted(run_id) and api_client.find(f"/v1/runs/{run_id}")
            if not submitted:
                raise
            return RecordedRun(merged({}, submitted), tenant=tenant)
        submitted = _is_submitted(run_id) and api_client.find(f"/v1/runs/{run_id}")
        return RecordedRun(merged(view, submitted) if submitted else view, tenant=tenant)
