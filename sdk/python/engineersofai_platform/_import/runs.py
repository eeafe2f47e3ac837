"""Copies runs with their metrics, parameters, tags, inputs, outputs and files."""

from __future__ import annotations

from .._client.transport import Rejected
from .batch import PARAMS, TAGS, Batch
from .ids import COMPLETE, ORIGIN, PARENT, UNFINISHED, Imported, pairs

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator
    from typing import Any, Callable, Optional

    from .files import Files
    from .ids import Ids
    from .progress import Progress
    from .source import Source
    from .target import Platform

NAME = "mlflow.runName"
ENDED = ("FINISHED", "FAILED", "KILLED")
# Number of metric points resent on resuming. The last request before the interruption may have stored them
# without linking them to their logged models. The platform ignores duplicates.
_RESENT_POINTS = 1000


def end_of(run: Any) -> str:
    """Returns the value of the `COMPLETE` tag for an up-to-date copy of this run."""
    return str(run.info.end_time or 0) if run.info.status in ENDED else UNFINISHED


def name_of(run: Any) -> str:
    """Describes a run for messages."""
    return f"run {run.info.run_name or ''} ({run.info.run_id})".replace("  ", " ")


def distinct(points: Iterator[Any]) -> Iterator[Any]:
    """Drops adjacent duplicate points. MLflow's file store has them, but the platform stores each only once."""
    position: Optional[tuple[int, int]] = None
    seen: set[str] = set()
    for point in points:
        if position != (point.timestamp, point.step):
            position, seen = (point.timestamp, point.step), set()
        value = repr(point.value)
        if value not in seen:
            seen.add(value)
            yield point


