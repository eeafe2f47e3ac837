"""Verifies an import by counting the entities in the source and querying the platform for them."""

from __future__ import annotations

from .ids import COMPLETE, ORIGIN, UNFINISHED
from .registry import origin_of
from .runs import ENDED
from .target import tags_of

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from .target import Platform

KINDS = (
    "experiments",
    "runs",
    "parameters",
    "metrics",
    "logged models",
    "registered models",
    "model versions",
)


class Counts:
    """Counts of the entities in the source."""

    def __init__(self) -> None:
        self.numbers = dict.fromkeys(KINDS, 0)
        self.origins: dict[str, set[str]] = {kind: set() for kind in KINDS}
        # Runs that are still active in the source. Their copies are marked as unfinished.
        self.unfinished: set[str] = set()

    def add(self, kind: str, origin: str) -> None:
        """Counts an entity, once per source id."""
        self.origins[kind].add(origin)
        self.numbers[kind] = len(self.origins[kind])

    def add_experiments(self, experiments: list[Any]) -> None:
        for item in experiments:
            self.add("experiments", item.name)

    def add_run(self, run: Any) -> None:
        """Counts a run, its parameters and its metrics."""
        self.add("runs", run.info.run_id)
        self.numbers["parameters"] += len(run.data.params)
        self.numbers["metrics"] += len(run.data.metrics)
        if run.info.status not in ENDED:
            self.unfinished.add(run.info.run_id)

    def add_registered(self, model: Any, versions: list[Any]) -> None:
        """Counts a registered model with its versions."""
        self.add("registered models", origin_of(model))
        for version in versions:
            self.add("model versions", origin_of(version))


def compare_counts(counts: Counts, platform: Platform) -> list[tuple[str, int, int]]:
    """Returns (kind, count in the source, count on the platform) for each kind of entity."""
    existing = dict.fromkeys(KINDS, 0)
    wanted = counts.origins

    def note(kind: str, tags: dict[str, str], is_complete: bool = True) -> bool:
        exists = tags.get(ORIGIN) in wanted[kind] and is_complete
        existing[kind] += exists
        return exists

    indices = {}
    for item in platform.pages("POST", "experiments/search", {"max_results": 1000}, "experiments"):
        indices[item["experiment_id"]] = item["name"]
        existing["experiments"] += item["name"] in wanted["experiments"]
    for id, name in indices.items():
        # Skip unselected experiments, such as the default experiment, which may hold models of deleted runs.
        if name not in wanted["experiments"]:
            continue
        for run in platform.runs(id):
            data, tags = run.get("data", {}), tags_of(run.get("data", {}))
            is_complete = tags.get(COMPLETE, UNFINISHED) != UNFINISHED or tags.get(ORIGIN) in counts.unfinished
            if run["info"].get("lifecycle_stage") == "active" and note("runs", tags, is_complete):
                existing["parameters"] += len(data.get("params", []))
                existing["metrics"] += len(data.get("metrics", []))
        for model in platform.models(id):
            note("logged models", tags_of(model["info"]))
    for model in platform.pages("GET", "registered-models/search", {"max_results": 1000}, "registered_models"):
        note("registered models", tags_of(model))
    for version in platform.versions():
        tags = tags_of(version)
        note("model versions", tags, COMPLETE in tags)
    return [(kind, counts.numbers[kind], existing[kind]) for kind in KINDS]
