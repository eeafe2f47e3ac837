"""Loads a saved model according to its manifest.

Some formats run code when they are loaded. That is acceptable in the server, which is sandboxed. Elsewhere,
`_loading.py` first checks that the user trusts the model.
"""

from __future__ import annotations

import importlib
import importlib.abc
import importlib.util
import json
import os
import sys
from importlib.machinery import ModuleSpec

from .._errors import PlatformError, reason
from .._models.bundling import bound
from .._models.saving import EXAMPLE, MANIFEST
from .answering import Predictor
from .backends.loaders import LOADERS
from .model import Model
from .schema.inputs import InvalidRequest, rows_of

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Optional

# Default load timeout. It is enough to read a few hundred gigabytes of weights from a local disk.
READY_WITHIN_SECONDS = 600.0


def manifest_of(folder: str) -> dict[str, Any]:
    """Reads a model's manifest, and checks that all its paths stay inside the folder."""
    path = os.path.join(folder, MANIFEST)
    try:
        with open(path, encoding="utf-8") as file:
            manifest = json.load(file)
    except OSError as error:
        raise PlatformError(
            f"no model at {folder} ({reason(error)}: {error.filename}); --model-path takes the folder of a "
            "registered model, with its manifest.json"
        ) from error
    except (ValueError, RecursionError) as error:
        raise PlatformError(f"{path} is not a valid manifest: {error}") from error
    if not isinstance(manifest, dict):
        raise PlatformError(f"{path} is not a valid manifest: it holds {type(manifest).__name__} instead of an object")
    sources = manifest.get("sources") or []
    if not isinstance(sources, list) or not all(isinstance(source, dict) for source in sources):
        raise PlatformError(f"{path} is not a valid manifest: its sources must be a list of objects")
    for what in ("path", "example", "module", "reference"):
        _require_inside(folder, what, manifest.get(what))
    for source in sources:
        _require_inside(folder, "sources", source.get("path"))
    # Also check symlinks that the manifest does not mention.
    for root, folders, files in os.walk(folder):
        for name in folders + files:
            if os.path.islink(os.path.join(root, name)):
                _require_inside(folder, "a link", os.path.relpath(os.path.join(root, name), folder))
    return manifest


def ready_within_seconds(manifest: dict[str, Any]) -> float:
    """Returns the model's load timeout."""
    output = manifest.get("ready_within_seconds")
    if isinstance(output, (int, float)) and 0 < output < float("inf"):
        return float(output)
    return READY_WITHIN_SECONDS


def _require_inside(folder: str, what: str, path: object) -> None:
    """Raises if `path` is outside `folder` after resolving symlinks."""
    if path is None:
        return
    root = os.path.realpath(folder)
    if isinstance(path, str) and "\0" not in path:
        found = os.path.realpath(os.path.join(root, path))
        if found == root or found.startswith(os.path.join(root, "")):
            return
    raise PlatformError(
        f"the manifest of this model is invalid: {what} is {path!r}, which is outside {folder}; all files must be "
        "inside the model's folder"
    )


def load(folder: str) -> Model:
    """Loads the model in a folder, with its bundled code."""
    manifest = manifest_of(folder)
    _define_sources(manifest, folder)
    return model_of(manifest, folder)


def model_of(manifest: dict[str, Any], folder: str) -> Model:
    """Builds the `Model` for the server or for `load_model`. The bundled code must already be importable."""
    example, reference = (_read_sidecar(manifest, folder, what) for what in ("example", "reference"))
    return Model(manifest, load_predictor(manifest, folder), example, reference)


def format_of(manifest: dict[str, Any]) -> str:
    """Returns the model's key in `LOADERS`."""
    form = str(manifest.get("format"))
    return _infer_format(manifest) if form == "files" else form


def load_predictor(manifest: dict[str, Any], folder: str) -> Predictor:
    """Runs the loader for the model's format. The bundled code must already be importable."""
    form = format_of(manifest)
    loader = LOADERS.get(form)
    if loader is None:
        raise PlatformError(
            f"the format {form!r} of this model is unknown; expected one of {', '.join(sorted(LOADERS))}; a newer "
            "platform-server may support it"
        )
    weights = os.path.join(folder, str(manifest.get("path") or "."))
    try:
        return loader(manifest, weights if os.path.exists(weights) else folder)
    except ImportError as error:
        versions = sorted((manifest.get("versions") or {}).items())
        raise PlatformError(
            f"this {manifest.get('framework')} model needs {error.name or error}, which is not installed here; it was "
            f"registered with {', '.join(f'{name} {version}' for name, version in versions) or 'no packages'}"
        ) from error
    except PlatformError:
        raise
    except Exception as error:
        here = f"{sys.version_info.major}.{sys.version_info.minor}."
        saved = str(manifest.get("python") or here)
        hint = "" if saved.startswith(here) else f"; it was saved with Python {saved}, but this is Python {here[:-1]}"
        message = f"{type(error).__name__}: {error}".rstrip(": ")
        raise PlatformError(f"the model cannot be loaded: {message}{hint}") from error


