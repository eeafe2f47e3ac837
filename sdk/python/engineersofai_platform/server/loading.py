"""Loads a saved model as its manifest says.

Some formats run code when they are loaded. That is meant: this process is the sandbox in which a
model may do so. Elsewhere models are only loaded for users who trust them, by `_loading.py`.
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

# How long a model may take until it is ready, where its registration says nothing else: some hundred gigabytes of
# weights from a local disk.
READY_WITHIN_SECONDS = 600.0


def manifest_of(folder: str) -> dict[str, Any]:
    """The manifest of the model in a folder, once every file that it names is known to lie there."""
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
    # A folder of weights may hold a link that nothing names.
    for root, folders, files in os.walk(folder):
        for name in folders + files:
            if os.path.islink(os.path.join(root, name)):
                _require_inside(folder, "a link", os.path.relpath(os.path.join(root, name), folder))
    return manifest


def ready_within_seconds(manifest: dict[str, Any]) -> float:
    """How long this model may take until it is ready."""
    output = manifest.get("ready_within_seconds")
    if isinstance(output, (int, float)) and 0 < output < float("inf"):
        return float(output)
    return READY_WITHIN_SECONDS


def _require_inside(folder: str, what: str, path: object) -> None:
    """Where a path leads is asked of the file system, links and all: its text says too little."""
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
    """Reads the manifest and loads what it names."""
    manifest = manifest_of(folder)
    _define_sources(manifest, folder)
    return model_of(manifest, folder)


def model_of(manifest: dict[str, Any], folder: str) -> Model:
    """The model with its signature, for a server and for `load_model`. Its code must be importable."""
    example, reference = (_read_sidecar(manifest, folder, what) for what in ("example", "reference"))
    return Model(manifest, load_predictor(manifest, folder), example, reference)


def form_of(manifest: dict[str, Any]) -> str:
    """The format by which its loader is found."""
    form = str(manifest.get("format"))
    return _form_of_files(manifest) if form == "files" else form


def load_predictor(manifest: dict[str, Any], folder: str) -> Predictor:
    """What answers, made from the files that the manifest names; the code that they need is known already."""
    form = form_of(manifest)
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
        hint = "" if saved.startswith(here) else f"; it was saved by Python {saved}, and this is {here[:-1]}"
        message = f"{type(error).__name__}: {error}".rstrip(": ")
        raise PlatformError(f"the model cannot be loaded: {message}{hint}") from error


def _read_sidecar(manifest: dict[str, Any], folder: str, what: str) -> Any:
    """What a file beside the model holds; None: it was registered without."""
    if not manifest.get(what):
        # Whoever imports a model has no other place for its example.
        path = os.path.join(folder, EXAMPLE)
        return _imported_example(path) if what == "example" and os.path.isfile(path) else None
    path = os.path.join(folder, manifest[what])
    try:
        with open(path, encoding="utf-8") as file:
            return json.load(file)
    except (OSError, ValueError) as error:
        raise PlatformError(f"the {what} of this model cannot be read: {path}: {reason(error)}") from error


def _imported_example(path: str) -> Any:
    """Rows in a file of this name; None where it is about something else."""
    try:
        with open(path, encoding="utf-8-sig") as file:
            found = json.load(file)
        return rows_of(found)
    except (OSError, ValueError, RecursionError, InvalidRequest):
        return None


def _form_of_files(manifest: dict[str, Any]) -> str:
    """The format of a file that was registered as it was, by framework and name."""
    name = str(manifest.get("path") or "")
    extension = os.path.splitext(name)[1].lower()
    forms = {
        "sklearn": {".skops": "skops"},
        # joblib reads what pickle has written, too, and both are used with either ending.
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
    """Makes the training code known, to which a saved object only refers by name."""
    files = {}
    for source in manifest.get("sources") or []:
        path = os.path.join(os.path.abspath(folder), source["path"])
        if source["module"] != "__main__":
            files[source["module"]] = path
    if files:
        # Before all else, as the folder of a script is: the one that the model lies in may have the name of a
        # module, and would be taken for it.
        sys.meta_path.insert(0, SourceFinder(files))
    for source in manifest.get("sources") or []:
        if source["module"] == "__main__":
            define_script(os.path.join(folder, source["path"]), source.get("names"), sys.modules["__main__"].__dict__)


class SourceFinder(importlib.abc.MetaPathFinder):
    """Finds the modules that came with a model, by the names that they had in training."""

    def __init__(self, files: dict[str, str]) -> None:
        self._files = files

    def find_spec(self, name: str, path: object, target: object = None) -> Optional[ModuleSpec]:
        """Called by `import` for every module that is new."""
        found = self._files.get(name)
        if found is not None:
            # A folder that nothing is looked for in makes it a package: its modules are asked for here.
            inner: Optional[list[str]] = [] if any(other.startswith(name + ".") for other in self._files) else None
            return importlib.util.spec_from_file_location(name, found, submodule_search_locations=inner)
        if any(other.startswith(name + ".") for other in self._files):
            return ModuleSpec(name, None, is_package=True)
        return None


def define_script(path: str, names: Optional[list[str]], into: dict[str, Any]) -> None:
    """Runs of a training script what the model needs, and trains nothing. Of a model whose manifest does not
    name it: imports, classes, functions and constants."""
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
            # What only training needs may be absent here; what the model needs fails when it is loaded.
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
