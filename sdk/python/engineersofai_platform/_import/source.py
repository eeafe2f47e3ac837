"""Reads an MLflow server, database or folder with the `mlflow` package, a page at a time.

The package knows every kind of store and how to sign in to it. Nothing is written to the source.
"""

from __future__ import annotations

import os
from urllib.parse import unquote, urlsplit

from .._errors import PlatformError
from .locations import Locations

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator
    from typing import Any, Callable, Optional

ALLOWED = "expected a server URL (http://HOST:5000), a folder (./mlruns) or a database (sqlite:///mlflow.db)"
_RUNS_PER_PAGE = 200
_MODELS_PER_PAGE = 100
_POINTS_PER_PAGE = 25_000
_TOKEN = "MLFLOW_TRACKING_TOKEN"
_RETRIES = "MLFLOW_HTTP_REQUEST_MAX_RETRIES"


def _sqlite_file(uri: str) -> str:
    return unquote(uri.partition("///")[2].partition("?")[0])


def check(source: str) -> str:
    """Returns the tracking URI. Rejects a store that does not exist, because MLflow would create it."""
    if source.startswith("sqlite:"):
        if not os.path.isfile(_sqlite_file(source)):
            raise PlatformError(f"{source!r} does not exist; {ALLOWED}. Is the path relative to another folder?")
        return source
    if "://" in source and not source.startswith("file:"):
        return source
    folder = unquote(urlsplit(source).path) if source.startswith("file:") else os.path.expanduser(source)
    if os.path.isfile(folder):
        raise PlatformError(f"{source!r} is a file; use sqlite:///{source} if it is MLflow's database")
    if not os.path.isdir(folder):
        raise PlatformError(f"there is no folder {source!r}; {ALLOWED}")
    # Each experiment is a folder that contains meta.yaml.
    if not any(os.path.isfile(os.path.join(folder, name, "meta.yaml")) for name in os.listdir(folder)):
        hint = ALLOWED
        if os.path.isfile(os.path.join(folder, "mlflow.db")):
            hint = f"use sqlite:///{os.path.normpath(os.path.join(source, 'mlflow.db'))} for the database in it"
        elif os.path.isdir(os.path.join(folder, "mlruns")):
            hint = f"did you mean {os.path.join(source, 'mlruns')}?"
        raise PlatformError(f"folder {source!r} has no MLflow experiments; {hint}")
    return os.path.abspath(folder)


def _hide_platform_token(platform_token: Optional[str]) -> None:
    """Unsets MLflow's token variable if it holds the platform's token, which must not reach the source."""
    if platform_token and os.environ.get(_TOKEN) == platform_token:
        del os.environ[_TOKEN]


