"""`import-mlflow`: copies entities in dependency order, then compares the counts on both sides."""

from __future__ import annotations

import json
import sys
from collections import deque

from .. import _settings
from .._client.transport import Rejected, Unreachable
from .._errors import PlatformError
from .count import Counts, compare_counts
from .files import Files
from .ids import Ids, pairs
from .models import Models
from .parallel import for_each_parallel
from .progress import Progress
from .registry import Registry
from .runs import Runs
from .source import Source
from .target import Platform, tags_of

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator
    from typing import Any, Optional

# The default experiment, which every tenant has. It holds the logged models of versions whose run was deleted.
DEFAULT_EXPERIMENT = "0"
INTERRUPTED = 130


class Import:
    """The state of one `import-mlflow` command."""

    def __init__(
        self, source: Source, platform: Platform, progress: Progress, names: Optional[list[str]] = None
    ) -> None:
        self.source = source
        self.platform = platform
        self.progress = progress
        self.names = names or []
        self.ids = Ids()
        self.counts = Counts()
        # Maps source experiment ids to platform ids.
        self.experiments: dict[str, str] = {}
        files = Files(source, platform, progress)
        self.runs = Runs(source, platform, progress, self.ids, files, self.experiments)
        self.models = Models(source, platform, progress, self.ids, files, self.experiments)
        self.models.runs, self.runs.ensure_model = self.runs, self.models.ensure
        self.registry = Registry(source, platform, progress, self.ids, self.models)

    def selected_experiments(self) -> list[Any]:
        """Experiments to import: those that were named, or all."""
        found = self.source.experiments()
        unknown = [name for name in self.names if name not in {item.name for item in found}]
        if unknown:
            known = ", ".join(repr(item.name) for item in found[:20])
            raise PlatformError(f"{self.source.given} has no experiment {unknown[0]!r}; available: {known or 'none'}")
        return [item for item in found if not self.names or item.name in self.names]

    def registered(self, experiments: list[Any]) -> Any:
        """Yields registered models with their versions, limited to those with a version in a selected experiment."""
        ids = {item.experiment_id for item in experiments}
        for model in self.source.registered():
            versions = self.source.versions(model.name)
            runs = {version.run_id for version in versions if version.run_id} if self.names else set()
            made_in = {run.info.experiment_id for run in map(self.source.run, sorted(runs)) if run}
            if not self.names or made_in & ids:
                yield model, versions

    def experiment(self, name: str) -> Optional[dict[str, Any]]:
        """Returns the platform's experiment with this name, or None."""
        try:
            return dict(
                self.platform.request("GET", "experiments/get-by-name", {"experiment_name": name})["experiment"]
            )
        except Rejected as error:
            if error.status == 404:
                return None
            raise

    def ensure_experiment(self, item: Any) -> None:
        """Creates the experiment if it does not exist. An existing one gets only the tags that it lacks."""
        tags = item.tags or {}
        existing = self.experiment(item.name)
        if existing is None:
            fields = {"name": item.name, "tags": pairs(tags)}

            def find() -> Optional[dict[str, Any]]:
                return self.experiment(item.name)

            self.experiments[item.experiment_id] = str(
                self.platform.create("experiments/create", fields, find)["experiment_id"]
            )
            return
        if existing.get("lifecycle_stage") == "deleted":
            self.progress.add_difference(
                f"experiment {item.name!r} is deleted on the platform; restore or rename it there first"
            )
            return
        id = self.experiments[item.experiment_id] = str(existing["experiment_id"])
        for key, value in tags.items():
            if key not in tags_of(existing):
                fields = {"experiment_id": id, "key": key, "value": value}
                self.platform.request("POST", "experiments/set-experiment-tag", fields)

    def counted(self, runs: Iterator[Any]) -> Iterator[Any]:
        """Yields the runs while counting them."""
        for run in runs:
            self.counts.add_run(run)
            yield run

    def copy(self) -> None:
        """Copies everything that has not been imported yet."""
        experiments = self.selected_experiments()
        for item in experiments:
            self.ensure_experiment(item)
        for id in sorted({*self.experiments.values(), DEFAULT_EXPERIMENT}):
            self.platform.load_existing(id, self.ids)
        at_source = [item for item in experiments if item.experiment_id in self.experiments]
        for item in at_source:
            self.models.collect_metrics(item.experiment_id)
        for item in experiments:
            runs = self.counted(self.source.runs(item.experiment_id))
            if item.experiment_id in self.experiments:
                for_each_parallel(self.runs.copy, runs)
            else:
                deque(runs, maxlen=0)
        for item in experiments:
            for model in self.source.models(item.experiment_id):
                self.counts.add("logged models", model.model_id)
                if item.experiment_id in self.experiments:
                    self.models.copy(model)
        self.registry.load_existing()
        for model, versions in self.registered(experiments):
            self.counts.add_registered(model, versions)
            self.registry.copy(model, versions)
        self.counts.add_experiments(experiments)
        self.progress.show(is_last=True)

    def count(self) -> None:
        """Counts the entities in the source without copying them."""
        experiments = self.selected_experiments()
        self.counts.add_experiments(experiments)
        for item in experiments:
            for run in self.source.runs(item.experiment_id):
                self.counts.add_run(run)
            for model in self.source.models(item.experiment_id):
                self.counts.add("logged models", model.model_id)
        for model, versions in self.registered(experiments):
            self.counts.add_registered(model, versions)


