"""Copies files, one at a time, so that neither memory nor disk ever holds more than the largest of them."""

from __future__ import annotations

import os
import tempfile

from .._client.transport import Refused
from .._errors import PlatformError, reason
from .target import OWN_FILES

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Optional

    from .progress import Tally
    from .source import Source
    from .target import Platform


class Files:
    """From wherever MLflow keeps them to the platform."""

    def __init__(self, source: Source, platform: Platform, tally: Tally) -> None:
        self._source = source
        self._platform = platform
        self._tally = tally

    def copy(self, of: str, old: str, new: str, may_be_there: bool) -> bool:
        """Copies what is below the artifact URI `old` to below `new`; whether all of it is there now.

        With `may_be_there`, files that the platform has in the same size are not sent again: it keeps a file whole or
        not at all.
        """
        if not old:
            return True
        try:
            folder = self._source.folder(old)
        # Stores of files raise whatever their libraries do.
        except Exception as error:
            return self._cannot_list(of, old, error)
        known = self._platform.files(new) if may_be_there and new.startswith(OWN_FILES) else {}
        return self._copy_folder(of, folder, None, new, known)

    def backfill(self, of: str, old: str, new: str) -> None:
        """Copies the files of a moved store, which earlier releases left out of what they marked as complete."""
        if old and self._source.is_moved(old) and new.startswith(OWN_FILES) and not self._platform.files(new):
            self.copy(of, old, new, may_be_there=False)

    def _cannot_list(self, of: str, place: str, error: Exception) -> bool:
        text = (str(error).strip().splitlines() or [type(error).__name__])[0]
        self._tally.differs(f"{of}: its files in {place} cannot be listed ({text[:400]})")
        return False

    def _copy_folder(self, of: str, folder: Any, path: Optional[str], new: str, known: dict[str, int]) -> bool:
        try:
            entries = list(folder.list_artifacts(path))
        except Exception as error:
            return self._cannot_list(of, repr(path or "/"), error)
        if entries and not new.startswith(OWN_FILES):
            self._tally.differs(
                f"{of}: its experiment on the platform stores files at {new}, where the platform does not write; "
                "rename that experiment, and import again"
            )
            return False
        is_whole = True
        for entry in entries:
            if entry.is_dir:
                is_whole = self._copy_folder(of, folder, entry.path, new, known) and is_whole
            elif entry.file_size is None or known.get(entry.path) != entry.file_size:
                is_whole = self._copy_one(of, folder, entry.path, new) and is_whole
        return is_whole

    def _copy_one(self, of: str, folder: Any, path: str, new: str) -> bool:
        try:
            with tempfile.TemporaryDirectory(prefix="platform-import-") as place:
                # Files of this machine are read where they are.
                here = getattr(folder, "artifact_dir", None)
                local = os.path.join(here, path) if here else folder.download_artifacts(path, dst_path=place)
                with open(local, "rb") as file:
                    length = os.fstat(file.fileno()).st_size
                    self._platform.send(new, path, file, length)
        except PlatformError:
            raise
        except Refused as error:
            self._tally.differs(f"{of}: the platform rejected the file {path!r} ({error})")
            return False
        except Exception as error:
            self._tally.differs(f"{of}: file {path!r} cannot be read ({reason(error)[:200]})")
            return False
        self._tally.add(files=1, bytes=length)
        return True
