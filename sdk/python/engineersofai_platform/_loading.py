"""Loads a registered model into the caller's process, through a per-user download cache.

Some formats run code when they are loaded. Unlike a replica, the caller has no sandbox, so these formats load only for
the user who registered the model, or with `trusted=True`.
"""

from __future__ import annotations

import contextlib
import os
import pickle
import re
import shutil
import sys
import time

from ._client.api import ApiClient
from ._client.transport import quoted
from ._errors import PlatformError, reason
from ._files import Artifact, fetch
from ._models import embedding

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator
    from typing import Any, Optional, Union

    from ._registered import ModelVersion
    from .server.model import Model

# Formats that cannot run code when they are loaded.
_INERT_FORMATS = {"ubj", "json", "text", "onnx"}
# Safe file types in a Transformers folder. Others may contain pickles or Python code.
_INERT_FILES = {".json", ".txt", ".safetensors", ".model", ".jinja", ".md"}
# Age after which a partial download is assumed to be left over from a killed process.
_STALE_SECONDS = 24 * 3600


class LoadedModel:
    """A registered model in memory. `predict` matches the deployed model, and `model` is the framework's object."""

    # The folder of the model's files. None if it was unpickled without them.
    _folder: Optional[str] = None
    # Whether user code has had access to the framework's object, which may then differ from the files.
    _is_exposed = False

    def __init__(self, name: str, version: int, manifest: dict[str, Any], model: Model) -> None:
        from .server.local import LocalModel

        self.name = name
        self.version = version
        self.framework: str = str(manifest.get("framework") or "")
        self.signature: Optional[dict[str, Any]] = manifest.get("signature")
        self._local = LocalModel(name, model)
        # Pickles of all releases have the object under this key.
        vars(self)["model"] = model.predictor.model

    @property
    def model(self) -> Any:
        """The framework's own object."""
        self._is_exposed = True
        return vars(self)["model"]

    @model.setter
    def model(self, model: Any) -> None:
        self._is_exposed = True
        vars(self)["model"] = model

    def _current_folder(self) -> Optional[str]:
        """The folder of the model's files, unless the model in memory may have been changed since it was loaded."""
        from .server import loading

        folder, model = self._folder, vars(self).get("model")
        if folder is None or not os.path.isdir(folder):
            return None
        if not self._is_exposed or model is None or self.framework == "onnx":
            return folder

        # Compare with a fresh copy only where loading one has no side effects.
        manifest = loading.manifest_of(folder)
        if loading.format_of(manifest) in _INERT_FORMATS:
            with contextlib.suppress(pickle.PicklingError, AttributeError, TypeError):
                if pickle.dumps(model) == pickle.dumps(loading.load_predictor(manifest, folder).model):
                    return folder
        return None

    def _embedded_requirements(self) -> Optional[list[str]]:
        """The requirements of the files in this object's pickle. None if the pickle holds objects instead."""
        from .server import loading

        folder = self._current_folder()
        return None if folder is None else list(loading.manifest_of(folder).get("requirements") or ())

    def __getstate__(self) -> dict[str, Any]:
        state = {key: value for key, value in vars(self).items() if key not in ("_folder", "_is_exposed")}
        folder = self._current_folder()
        if folder is not None:
            del state["model"], state["_local"]
            state["_files"] = embedding.pack(folder)
        return state

    def __setstate__(self, state: dict[str, Any]) -> None:
        if "_files" in state:
            from .server import loading

            folder = embedding.unpack(state.pop("_files"))
            vars(self).update(vars(_load(state["name"], state["version"], loading.manifest_of(folder), folder)))
        vars(self).update(state)
        if "_answering" in state:
            # Upgrade an object pickled by SDK 0.1.0, which passed inputs to the model unchanged.
            from .server.answering import Predictor
            from .server.local import LocalModel
            from .server.model import Model

            old = vars(self).pop("_answering")
            predictor = Predictor(old.predict, probabilities=old.probabilities)
            self._local = LocalModel(self.name, Model({}, predictor, None))

    def predict(self, inputs: Any) -> Any:
        """Predictions for a DataFrame, an array or a list of rows.

        As in the deployed model, columns are matched by name and converted to their training types.
        Input that does not fit is passed on with a warning. If the model fails on it, the error is a `PlatformError`
        and a `ValueError`.
        """
        # A custom class may change its state when it predicts.
        self._is_exposed |= self.framework == "pickle"
        return self._local.predict(inputs)

    def predict_proba(self, inputs: Any) -> Any:
        """A classifier's probability of each class, for the same inputs as `predict`."""
        self._is_exposed |= self.framework == "pickle"
        return self._local.predict_proba(inputs)

    def __repr__(self) -> str:
        return f"LoadedModel({self.name!r}, version={self.version}, framework={self.framework!r})"


def load_model(model: Union[str, ModelVersion], version: Optional[int] = None, *, trusted: bool = False) -> LoadedModel:
    """Loads a registered model, the newest version unless one is given.

        platform.load_model("churn", version=3).predict(rows)

    Another user's model in a format that can run code, such as pickle, needs `trusted=True`.
    """
    name = model if isinstance(model, str) else model.name
    if not isinstance(model, str) and version is None:
        version = model.wait()
        if version is None:
            raise PlatformError(f"model {name!r} has no version yet: the run that saved it has not been synced")
    from .server import loading

    with ApiClient() as api_client:
        view = _version(api_client, name, version)
        folder = _cached(api_client, name, view)
        manifest = loading.manifest_of(folder)
        if not trusted and _runs_code(loading.format_of(manifest), manifest, folder):
            _require_owner(api_client, name, view)
    return _load(name, view["version"], manifest, folder)