def import_mlflow(given: str, names: list[str], dry_run: bool, as_json: bool) -> int:
    """Runs the import and returns the exit code, which is 0 if nothing is missing on the platform."""
    progress = Progress()
    source = None
    try:
        server = _settings.server()
        if server is None:
            raise PlatformError(
                "no server configured; run `platform login --url URL`, or set PLATFORM_URL and PLATFORM_TOKEN"
            )
        if given.rstrip("/") in [url.strip().rstrip("/") for url in server.url.split(",")]:
            raise PlatformError(f"{given} is the platform itself; give the address of the MLflow server to import")
        platform = Platform(server, progress)
        # Check the platform first, because opening the source can be slow.
        platform.request("POST", "experiments/search", {"max_results": 1})
        source = Source(given, server.token)
        work = Import(source, platform, progress, names)
        work.count() if dry_run else work.copy()
        rows = compare_counts(work.counts, platform)
        platform.close()
    except (PlatformError, Rejected, Unreachable) as error:
        progress.notify(str(error))
        return 1
    except Exception as error:
        if source is None or not isinstance(error, source.Failure):
            raise
        progress.notify(f"{given} is no longer readable ({str(error)[:300]}); run the same command again to resume")
        return 1
    except KeyboardInterrupt:
        progress.notify("interrupted; run the same command again to resume")
        return INTERRUPTED
    # Extra entities on the platform do not count as a difference.
    is_complete = not progress.reasons and all(existing >= at_source for _, at_source, existing in rows)
    if not is_complete and not dry_run and not progress.reasons:
        progress.add_difference("the source changed during the import; run the same command again to import the rest")
    if as_json:
        counts = {
            name.replace(" ", "_"): {"source": at_source, "platform": existing} for name, at_source, existing in rows
        }
        result_for = {"source": given, "platform": platform.url, "complete": is_complete, "counts": counts}
        print(json.dumps({**result_for, "copied": progress.copied(), "differences": progress.reasons}))
    else:
        _show(rows, progress, platform.url)
    return 0 if is_complete or dry_run else 1


def _show(rows: list[tuple[str, int, int]], progress: Progress, url: str) -> None:
    print(f"{'':<18}{'source':>12}{'platform':>12}")
    for name, source, existing in rows:
        print(f"{name:<18}{source:>12,}{existing:>12,}")
    for reason in progress.reasons:
        print("differs: " + reason)
    if progress.more_reasons:
        print(f"differs: {progress.more_reasons:,} more")
    sys.stdout.flush()
