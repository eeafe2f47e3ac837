"""Copies files, one at a time, so that neither memory nor disk ever holds more than the largest of them."""

from __future__ import annotations

import os
import tempfile

from .._client.transport import Rejected
from .._errors import PlatformError, reason
from .target import PLATFORM_URI_PREFIX

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Optional

    from .progress import Progress
    from .source import Source
    from .target import Platform


class Files:
    """Copies artifacts from an MLflow artifact store to the platform."""

    def __init__(self, source: Source, platform: Platform, progress: Progress) -> None:
        self._source = source
        self._platform = platform
        self._progress = progress

    def copy(self, label: str, old: str, new: str, skip_existing: bool) -> bool:
        """Copies the files under the artifact URI `old` to `new`. Returns whether all were copied.

        With `skip_existing`, files that the platform has with the same size are skipped. That is safe because uploads
        are atomic.
        """
        if not old:
            return True
        try:
            folder = self._source.folder(old)
        # Catch every exception, because each storage backend raises its own types.
        except Exception as error:
            return self._cannot_list(label, old, error)
        known = self._platform.files(new) if skip_existing and new.startswith(PLATFORM_URI_PREFIX) else {}
        return self._copy_folder(label, folder, None, new, known)

    def backfill(self, label: str, old: str, new: str) -> None:
        """Copies files from a moved MLflow store. Earlier SDK releases skipped them but marked the import complete."""
        if old and self._source.is_moved(old) and new.startswith(PLATFORM_URI_PREFIX) and not self._platform.files(new):
            self.copy(label, old, new, skip_existing=False)

    def _cannot_list(self, label: str, location: str, error: Exception) -> bool:
        text = (str(error).strip().splitlines() or [type(error).__name__])[0]
        self._progress.add_difference(f"{label}: cannot list the files in {location} ({text[:400]})")
        return False

    def _copy_folder(self, label: str, folder: Any, path: Optional[str], new: str, known: dict[str, int]) -> bool:
        try:
            entries = list(folder.list_artifacts(path))
        except Exception as error:
            return self._cannot_list(label, repr(path or "/"), error)
        if entries and not new.startswith(PLATFORM_URI_PREFIX):
            self._progress.add_difference(
                f"{label}: the target experiment stores files at {new}, outside the platform's artifact store; "
                "rename that experiment, and import again"
            )
            return False
        is_complete = True
        for entry in entries:
            if entry.is_dir:
                is_complete = self._copy_folder(label, folder, entry.path, new, known) and is_complete
            elif entry.file_size is None or known.get(entry.path) != entry.file_size:
                is_complete = self._copy_one(label, folder, entry.path, new) and is_complete
        return is_complete

    def _copy_one(self, label: str, folder: Any, path: str, new: str) -> bool:
        try:
            with tempfile.TemporaryDirectory(prefix="platform-import-") as location:
                # Read a local file in place, and download any other file.
                at_source = getattr(folder, "artifact_dir", None)
                local = (
                    os.path.join(at_source, path) if at_source else folder.download_artifacts(path, dst_path=location)
                )
                with open(local, "rb") as file:
                    length = os.fstat(file.fileno()).st_size
                    self._platform.send(new, path, file, length)
        except PlatformError:
            raise
        except Rejected as error:
            self._progress.add_difference(f"{label}: the platform rejected the file {path!r} ({error})")
            return False
        except Exception as error:
            self._progress.add_difference(f"{label}: file {path!r} cannot be read ({reason(error)[:200]})")
            return False
        self._progress.add(files=1, bytes=length)
        return True