class Runs:
    """Imports the runs of the selected experiments."""

    def __init__(
        self,
        source: Source,
        platform: Platform,
        progress: Progress,
        ids: Ids,
        files: Files,
        experiments: dict[str, str],
    ) -> None:
        self._source = source
        self._platform = platform
        self._progress = progress
        self._ids = ids
        self._files = files
        # Maps source experiment ids to platform ids.
        self._experiments = experiments
        # Metrics of logged models, by the run that has logged them.
        self.model_metrics: dict[str, list[tuple[str, Any]]] = {}
        self.ensure_model: Callable[[str], Optional[str]] = lambda id: None
        # Runs that are referenced but not imported, and runs whose parents are being resolved.
        self._unresolved: set[str] = set()

    def ensure(self, id: str, run: Any = None) -> Optional[str]:
        """Creates the run if needed and returns its platform id. Returns None if it is not being imported."""
        with self._ids.lock:
            return self._ensure(id, run)

    def _ensure(self, id: str, run: Any) -> Optional[str]:
        known = self._ids.runs.get(id)
        if known:
            return known.id
        if run is None and id in self._unresolved:
            return None
        self._unresolved.add(id)
        run = run or self._source.run(id)
        experiment = run and self._experiments.get(run.info.experiment_id)
        if not experiment:
            return None
        tags = run.data.tags
        given = {ORIGIN: id}
        if PARENT in tags:
            given[PARENT] = self.ensure(tags[PARENT]) or tags[PARENT]
        if end_of(run) == UNFINISHED:
            given[COMPLETE] = UNFINISHED
        fields = {
            "experiment_id": experiment,
            "run_name": run.info.run_name or tags.get(NAME) or id,
            "start_time": run.info.start_time,
            "user_id": run.info.user_id or "",
            "tags": pairs(given),
        }

        def find() -> Optional[dict[str, Any]]:
            found = self._platform.find("runs/search", "runs", experiment, id)
            return {"run": found} if found else None

        info = self._platform.create("runs/create", fields, find)["run"]["info"]
        self._ids.runs[id] = Imported(info["run_id"], info["artifact_uri"], given.get(COMPLETE), is_new=True)
        self._unresolved.discard(id)
        return self._ids.runs[id].id

    def copy(self, run: Any) -> None:
        """Imports a run, unless its copy is up to date."""
        try:
            self._copy(run)
        except Rejected as error:
            self._progress.add_difference(f"{name_of(run)}: {error}")

    def _copy(self, run: Any) -> None:
        id, label, end = run.info.run_id, name_of(run), end_of(run)
        known = self._ids.runs.get(id)
        if known and known.is_deleted:
            self._progress.add_difference(f"{label} was deleted on the platform; restore {known.id} to get it back")
            return
        if known and known.complete == end != UNFINISHED:
            self._progress.add(skipped=1)
            self._files.backfill(label, run.info.artifact_uri, known.files)
            parent = known.parent and self.ensure(known.parent)
            if parent:
                self._platform.request("POST", "runs/set-tag", {"run_id": known.id, "key": PARENT, "value": parent})
            return
        new = self.ensure(id, run)
        assert new is not None, "runs are read from experiments that are imported"
        known = self._ids.runs[id]
        batch = Batch(self._platform, self._progress, new, label)
        # Copy inputs before tags: copying inputs creates logged models that tags may refer to.
        self._copy_inputs(run, new)
        batch.pairs(PARAMS, run.data.params)
        batch.pairs(TAGS, {key: value for key, value in self._ids.tags(run.data.tags).items() if key != NAME})
        self._copy_metrics(run, batch, known)
        batch.flush()
        # Skip existing files only when resuming an incomplete copy. If the run was active during the last import, its
        # files may have changed without changing size.
        skip_existing = not known.is_new and known.complete is None
        known.lacks_files = not self._files.copy(label, run.info.artifact_uri, known.files, skip_existing)
        is_complete = batch.is_complete and not known.lacks_files
        state = {"run_id": new, "status": run.info.status, "run_name": run.info.run_name or None}
        self._platform.request("POST", "runs/update", {**state, "end_time": run.info.end_time})
        if is_complete:
            batch.pairs(TAGS, {COMPLETE: end})
            batch.flush()
            known.complete = end
        known.is_new = False
        self._progress.add(runs=1)

    def _copy_metrics(self, run: Any, batch: Batch, known: Imported) -> None:
        metadata: dict[tuple[str, int, int, str], list[Optional[dict[str, str]]]] = {}
        for model, metric in self.model_metrics.pop(run.info.run_id, ()):
            new = self.ensure_model(model)
            if new:
                data = {"dataset_name": metric.dataset_name, "dataset_digest": metric.dataset_digest}
                output = {"model_id": new, **{key: value for key, value in data.items() if value}}
                position = (metric.key, metric.timestamp, metric.step, repr(metric.value))
                metadata.setdefault(position, []).append(output)
        nothing: list[Optional[dict[str, str]]] = [None]
        for key in run.data.metrics:
            existing = 0 if known.is_new else self._stored(known.id, key)
            for at, point in enumerate(distinct(self._source.history(run.info.run_id, key))):
                if at >= existing - _RESENT_POINTS:
                    position = (key, point.timestamp, point.step, repr(point.value))
                    for model_and_data in metadata.get(position, nothing):
                        batch.point(point, model_and_data)

    def _stored(self, run: str, key: str) -> int:
        """Counts the points that an earlier import stored. The platform keeps them in the order sent."""
        return sum(
            1 for _ in self._platform.pages("GET", "metrics/get-history", {"run_id": run, "metric_key": key}, "metrics")
        )

    def _copy_inputs(self, run: Any, new: str) -> None:
        """Copies the run's input data sets, input models and output models."""
        inputs, outputs = getattr(run, "inputs", None), getattr(run, "outputs", None)
        datasets = [
            {
                "dataset": {
                    field: getattr(item.dataset, field)
                    for field in ("name", "digest", "source_type", "source", "schema", "profile")
                    if getattr(item.dataset, field, None)
                },
                "tags": [{"key": tag.key, "value": tag.value} for tag in item.tags or []],
            }
            for item in getattr(inputs, "dataset_inputs", None) or []
        ]
        used = [{"model_id": self._model(item.model_id)} for item in getattr(inputs, "model_inputs", None) or []]
        made = [
            {"model_id": self._model(item.model_id), "step": item.step}
            for item in getattr(outputs, "model_outputs", None) or []
        ]
        if datasets or used:
            self._platform.request("POST", "runs/log-inputs", {"run_id": new, "datasets": datasets, "models": used})
        if made:
            self._platform.request("POST", "runs/outputs", {"run_id": new, "models": made})

    def _model(self, id: str) -> str:
        return self.ensure_model(id) or id
