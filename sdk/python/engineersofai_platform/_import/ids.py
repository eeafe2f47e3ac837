"""What became what: ids of the source, and those that the platform has given instead.

The platform itself remembers them, in tags of what was imported. So an import needs no file of its own to go on where it
was cut off, and may go on from another machine.
"""

from __future__ import annotations

import re
import threading

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Optional

# Id at the source. It is set with the call that creates something, so that nothing is created twice.
ORIGIN = "platform.import.origin"
# Set last: all that the source has is there. Of a run, its value is when that run had ended.
COMPLETE = "platform.import.whole"
# A run that had not ended when it was begun here: its files may have changed since.
UNFINISHED = "no"

# Tags in which MLflow names runs and models: the parent of a run, models that it has logged.
MLFLOW_TAG_PREFIX = "mlflow."
PARENT = "mlflow.parentRunId"
_ID = re.compile(r"\b(?:m-)?[0-9a-f]{32}\b")


class Imported:
    """Something that is on the platform."""

    __slots__ = ("files", "id", "is_deleted", "is_new", "lacks_files", "parent", "complete")

    def __init__(self, id: str, files: str, complete: Optional[str] = None, is_new: bool = False) -> None:
        self.id = id
        # Address of its files.
        self.files = files
        self.complete = complete
        # This import has begun it, and it is still empty.
        self.is_new = is_new
        self.is_deleted = False
        self.lacks_files = False
        # The parent of a run, if that was not imported: its id at the source.
        self.parent: Optional[str] = None


class Ids:
    """Runs and logged models of the source that are on the platform."""

    def __init__(self) -> None:
        self.runs: dict[str, Imported] = {}
        self.models: dict[str, Imported] = {}
        # Held while something is created, so that two runs with the same parent do not both create it.
        self.lock = threading.RLock()

    def add_existing_run(self, origin: str, info: dict[str, str], tags: dict[str, str]) -> None:
        """Notes a run that an earlier import has brought."""
        self.runs[origin] = run = Imported(info["run_id"], info["artifact_uri"], tags.get(COMPLETE))
        run.is_deleted = info.get("lifecycle_stage") == "deleted"
        if _ID.fullmatch(tags.get(PARENT, "")):
            run.parent = tags[PARENT]

    def _new(self, found: re.Match[str]) -> str:
        old = found.group()
        known = (self.models if old.startswith("m-") else self.runs).get(old)
        return known.id if known else old

    def translate(self, text: str) -> str:
        """A text with the platform's ids in place of the source's."""
        return _ID.sub(self._new, text)

    def tags(self, tags: dict[str, str]) -> dict[str, str]:
        """Tags as the platform gets them. Those that people have written stay as they are."""
        return {
            key: self.translate(value) if key.startswith(MLFLOW_TAG_PREFIX) else value for key, value in tags.items()
        }


def pairs(mapping: dict[str, str]) -> list[dict[str, str]]:
    """Tags or parameters as MLflow's API takes them."""
    return [{"key": key, "value": str(value)} for key, value in mapping.items()]
