"""Maps source ids to platform ids.

The mapping is stored in tags on the platform. An interrupted import therefore needs no state file, and can resume from
another machine.
"""

from __future__ import annotations

import re
import threading

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Optional

# Tag with the source id. It is set by the request that creates the entity, so that nothing is created twice.
ORIGIN = "platform.import.origin"
# Tag that is set last, once an entity is fully imported. For a run, its value is the run's end time.
COMPLETE = "platform.import.whole"
# Value of `COMPLETE` for a run that was still active when it was imported. Its files may have changed since.
UNFINISHED = "no"

# Prefix of MLflow's own tags, whose values may contain ids, such as those of a run's parent or logged models.
MLFLOW_TAG_PREFIX = "mlflow."
PARENT = "mlflow.parentRunId"
_ID = re.compile(r"\b(?:m-)?[0-9a-f]{32}\b")


class Imported:
    """A run or logged model that exists on the platform."""

    __slots__ = ("files", "id", "is_deleted", "is_new", "lacks_files", "parent", "complete")

    def __init__(self, id: str, files: str, complete: Optional[str] = None, is_new: bool = False) -> None:
        self.id = id
        # The artifact URI.
        self.files = files
        self.complete = complete
        # True if this import created the run or model and has not copied its contents yet.
        self.is_new = is_new
        self.is_deleted = False
        self.lacks_files = False
        # The source id of the run's parent, if the parent was not imported.
        self.parent: Optional[str] = None


class Ids:
    """The imported runs and logged models, by source id."""

    def __init__(self) -> None:
        self.runs: dict[str, Imported] = {}
        self.models: dict[str, Imported] = {}
        # Held while creating a run or model, so that two sibling runs do not both create their parent.
        self.lock = threading.RLock()

    def add_existing_run(self, origin: str, info: dict[str, str], tags: dict[str, str]) -> None:
        """Records a run that an earlier import created."""
        self.runs[origin] = run = Imported(info["run_id"], info["artifact_uri"], tags.get(COMPLETE))
        run.is_deleted = info.get("lifecycle_stage") == "deleted"
        if _ID.fullmatch(tags.get(PARENT, "")):
            run.parent = tags[PARENT]

    def _new(self, found: re.Match[str]) -> str:
        old = found.group()
        known = (self.models if old.startswith("m-") else self.runs).get(old)
        return known.id if known else old

    def translate(self, text: str) -> str:
        """Replaces source ids in `text` with platform ids."""
        return _ID.sub(self._new, text)

    def tags(self, tags: dict[str, str]) -> dict[str, str]:
        """Translates the ids in MLflow's own tags. User tags are unchanged."""
        return {
            key: self.translate(value) if key.startswith(MLFLOW_TAG_PREFIX) else value for key, value in tags.items()
        }


def pairs(mapping: dict[str, str]) -> list[dict[str, str]]:
    """Converts tags or parameters to the key-value list of MLflow's API."""
    return [{"key": key, "value": str(value)} for key, value in mapping.items()]