def _load(name: str, version: int, manifest: dict[str, Any], folder: str) -> LoadedModel:
    from ._models import isolation
    from .server import loading

    try:
        with isolation.code_of(manifest, folder):
            loaded = LoadedModel(name, version, manifest, loading.model_of(manifest, folder))
        loaded._folder = folder
        return loaded
    except PlatformError as error:
        missing = error.__cause__
        if not isinstance(missing, ImportError):
            raise
        wanted = " ".join(_missing(manifest.get("requirements") or [])) or missing.name or str(missing)
        raise PlatformError(
            f"{name} v{version} needs {missing.name or missing}, which is not installed here: pip install {wanted}"
        ) from missing


def _version(api_client: ApiClient, name: str, version: Optional[int]) -> dict[str, Any]:
    view = api_client.request("GET", f"/v1/models/{quoted(name)}")
    versions = {item["version"]: item for item in view["versions"]}
    if view.get("contents_hidden"):
        raise PlatformError(
            f"model {name!r} belongs to tenant {view.get('tenant')!r}, and only its members can load it"
        )
    chosen = max(versions, default=None) if version is None else version
    if chosen not in versions:
        raise PlatformError(
            f"model {name!r} has no version {version}; available: {', '.join(map(str, versions)) or 'none'}"
        )
    found: dict[str, Any] = versions[chosen]
    return found


def _cached(api_client: ApiClient, name: str, view: dict[str, Any]) -> str:
    """Downloads a version atomically into a content-addressed cache folder, and returns that folder."""
    files = [Artifact(item) for item in view["files"]]
    folder = embedding.cache_path({file.path: file.sha256 for file in files})
    models = os.path.dirname(folder)
    if os.path.isdir(folder):
        return folder
    private = f"{folder}.part-{os.urandom(4).hex()}"
    try:
        os.makedirs(models, mode=0o700, exist_ok=True)
        with _file_lock(folder + ".lock") as is_locked:
            # Check again: another process may have downloaded the model while this one waited for the lock.
            if not os.path.isdir(folder):
                _remove_old(models)
                # Only the holder of the lock may continue the download of an earlier process.
                incoming = f"{folder}.part-shared" if is_locked else private
                os.makedirs(incoming, mode=0o700, exist_ok=True)
                for file in files:
                    fetch(api_client, file, incoming)
                os.rename(incoming, folder)
    except OSError as error:
        # Ignore the error if another process finished the same download first, as can happen without file locks.
        if not os.path.isdir(folder):
            raise PlatformError(
                f"cannot cache model {name!r} in {models} ({reason(error)}); set XDG_CACHE_HOME to a folder with free "
                "space"
            ) from error
    finally:
        shutil.rmtree(private, ignore_errors=True)
    return folder


@contextlib.contextmanager
def _file_lock(path: str) -> Iterator[bool]:
    """Holds an exclusive file lock. Yields False if locking is unsupported."""
    with open(path, "wb") as file:
        try:
            import fcntl

            fcntl.flock(file.fileno(), fcntl.LOCK_EX)
            is_locked = True
        except (ImportError, OSError):
            is_locked = False
        yield is_locked


def _remove_old(models: str) -> None:
    for name in os.listdir(models):
        path = os.path.join(models, name)
        with contextlib.suppress(OSError):
            if ".part-" in name and time.time() - os.stat(path).st_mtime > _STALE_SECONDS:
                shutil.rmtree(path, ignore_errors=True)


def _runs_code(form: str, manifest: dict[str, Any], folder: str) -> bool:
    """Whether loading the model can run code. The manifest's own `loads_code` claim is not trusted."""
    if manifest.get("sources"):
        return True
    if form == "skops":
        with contextlib.suppress(Exception):
            import skops.io  # type: ignore[import-not-found, import-untyped, unused-ignore]

            return bool(skops.io.get_untrusted_types(file=os.path.join(folder, str(manifest.get("path")))))
        return True
    if form == "save_pretrained":
        names = [name for _, _, files in os.walk(folder) for name in files]
        return any(os.path.splitext(name)[1].lower() not in _INERT_FILES for name in names)
    return form not in _INERT_FORMATS


def _require_owner(api_client: ApiClient, name: str, view: dict[str, Any]) -> None:
    owner = api_client.request("GET", f"/v1/tracking/{quoted(view['run'])}").get("user")
    if not owner or owner != api_client.request("GET", "/v1/whoami")["user"]:
        raise PlatformError(
            f"{name} v{view['version']} by {owner or 'an unknown user'} can run code when it is loaded; if you trust "
            "that user, call platform.load_model(..., trusted=True)"
        )


def _missing(requirements: list[str]) -> list[str]:
    """Returns the requirements that apply to this Python and are not installed, as pip arguments."""
    from importlib import metadata

    wanted: dict[str, str] = {}
    for line in requirements:
        needed, _, marker = line.partition(";")
        name = re.split(r"[^A-Za-z0-9._-]", needed.strip(), maxsplit=1)[0]
        # Use only the line that applies to this Python version: a package may have a pinned and an unpinned line.
        minors = [int(minor) for minor in re.findall(r'"3\.(\d+)"', marker)]
        is_within = not minors or min(minors) <= sys.version_info.minor <= max(minors)
        if is_within != (" or " in marker):
            with contextlib.suppress(metadata.PackageNotFoundError):
                metadata.distribution(name)
                continue
            wanted[name] = f'"{needed.strip()}"' if re.search(r"[ <>@]", needed.strip()) else needed.strip()
    return list(wanted.values())
