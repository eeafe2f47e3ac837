"""Copies the metadata and files of MLflow's logged models."""

from __future__ import annotations

from .._client.transport import Rejected
from .ids import COMPLETE, ORIGIN, UNFINISHED, Imported, pairs

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Optional

    from .files import Files
    from .ids import Ids
    from .progress import Progress
    from .runs import Runs
    from .source import Source
    from .target import Platform

_STATUS = {"READY": "LOGGED_MODEL_READY", "FAILED": "LOGGED_MODEL_UPLOAD_FAILED"}
PENDING = "LOGGED_MODEL_PENDING"
# Value of the `COMPLETE` tag for models. A ready model's files never change.
YES = "yes"


class Models:
    """Imports the logged models of the selected experiments."""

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
        self._experiments = experiments
        self.runs: Runs

    def collect_metrics(self, experiment: str) -> None:
        """Records which run metrics belong to a model, because the link must be sent with the metric.

        These are the only metric values held in memory, a few per model.
        """
        for model in self._source.models(experiment):
            for metric in model.metrics or []:
                if metric.run_id:
                    self.runs.model_metrics.setdefault(metric.run_id, []).append((model.model_id, metric))

    def ensure(self, id: str, model: Any = None) -> Optional[str]:
        """Creates the model if needed and returns its platform id. Returns None if it is not being imported."""
        with self._ids.lock:
            return self._ensure(id, model)

    def _ensure(self, id: str, model: Any) -> Optional[str]:
        known = self._ids.models.get(id)
        if known:
            return known.id
        model = model or self._source.model(id)
        experiment = model and self._experiments.get(model.experiment_id)
        if not experiment:
            return None
        run = model.source_run_id and self.runs.ensure(model.source_run_id)
        # Look the model up again, because creating its run may have created the model too.
        known = self._ids.models.get(id)
        return known.id if known else self.create(id, experiment, model.name, run or None, model.model_type, model)

    def create(
        self, origin: str, experiment: str, name: str, run: Optional[str], kind: Optional[str], model: Any = None
    ) -> str:
        """Creates a logged model, still without files."""
        tags = self._ids.tags(model.tags or {}) if model else {}
        fields = {
            "experiment_id": experiment,
            "name": name,
            "model_type": kind,
            "source_run_id": run,
            "params": pairs((model.params if model else None) or {}),
            "tags": pairs({**tags, ORIGIN: origin}),
        }

        def find() -> Optional[dict[str, Any]]:
            found = self._platform.find("logged-models/search", "models", experiment, origin)
            return {"model": found} if found else None

        info = self._platform.create("logged-models", fields, find)["model"]["info"]
        self._ids.models[origin] = Imported(info["model_id"], info["artifact_uri"], is_new=True)
        return self._ids.models[origin].id

    def copy(self, model: Any) -> None:
        """Imports a model, unless it is already complete."""
        known = self._ids.models.get(model.model_id)
        label = f"logged model {model.name} ({model.model_id})"
        if known and known.complete:
            self._files.backfill(label, model.artifact_location, known.files)
            return
        status = _STATUS.get(str(getattr(model.status, "value", model.status)), PENDING)
        try:
            self.ensure(model.model_id, model)
            existing = self.fill(label, model.model_id, model.artifact_location, status)
            self._compare_metrics(label, model, existing)
        except Rejected as error:
            self._progress.add_difference(f"{label}: {error}")

    def fill(self, label: str, origin: str, files: str, status: str) -> dict[str, Any]:
        """Copies a model's files and marks it as complete. Returns the platform's view of the model."""
        known = self._ids.models[origin]
        is_complete = self._files.copy(label, files, known.files, skip_existing=not known.is_new)
        path = f"logged-models/{known.id}"
        existing: dict[str, Any] = self._platform.request("PATCH", path, {"model_id": known.id, "status": status})[
            "model"
        ]
        if is_complete and status != PENDING:
            self._platform.request("PATCH", path + "/tags", {"tags": pairs({COMPLETE: YES})})
        if is_complete:
            # Mark a pending model as unfinished, so that the next import checks it again.
            known.complete = YES if status != PENDING else UNFINISHED
        known.is_new = False
        self._progress.add(models=1)
        return existing

    def _compare_metrics(self, label: str, model: Any, existing: dict[str, Any]) -> None:
        """Reports missing model metrics. The platform stores the last value per run and data set."""
        at_source = {(item.key, item.run_id, item.dataset_name, item.dataset_digest) for item in model.metrics or []}
        missing = len(at_source) - len(existing.get("data", {}).get("metrics", []))
        if missing > 0:
            self._progress.add_difference(
                f"{label} is missing {missing} of its metrics: the runs that logged them were deleted or not imported"
            )
