"""Copies registered models with their versions, which keep their numbers."""

from __future__ import annotations

from .._client.transport import Rejected
from .ids import COMPLETE, ORIGIN, pairs
from .models import YES
from .target import tags_of

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Optional

    from .ids import Ids
    from .models import Models
    from .progress import Progress
    from .source import Source
    from .target import Platform

_MODEL = "models:/"
NO_STAGE = "None"


class Incomplete(Exception):
    """A version cannot be created until its files have been imported."""


def origin_of(item: Any) -> str:
    """Returns an id that distinguishes a model or version from a later one with the same name."""
    version = getattr(item, "version", None)
    return f"{item.name}{f'/{version}' if version else ''}@{item.creation_timestamp}"


class Registry:
    """Imports registered models and their versions."""

    def __init__(self, source: Source, platform: Platform, progress: Progress, ids: Ids, models: Models) -> None:
        self._source = source
        self._platform = platform
        self._progress = progress
        self._ids = ids
        self._models = models
        # Versions on the platform: model name -> origin -> (version number, is complete).
        self._existing: dict[str, dict[str, tuple[int, bool]]] = {}

    def load_existing(self) -> None:
        """Finds out which versions the platform has."""
        for version in self._platform.versions():
            tags = tags_of(version)
            origin = tags.get(ORIGIN, f"number {version['version']}")
            self._existing.setdefault(version["name"], {})[origin] = (int(version["version"]), COMPLETE in tags)

    def copy(self, model: Any, versions: list[Any]) -> bool:
        """Imports a model and its versions. Returns whether all were imported."""
        name, origin = model.name, origin_of(model)
        existing = self._ensure(model, origin)
        if existing is None:
            return False
        # Convert version numbers to int, because some MLflow stores return them as strings.
        numbers = {int(version.version): self._copy_version(version) for version in versions}
        aliases = {alias["alias"] for alias in existing.get("aliases", [])}
        if COMPLETE not in tags_of(existing):
            for alias, version in (model.aliases or {}).items():
                # Do not move an alias that already exists on the platform.
                number = numbers.get(int(version))
                if alias not in aliases and number:
                    fields = {"name": name, "alias": alias, "version": str(number)}
                    self._platform.request("POST", "registered-models/alias", fields)
            if all(numbers.values()):
                self._platform.request(
                    "POST", "registered-models/set-tag", {"name": name, "key": COMPLETE, "value": YES}
                )
        return all(numbers.values())

    def _find(self, name: str) -> Optional[dict[str, Any]]:
        try:
            found = self._platform.request("GET", "registered-models/get", {"name": name})
            return dict(found["registered_model"])
        except Rejected as error:
            if error.status == 404:
                return None
            raise

    def _ensure(self, model: Any, origin: str) -> Optional[dict[str, Any]]:
        """Creates the model if needed and returns it. Returns None if it cannot be imported."""
        name = model.name
        tags = {**self._ids.tags(model.tags or {}), ORIGIN: origin}
        existing = self._find(name)
        try:
            if existing is None:
                fields = {"name": name, "description": model.description, "tags": pairs(tags)}

                def find() -> Optional[dict[str, Any]]:
                    found = self._find(name)
                    return {"registered_model": found} if found else None

                existing = self._platform.create("registered-models/create", fields, find)["registered_model"]
            if ORIGIN not in tags_of(existing) and not self._existing.get(name):
                # Reuse an existing empty model, which a user or an interrupted import created.
                for key, value in tags.items():
                    self._platform.request(
                        "POST", "registered-models/set-tag", {"name": name, "key": key, "value": value}
                    )
                if model.description and not existing.get("description"):
                    fields = {"name": name, "description": model.description}
                    self._platform.request("PATCH", "registered-models/update", fields)
            elif tags_of(existing).get(ORIGIN) != origin:
                self._progress.add_difference(
                    f"the platform already has a different model named {name!r}; rename one of them and import again"
                )
                return None
        except Rejected as error:
            self._progress.add_difference(f"registered model {name!r}: {error}")
            return None
        return existing

    def _copy_version(self, version: Any) -> Optional[int]:
        """Imports a version, and returns its number on the platform or None on failure."""
        name, wanted, origin = version.name, int(version.version), origin_of(version)
        existing = self._existing.setdefault(name, {})
        number, is_complete = existing.get(origin, (0, False))
        try:
            # Delete a version numbered below `wanted`: it is a placeholder left by an interrupted `_create`.
            if 0 < number < wanted:
                self._delete(name, number)
                number = 0
            if not number:
                number = self._create(version, origin, wanted)
                existing[origin] = (number, False)
            if not is_complete:
                stage = version.current_stage
                if stage and stage != NO_STAGE:
                    fields = {"name": name, "version": str(number), "stage": stage}
                    self._platform.request("POST", "model-versions/transition-stage", fields)
                fields = {"name": name, "version": str(number), "key": COMPLETE, "value": YES}
                self._platform.request("POST", "model-versions/set-tag", fields)
                existing[origin] = (number, True)
                self._progress.add(versions=1)
        except (Rejected, Incomplete) as error:
            self._progress.add_difference(f"version {wanted} of {name}: {error}")
            return None
        if number != wanted:
            self._progress.add_difference(
                f"version {wanted} of {name} was imported as version {number}, because the original number was taken"
            )
        return number

    def _delete(self, name: str, number: int) -> None:
        self._platform.request("DELETE", "model-versions/delete", {"name": name, "version": str(number)})

    def _create(self, version: Any, origin: str, wanted: int) -> int:
        fields = {
            "name": version.name,
            "description": version.description,
            "run_link": version.run_link,
            "tags": pairs({**self._ids.tags(version.tags or {}), ORIGIN: origin}),
            **self._files_of(version, origin),
        }

        def find() -> Optional[dict[str, Any]]:
            found = (item for item in self._platform.versions() if tags_of(item).get(ORIGIN) == origin)
            item = next(found, None)
            return {"model_version": item} if item else None

        while True:
            created = self._platform.create("model-versions/create", fields, find)["model_version"]
            number = int(created["version"])
            if number >= wanted:
                return number
            # Skip the numbers of versions that were deleted in the source, so that version numbers match on both sides.
            self._delete(version.name, number)

    def _files_of(self, version: Any, origin: str) -> dict[str, Any]:
        """Returns the request fields that locate a version's files and name its run."""
        source = str(version.source or "")
        # A registered model's name may look like a logged model's id, but a version or alias follows it.
        is_logged = source.startswith(_MODEL + "m-") and source.count("/") == 1 and "@" not in source
        id = getattr(version, "model_id", None) or (source[len(_MODEL) :] if is_logged else None)
        run = self._ids.runs.get(version.run_id or "")
        made_by = {"run_id": run.id if run else None}
        if id and self._models.ensure(id):
            return {**made_by, **self._files_of_model(id)}
        if run:
            # The version points into its run's artifacts, by a runs:/ URI or by the artifact URI.
            made_at = self._source.run(version.run_id)
            for before in (f"runs:/{version.run_id}", made_at.info.artifact_uri if made_at else None):
                if before and f"{source}/".startswith(before.rstrip("/") + "/"):
                    if run.lacks_files:
                        raise Incomplete("some files of the model version's run have not been imported yet")
                    return {**made_by, "source": run.files + source[len(before.rstrip("/")) :]}
        # The version has no run, so import its files as a separate logged model.
        if origin not in self._ids.models:
            self._models.create(origin, "0", version.name, run.id if run else None, None)
        if not self._ids.models[origin].complete:
            address = self._source.address(version.name, version.version)
            label = f"version {version.version} of {version.name}"
            self._models.fill(label, origin, address, "LOGGED_MODEL_READY")
        return {**made_by, **self._files_of_model(origin)}

    def _files_of_model(self, origin: str) -> dict[str, Any]:
        model = self._ids.models[origin]
        if not model.complete:
            # Fail now: files cannot be added to a version after it is created.
            raise Incomplete("some files of the model version have not been imported yet")
        return {"source": _MODEL + model.id, "model_id": model.id}