def _read_sidecar(manifest: dict[str, Any], folder: str, what: str) -> Any:
    """Reads the model's example or drift reference. Returns None if it has none."""
    if not manifest.get(what):
        # Fall back to the default example file, which the manifest of an imported model may not list.
        path = os.path.join(folder, EXAMPLE)
        return _imported_example(path) if what == "example" and os.path.isfile(path) else None
    path = os.path.join(folder, manifest[what])
    try:
        with open(path, encoding="utf-8") as file:
            return json.load(file)
    except (OSError, ValueError) as error:
        raise PlatformError(f"cannot read the model's {what} from {path}: {reason(error)}") from error


def _imported_example(path: str) -> Any:
    """Reads the rows of an imported example.json. Returns None if the file has other content."""
    try:
        with open(path, encoding="utf-8-sig") as file:
            found = json.load(file)
        return rows_of(found)
    except (OSError, ValueError, RecursionError, InvalidRequest):
        return None


def _infer_format(manifest: dict[str, Any]) -> str:
    """Infers the format of a model that was registered by path, from its framework and file extension."""
    name = str(manifest.get("path") or "")
    extension = os.path.splitext(name)[1].lower()
    forms = {
        "sklearn": {".skops": "skops"},
        # Use joblib for all three extensions: they are used interchangeably, and joblib also reads plain pickles.
        "xgboost": {".pkl": "joblib", ".pickle": "joblib", ".joblib": "joblib"},
        "lightgbm": {".pkl": "joblib", ".pickle": "joblib", ".joblib": "joblib"},
        "pytorch": {".pt2": "pt2"},
        "tensorflow": {".keras": "keras", ".h5": "keras"},
    }
    usual = {
        "sklearn": "joblib",
        "xgboost": "ubj",
        "lightgbm": "text",
        "pytorch": "torchscript",
        "tensorflow": "saved_model",
        "transformers": "save_pretrained",
        "onnx": "onnx",
    }
    framework = str(manifest.get("framework"))
    return forms.get(framework, {}).get(extension) or usual.get(framework, "pickle")


def _define_sources(manifest: dict[str, Any], folder: str) -> None:
    """Makes the bundled training code importable, because pickles refer to it by name."""
    files = {}
    for source in manifest.get("sources") or []:
        path = os.path.join(os.path.abspath(folder), source["path"])
        if source["module"] != "__main__":
            files[source["module"]] = path
    if files:
        # Put this finder first. Otherwise the model's folder could shadow a bundled module of the same name.
        sys.meta_path.insert(0, SourceFinder(files))
    for source in manifest.get("sources") or []:
        if source["module"] == "__main__":
            define_script(os.path.join(folder, source["path"]), source.get("names"), sys.modules["__main__"].__dict__)


class SourceFinder(importlib.abc.MetaPathFinder):
    """Finds the modules that came with a model, by the names that they had in training."""

    def __init__(self, files: dict[str, str]) -> None:
        self._files = files

    def find_spec(self, name: str, path: object, target: object = None) -> Optional[ModuleSpec]:
        found = self._files.get(name)
        if found is not None:
            # An empty search path makes the module a package whose submodules only this finder resolves.
            inner: Optional[list[str]] = [] if any(other.startswith(name + ".") for other in self._files) else None
            return importlib.util.spec_from_file_location(name, found, submodule_search_locations=inner)
        if any(other.startswith(name + ".") for other in self._files):
            return ModuleSpec(name, None, is_package=True)
        return None


def define_script(path: str, names: Optional[list[str]], into: dict[str, Any]) -> None:
    """Executes only the statements of a training script that define `names`, so that nothing is trained.

    If `names` is None, executes all imports, classes, functions and constants.
    """
    import ast

    with open(path, encoding="utf-8") as file:
        tree = ast.parse(file.read(), path)
    definitions = (ast.Import, ast.ImportFrom, ast.ClassDef, ast.FunctionDef, ast.AsyncFunctionDef)
    for node in tree.body:
        if names is None:
            is_needed = isinstance(node, definitions) or _is_constant(node)
        else:
            is_needed = not set(names).isdisjoint(bound(node))
        if not is_needed:
            continue
        try:
            exec(compile(ast.Module([node], []), path, "exec"), into)
        except (Exception, SystemExit):
            # Skip the statement, which may need a training-only package. If the model uses it, loading fails later.
            continue


def _is_constant(node: Any) -> bool:
    import ast

    if not isinstance(node, (ast.Assign, ast.AnnAssign)) or node.value is None:
        return False
    try:
        ast.literal_eval(node.value)
        return True
    except ValueError:
        return False
