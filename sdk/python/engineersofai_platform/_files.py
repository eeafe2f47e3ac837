"""Files that runs have kept, fetched back: each is named by its SHA-256, so a damaged one is never taken."""

from __future__ import annotations

import hashlib
import os

from ._client.api import ApiClient, Unavailable
from ._errors import PlatformError, reason
from ._tracking.artifacts import clean_name
from ._tracking.journal import sha256_of

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Union

# A download that was cut off is begun again this many times in all.
TRIES = 3


class Artifact:
    """A file of a run: its path there, and its size in bytes."""

    def __init__(self, view: dict[str, Any]) -> None:
        self.path: str = str(view["path"])
        self.size: int = int(view["size_bytes"])
        self.sha256: str = str(view["sha256"])

    def download(self, folder: Union[str, os.PathLike[str]] = ".") -> str:
        """Writes the file into a folder, under its path in the run, and gives the path that it has now."""
        with ApiClient() as api_client:
            return fetch(api_client, self, os.fspath(folder))

    def read_bytes(self) -> bytes:
        """The content."""
        with ApiClient() as api_client:
            content = api_client.fetch(f"/v1/blobs/{self.sha256}")
        if hashlib.sha256(content).hexdigest() != self.sha256:
            raise PlatformError(f"{self.path} failed its checksum; try again")
        return content

    def read_text(self, encoding: str = "utf-8") -> str:
        """The content as text."""
        return self.read_bytes().decode(encoding)

    def __repr__(self) -> str:
        return f"Artifact({self.path!r}, {self.size} bytes)"


def fetch(api_client: ApiClient, file: Artifact, folder: str) -> str:
    """Writes a file below the folder, whole or not at all."""
    path = os.path.join(folder, *clean_name(file.path).split("/"))
    temporary = f"{path}.{os.urandom(4).hex()}.part"
    try:
        os.makedirs(os.path.dirname(path) or ".", exist_ok=True)
        with open(temporary, "w+b") as writer:
            for left in reversed(range(TRIES)):
                try:
                    api_client.fetch(f"/v1/blobs/{file.sha256}", writer)
                except Unavailable:
                    if left == 0:
                        raise
                    continue
                writer.flush()
                if sha256_of(temporary) == file.sha256:
                    break
                if left == 0:
                    raise PlatformError(f"{file.path} failed its checksum {TRIES} times; the download was discarded")
        os.replace(temporary, path)
        return path
    except OSError as error:
        raise PlatformError(f"cannot write {path} ({reason(error)}); choose a writable folder") from error
    finally:
        if os.path.exists(temporary):
            os.unlink(temporary)
