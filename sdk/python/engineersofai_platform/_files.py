"""Downloads artifacts and verifies their SHA-256."""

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

# Maximum attempts per download.
MAX_ATTEMPTS = 3


class Artifact:
    """A file of a run, with its `path` in the run and its `size` in bytes."""

    def __init__(self, view: dict[str, Any]) -> None:
        self.path: str = str(view["path"])
        self.size: int = int(view["size_bytes"])
        self.sha256: str = str(view["sha256"])

    def download(self, folder: Union[str, os.PathLike[str]] = ".") -> str:
        """Downloads the file to its `path` below `folder`, and returns the local path."""
        with ApiClient() as api_client:
            return fetch(api_client, self, os.fspath(folder))

    def read_bytes(self) -> bytes:
        """Downloads and returns the content."""
        with ApiClient() as api_client:
            content = api_client.fetch(f"/v1/blobs/{self.sha256}")
        if hashlib.sha256(content).hexdigest() != self.sha256:
            raise PlatformError(f"{self.path} failed its checksum; try again")
        return content

    def read_text(self, encoding: str = "utf-8") -> str:
        """Downloads and decodes the content."""
        return self.read_bytes().decode(encoding)

    def __repr__(self) -> str:
        return f"Artifact({self.path!r}, {self.size} bytes)"


def fetch(api_client: ApiClient, file: Artifact, folder: str) -> str:
    """Downloads a file into `folder` atomically, and returns its path."""
    path = os.path.join(folder, *clean_name(file.path).split("/"))
    temporary = f"{path}.{os.urandom(4).hex()}.part"
    try:
        os.makedirs(os.path.dirname(path) or ".", exist_ok=True)
        with open(temporary, "w+b") as writer:
            for left in reversed(range(MAX_ATTEMPTS)):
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
                    raise PlatformError(
                        f"{file.path} failed its checksum {MAX_ATTEMPTS} times; the download was discarded"
                    )
        os.replace(temporary, path)
        return path
    except OSError as error:
        raise PlatformError(f"cannot write {path} ({reason(error)}); choose a writable folder") from error
    finally:
        if os.path.exists(temporary):
            os.unlink(temporary)
