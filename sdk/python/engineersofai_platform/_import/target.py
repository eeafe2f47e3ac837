"""Writes to the platform through its MLflow API, and retries while it is unreachable.

Create requests are not idempotent: the entity may exist although the response was lost. Callers therefore pass a
function that looks it up before a retry.
"""

from __future__ import annotations

import json
import threading
import time
from urllib.parse import quote, urlencode

from .._client.transport import Client, Rejected, Unreachable
from .._errors import PlatformError
from .ids import COMPLETE, ORIGIN, Imported

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator
    from typing import Any, BinaryIO, Callable, Optional

    from .._settings import Server
    from .ids import Ids
    from .progress import Progress

API = "/api/2.0/mlflow/"
FILES = "/api/2.0/mlflow-artifacts/artifacts/"
# URI prefix of the artifacts that the platform stores.
PLATFORM_URI_PREFIX = "mlflow-artifacts:/"
# How long to retry an unreachable platform. Much longer than a coordinator restart or failover takes.
TIMEOUT_SECONDS = 180.0
# This timeout is long because the server responds to an upload only after writing the file to disk.
_RESPONSE_TIMEOUT_SECONDS = 300.0
_RUNS_PER_PAGE = 500
_MODELS_PER_PAGE = 500
_VERSIONS_PER_PAGE = 10_000


def tags_of(entity: dict[str, Any]) -> dict[str, str]:
    """Returns the tags of an API entity as a dictionary."""
    return {tag["key"]: tag.get("value", "") for tag in entity.get("tags", [])}


class Platform:
    """The destination of the import."""

    def __init__(self, server: Server, progress: Progress) -> None:
        self.url = server.url
        self._server = server
        self._progress = progress
        self._has_responded = False
        self._is_waiting = False
        # Each thread has its own connection.
        self._thread_local = threading.local()
        self._clients: list[Client] = []

    @property
    def _client(self) -> Client:
        client: Optional[Client] = getattr(self._thread_local, "client", None)
        if client is None:
            client = self._thread_local.client = Client(self._server, timeout_seconds=_RESPONSE_TIMEOUT_SECONDS)
            self._clients.append(client)
        return client

    def _with_retries(self, call: Callable[[], dict[str, Any]]) -> dict[str, Any]:
        pause, waited = 0.5, 0.0
        while True:
            try:
                result_for = call()
                self._has_responded = True
                self._is_waiting = False
                return result_for
            except Unreachable as error:
                if not self._has_responded:
                    raise PlatformError(
                        f"no response from the platform at {self.url} ({error}); check the connection with `platform "
                        "whoami`"
                    ) from None
                if waited >= TIMEOUT_SECONDS:
                    raise PlatformError(
                        f"the platform at {self.url} has not responded for {TIMEOUT_SECONDS:.0f} s ({error}); run "
                        "the same command again to resume"
                    ) from None
                if not self._is_waiting:
                    self._is_waiting = True
                    self._progress.notify(f"waiting for the platform ({error})")
                time.sleep(pause)
                waited += pause
                pause = min(pause * 2, 10.0)
            except Rejected as error:
                if error.status == 401:
                    raise PlatformError(f"the platform at {self.url} rejected the token ({error})") from None
                raise

    def request(self, method: str, path: str, fields: Optional[dict[str, Any]] = None) -> dict[str, Any]:
        """Sends an idempotent request with retries. May raise Rejected."""
        if method == "GET":
            path, body = f"{path}?{urlencode(fields or {}, doseq=True)}", None
        else:
            body = json.dumps(fields or {}, allow_nan=False).encode()
        return self._with_retries(lambda: self._client.expect(method, API + path, body))

    def create(self, path: str, fields: dict[str, Any], find: Callable[[], Optional[dict[str, Any]]]) -> dict[str, Any]:
        """Sends a create request. Before each retry, `find` checks whether it has already succeeded."""
        body = json.dumps(fields, allow_nan=False).encode()
        is_first = True

        def once() -> dict[str, Any]:
            nonlocal is_first
            found = None if is_first else find()
            is_first = False
            return found or self._client.expect("POST", API + path, body)

        return self._with_retries(once)

    def pages(self, method: str, path: str, fields: dict[str, Any], field: str) -> Iterator[dict[str, Any]]:
        """Yields the results from all pages of a search."""
        token = None
        while True:
            result_for = self.request(method, path, {**fields, **({"page_token": token} if token else {})})
            yield from result_for.get(field, [])
            token = result_for.get("next_page_token")
            if not token:
                return

    def runs(self, experiment: str) -> Iterator[dict[str, Any]]:
        """Runs of an experiment, deleted ones too."""
        fields = {"experiment_ids": [experiment], "run_view_type": "ALL", "max_results": _RUNS_PER_PAGE}
        return self.pages("POST", "runs/search", fields, "runs")

    def models(self, experiment: str) -> Iterator[dict[str, Any]]:
        """Logged models of an experiment."""
        fields = {"experiment_ids": [experiment], "max_results": _MODELS_PER_PAGE}
        return self.pages("POST", "logged-models/search", fields, "models")

    def versions(self) -> Iterator[dict[str, Any]]:
        """Versions of all registered models."""
        return self.pages("GET", "model-versions/search", {"max_results": _VERSIONS_PER_PAGE}, "model_versions")

    def load_existing(self, experiment: str, ids: Ids) -> None:
        """Adds the runs and models that earlier imports created in this experiment to `ids`."""
        for run in self.runs(experiment):
            tags = tags_of(run.get("data", {}))
            if ORIGIN in tags:
                ids.add_existing_run(tags[ORIGIN], run["info"], tags)
        for model in self.models(experiment):
            info = model["info"]
            tags = tags_of(info)
            if ORIGIN in tags:
                ids.models[tags[ORIGIN]] = Imported(info["model_id"], info["artifact_uri"], tags.get(COMPLETE))

    def find(self, path: str, field: str, experiment: str, origin: str) -> Optional[dict[str, Any]]:
        """Returns the run or logged model that was imported from the source id `origin`, or None."""
        fields = {"experiment_ids": [experiment], "filter": f"tags.`{ORIGIN}` = '{origin}'"}
        return next(self.pages("POST", path, fields, field), None)

    def files(self, uri: str, folder: str = "") -> dict[str, int]:
        """Sizes of all files below an artifact URI, by path."""
        found: dict[str, int] = {}
        path = uri[len(PLATFORM_URI_PREFIX) :] + ("/" + folder if folder else "")
        query = urlencode({"path": path})
        result_for = self._with_retries(lambda: self._client.expect("GET", f"{FILES[:-1]}?{query}"))
        for entry in result_for.get("files", []):
            inner = f"{folder}/{entry['path']}" if folder else entry["path"]
            if entry.get("is_dir"):
                found.update(self.files(uri, inner))
            else:
                found[inner] = int(entry.get("file_size", 0))
        return found

    def send(self, uri: str, path: str, file: BinaryIO, length: int) -> None:
        """Uploads a file under an artifact URI. May raise Rejected."""
        url = FILES + quote(uri[len(PLATFORM_URI_PREFIX) :] + "/" + path, safe="/")

        def put() -> dict[str, Any]:
            file.seek(0)
            return self._client.expect("PUT", url, file, length, "application/octet-stream")

        self._with_retries(put)

    def close(self) -> None:
        for client in self._clients:
            client.close()
