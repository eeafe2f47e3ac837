"""Downloads artifacts and verifies their SHA-256."""

from __future__ import annotations

import contextlib
import hashlib
import io
import os
import re

from ._client.api import ApiClient, Unavailable
from ._client.blobs import MAX_ATTEMPTS
from ._errors import PlatformError, reason
from ._tracking.artifacts import clean_name
from ._tracking.journal import sha256_of

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, BinaryIO, Optional, Union


class Artifact:
    """A file of a run, with its `path` in the run and its `size` in bytes."""

    # The default for objects that older SDKs pickled.
    _tenant: Optional[str] = None

    def __init__(self, view: dict[str, Any], tenant: Optional[str] = None) -> None:
        self._tenant = tenant
        self.path: str = str(view["path"])
        self.size: int = int(view["size_bytes"])
        self.sha256: str = str(view["sha256"])

    def download(self, folder: Union[str, os.PathLike[str]] = ".") -> str:
        """Downloads the file to its `path` below `folder`, and returns the local path."""
        with ApiClient(self._tenant) as api_client:
            return fetch(api_client, self, os.fspath(folder))

    def read_bytes(self) -> bytes:
        """Downloads and returns the content."""
        with ApiClient(self._tenant) as api_client:
            content = io.BytesIO()
            if not api_client.download(self.sha256, self.size, content, self.path):
                raise PlatformError(f"{self.path} failed its checksum; try again")
        return content.getvalue()

    def read_text(self, encoding: str = "utf-8") -> str:
        """Downloads and decodes the content."""
        return self.read_bytes().decode(encoding)

    def __repr__(self) -> str:
        return f"Artifact({self.path!r}, {self.size} bytes)"


def fetch(api_client: ApiClient, file: Artifact, folder: str) -> str:
    """Downloads a file into `folder` atomically, and returns its path. Resumes an interrupted download."""
    name = clean_name(file.path)
    if os.name == "nt":
        # On Windows a colon would select another drive or a hidden stream. Percent-encoding keeps names distinct.
        name = re.sub(r'[<>:"|?*]|[. ](?=/|$)', lambda found: f"%{ord(found[0]):02X}", name)
    path = os.path.join(folder, *name.split("/"))
    try:
        if os.path.isfile(path) and os.path.getsize(path) == file.size and sha256_of(path) == file.sha256:
            return path
        os.makedirs(os.path.dirname(path) or ".", exist_ok=True)
        partial, is_resumable = _open_partial(path)
        with partial:
            try:
                if not api_client.download(file.sha256, file.size, partial, file.path):
                    raise PlatformError(
                        f"{file.path} failed its checksum {MAX_ATTEMPTS} times; the download was discarded"
                    )
            except BaseException as error:
                if not (is_resumable and partial.tell() and isinstance(error, (Unavailable, KeyboardInterrupt))):
                    _close_unless_locked(partial, is_resumable)
                    os.unlink(partial.name)
                raise
            _close_unless_locked(partial, is_resumable)
            os.replace(partial.name, path)
        return path
    except OSError as error:
        raise PlatformError(f"cannot write {path} ({reason(error)}); choose a writable folder") from error


def _open_partial(path: str) -> tuple[BinaryIO, bool]:
    """Locks the partial file for `path`, which the CLI uses too. If that fails, returns a private file and False."""
    folder, name = os.path.split(path)
    shared = os.path.join(folder, f".{hashlib.sha256(os.fsencode(name)).hexdigest()}.partial")
    with contextlib.suppress(ImportError, OSError), contextlib.ExitStack() as on_failure:
        import fcntl

        file = on_failure.enter_context(
            open(shared, "a+b", opener=lambda name, flags: os.open(name, flags | os.O_NOFOLLOW, 0o666))
        )
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        # The previous holder of the lock may have renamed the file since it was opened.
        if os.path.samestat(os.fstat(file.fileno()), os.stat(shared)):
            on_failure.pop_all()
            return file, True
    return open(f"{shared}-{os.urandom(4).hex()}", "x+b"), False


def _close_unless_locked(partial: BinaryIO, is_locked: bool) -> None:
    """Prepares to rename or delete a file. Windows needs it closed, but a lock must be held until afterwards."""
    if not is_locked:
        partial.close()