class Source:
    """Read-only access to the MLflow store that is being imported."""

    def __init__(self, source: str, platform_token: Optional[str] = None) -> None:
        uri = check(source)
        _hide_platform_token(platform_token)
        # Newer versions of MLflow open file stores only with this setting.
        os.environ.setdefault("MLFLOW_ALLOW_FILE_STORE", "true")
        os.environ.setdefault("MLFLOW_DISABLE_TELEMETRY", "true")
        try:
            import mlflow  # type: ignore[import-not-found, import-untyped, unused-ignore]
        except ImportError as error:
            raise PlatformError(
                f"reading {source} needs the mlflow package, which cannot be imported ({error}); run: pip install "
                "mlflow"
            ) from None
        self.given = source
        store = _sqlite_file(uri) if uri.startswith("sqlite:") else uri
        self._locations = Locations(None if "://" in store else store)
        self.Failure: type[Exception] = mlflow.exceptions.MlflowException
        # Set the global tracking URI too, because MLflow resolves URIs such as mlflow-artifacts:/1 against it.
        mlflow.set_tracking_uri(uri)
        mlflow.set_registry_uri(uri)
        self._client = self._open(lambda: mlflow.MlflowClient(tracking_uri=uri, registry_uri=uri))

    def _open(self, connect: Callable[[], Any]) -> Any:
        """Tests the connection without retries. By default, MLflow retries an unreachable server for minutes."""
        before = os.environ.get(_RETRIES)
        os.environ[_RETRIES] = "0"
        try:
            client = connect()
            client.search_experiments(max_results=1)
            return client
        except Exception as error:
            text = str(error).strip().splitlines() or [type(error).__name__]
            hint = "is it the address of an MLflow server?" if self.given.startswith("http") else ALLOWED
            if isinstance(error, ImportError):
                hint = "install the missing package, or install mlflow instead of mlflow-skinny"
            if any(sign in str(error) for sign in ("401", "403", "UNAUTHENTICATED", "PERMISSION_DENIED")):
                hint = f"set MLFLOW_TRACKING_USERNAME and MLFLOW_TRACKING_PASSWORD, or {_TOKEN}, for that server"
            raise PlatformError(f"cannot read {self.given!r}: {text[0][:300]}; {hint}") from None
        finally:
            if before is None:
                del os.environ[_RETRIES]
            else:
                os.environ[_RETRIES] = before

    def _pages(self, search: Callable[..., Any], **fields: Any) -> Iterator[Any]:
        token = None
        while True:
            page = search(**fields, page_token=token)
            yield from page
            token = page.token
            if not token:
                return

    def experiments(self) -> list[Any]:
        """Returns the experiments that are not deleted."""
        return list(self._pages(self._client.search_experiments, order_by=["creation_time ASC"]))

    def runs(self, experiment: str) -> Iterator[Any]:
        """Yields an experiment's runs oldest first, so that new runs do not shift the pages."""
        search = self._client.search_runs
        order = ["attributes.start_time ASC"]
        return self._pages(search, experiment_ids=[experiment], max_results=_RUNS_PER_PAGE, order_by=order)

    def run(self, id: str) -> Optional[Any]:
        """Returns the run, or None if it is missing or deleted."""
        try:
            run = self._client.get_run(id)
        except self.Failure:
            return None
        return run if run.info.lifecycle_stage == "active" else None

    def history(self, run: str, key: str) -> Iterator[Any]:
        """Yields every point of a metric in a stable order."""
        store = getattr(getattr(self._client, "_tracking_client", None), "store", None)
        if store is None or self.given.startswith("file:") or "://" not in self.given:
            # Fetch the whole history in one call, because MLflow's file stores do not paginate.
            yield from self._client.get_metric_history(run, key)
            return
        token = None
        while True:
            page = store.get_metric_history(run, key, max_results=_POINTS_PER_PAGE, page_token=token)
            yield from page
            token = getattr(page, "token", None)
            if not token:
                return

    def models(self, experiment: str) -> Iterator[Any]:
        """Yields an experiment's logged models, which exist only in MLflow 3 and later."""
        search = getattr(self._client, "search_logged_models", None)
        if search is None:
            return
        order = [{"field_name": "creation_timestamp", "ascending": True}]
        try:
            yield from self._pages(search, experiment_ids=[experiment], max_results=_MODELS_PER_PAGE, order_by=order)
        except self.Failure as error:
            if getattr(error, "error_code", "") != "ENDPOINT_NOT_FOUND" and "404" not in str(error):
                raise

    def model(self, id: str) -> Optional[Any]:
        """Returns the logged model, or None if it does not exist."""
        try:
            return self._client.get_logged_model(id)
        except self.Failure:
            return None

    def registered(self) -> Iterator[Any]:
        """Registered models, by name."""
        return self._pages(self._client.search_registered_models, max_results=_MODELS_PER_PAGE)

    def versions(self, name: str) -> list[Any]:
        """Versions of a registered model, oldest first."""
        quote = '"' if "'" in name else "'"
        found = self._pages(self._client.search_model_versions, filter_string=f"name={quote}{name}{quote}")
        return sorted(found, key=lambda version: int(version.version))

    def address(self, name: str, version: str) -> str:
        """Returns the download URI of a model version."""
        return str(self._client.get_model_version_download_uri(name, version))

    def folder(self, uri: str) -> Any:
        """Returns MLflow's artifact repository for a URI."""
        from mlflow.store.artifact import artifact_repository_registry as kinds  # type: ignore[import-not-found, import-untyped, unused-ignore]

        if uri.startswith("runs:/"):
            run, _, path = uri[len("runs:/") :].partition("/")
            recorded = f"{self._client.get_run(run).info.artifact_uri}/{path}"
            uri = recorded if self.is_moved(recorded) else uri
        return kinds.get_artifact_repository(self._locations.resolve(uri))

    def is_moved(self, uri: str) -> bool:
        """Whether local artifacts are no longer where MLflow recorded them."""
        try:
            return self._locations.resolve(uri) != uri
        except OSError:
            return True
