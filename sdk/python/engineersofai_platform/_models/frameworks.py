"""Detects a model's framework, and saves the model in that framework's format."""

from __future__ import annotations

import os
import shutil
import sys

from .._errors import PlatformError
from . import huggingface, requirements

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterable
    from typing import Any, Optional

    from .bundling import Code

MARK = "__engineersofai_platform_model__"
# Packages whose serialized objects can be read by other versions.
_STABLE = {"numpy", "scipy", "pandas", "joblib", "torch", "transformers", "tokenizers", "safetensors", "cloudpickle"}


class Framework:
    """A supported framework: how to recognize, save and load its models."""

    def __init__(
        self,
        name: str,
        modules: tuple[str, ...],
        needs: tuple[str, ...],
        save: Callable[[Any, str], dict[str, Any]],
        *,
        names_classes: bool = False,
    ) -> None:
        self.name = name
        self.modules = modules
        # Modules needed for loading. The first is the framework itself.
        self.needs = needs
        # Whether the format refers to Python classes, as pickle does, instead of holding only numbers.
        self.names_classes = names_classes
        self._save = save

    def save(self, model: Any, folder: str) -> dict[str, Any]:
        """Writes the model into the folder; returns `format` and other fields for the manifest."""
        if isinstance(model, (str, os.PathLike)):
            needs = ["tensorflow"] if self.name == "tensorflow" else []
            return {**_copy(os.fspath(model), folder), "needs": needs}
        try:
            return self._save(model, folder)
        except (PlatformError, OSError):
            raise
        except ImportError as error:
            raise PlatformError(
                f"saving this {self.name} model needs {error.name or error}; add it to requirements.txt "
                f"(pip install {error.name or self.needs[0]})"
            ) from error
        except Exception as error:
            raise PlatformError(
                f"{self.name} could not save {class_name(model)}: {type(error).__name__}: {error}; "
                'framework="pickle" saves any picklable object'
            ) from error


def class_name(model: Any) -> str:
    """Returns the qualified class name, or "file" for a path."""
    if isinstance(model, (str, os.PathLike)):
        return "file"
    kind = type(model)
    return f"{kind.__module__}.{kind.__qualname__}"


def modules_of(model: Any) -> list[str]:
    """Returns the top-level modules of the model's class and its bases, in method resolution order."""
    found: list[str] = []
    for kind in type(model).__mro__:
        top = (getattr(kind, "__module__", "") or "").split(".")[0]
        if top and top not in found:
            found.append(top)
    return found


def choose(model: Any, requested: Optional[str]) -> Framework:
    """Returns the requested framework, or detects it from the model's class."""
    names = ", ".join(framework.name for framework in FRAMEWORKS)
    if requested is not None:
        for framework in FRAMEWORKS:
            if requested in (framework.name, *framework.modules):
                return framework
        raise PlatformError(f"framework={requested!r} is unknown; expected one of {names}")
    if isinstance(model, (str, os.PathLike)):
        raise PlatformError(f"{os.fspath(model)!r} is a path; name its framework with framework=, one of {names}")
    if getattr(model, MARK, False) is True and not isinstance(model, type):
        return PICKLE
    modules = modules_of(model)
    for framework in FRAMEWORKS:
        if any(module in framework.modules for module in modules):
            return framework
    hint = 'mark its class with @platform.model, or pass framework="pickle"'
    if isinstance(model, type):
        hint = "pass an instance rather than the class"
    elif model is None:
        hint = "check that the function that builds the model returns it"
    raise PlatformError(f"cannot save {class_name(model)} as a model; the supported frameworks are {names}; {hint}")


def requirements_of(
    chosen: Framework, code: Code, needs: Iterable[str], takes_table: bool
) -> tuple[dict[str, str], list[str]]:
    """Returns the versions of the model's dependencies, and the matching requirement lines."""
    wanted = {*chosen.needs, *needs, *(code.packages if chosen.names_classes else ())}
    if takes_table:
        # Require pandas, because the model server converts requests to a DataFrame.
        wanted.add("pandas")
    stable = _STABLE if chosen.names_classes else wanted
    return requirements.versions_and_lines(wanted, stable, chosen.needs[0] if chosen.needs else "")


def _copy(source: str, folder: str) -> dict[str, Any]:
    if os.path.isdir(source):
        shutil.copytree(source, folder, dirs_exist_ok=True)
    elif os.path.isfile(source):
        shutil.copy(source, folder)
        # Also copy model.onnx.data or model.onnx_data, where large ONNX models store their weights.
        parent, name = os.path.dirname(os.path.abspath(source)), os.path.basename(source)
        for other in os.listdir(parent) if name.endswith(".onnx") else []:
            if other.startswith(name) and other != name and os.path.isfile(os.path.join(parent, other)):
                shutil.copy(os.path.join(parent, other), folder)
    else:
        raise PlatformError(f"no file or folder {source!r} in {os.getcwd()}; give the path of a saved model")
    return {"format": "files", "path": os.path.basename(os.path.abspath(source))}


def _classes(model: Any, limit: int = 1000) -> dict[str, Any]:
    from . import signatures

    try:
        classes = signatures.to_jsonable(model.classes_)
    except Exception:  # not fitted, or not a classifier
        return {}
    return {"classes": classes} if isinstance(classes, list) and len(classes) <= limit else {}


def _save_sklearn(model: Any, folder: str) -> dict[str, Any]:
    if not any(hasattr(model, name) for name in ("predict", "transform")):
        name = type(model).__name__
        advice = "save its result with run.log_artifact"
        if hasattr(model, "labels_"):
            advice = (
                "register a classifier trained on its labels instead: KNeighborsClassifier().fit(X, "
                f"{name.lower()}.labels_); {advice}"
            )
        raise PlatformError(f"{name} cannot make predictions on new data, so it cannot be served; {advice}")
    try:
        import skops.io  # type: ignore[import-not-found, import-untyped, unused-ignore]

        path = os.path.join(folder, "model.skops")
        skops.io.dump(model, path)
        if any("<" in name for name in skops.io.get_untrusted_types(file=path)):
            raise PlatformError("skops cannot load a lambda")
        return {"format": "skops", "path": "model.skops", "loads_code": False, "needs": ["skops"], **_classes(model)}
    except OSError:
        raise
    except Exception:
        # Fall back to joblib: skops is not installed, or does not support an object in the model.
        _remove(folder, "model.skops")
    import joblib  # type: ignore[import-not-found, import-untyped, unused-ignore]

    try:
        joblib.dump(model, os.path.join(folder, "model.joblib"), compress=3)
    except OSError:
        raise
    except Exception:
        # Fall back to `_save_pickle`, which can save lambdas if cloudpickle is installed.
        _remove(folder, "model.joblib")
        return {**_save_pickle(model, folder), **_classes(model)}
    return {
        "format": "joblib",
        "path": "model.joblib",
        "loads_code": True,
        **_classes(model),
    }


def _save_xgboost(model: Any, folder: str) -> dict[str, Any]:
    try:
        model.save_model(os.path.join(folder, "model.ubj"))
        path = "model.ubj"
    except (ValueError, TypeError):
        # Fall back to JSON, because XGBoost before 1.6 cannot write the .ubj format.
        _remove(folder, "model.ubj")
        path = "model.json"
        model.save_model(os.path.join(folder, path))
    fields: dict[str, Any] = {"format": path.split(".")[1], "path": path, "loads_code": False}
    if hasattr(model, "get_params"):
        # Record the XGBoost base class: the file does not name it, and the model may be a user's subclass.
        kinds = [kind.__name__ for kind in type(model).__mro__ if kind.__module__.partition(".")[0] == "xgboost"]
        fields.update(loads_as=kinds[0], needs=["sklearn"])
        missing = model.get_params().get("missing")
        if missing is not None and missing == missing:
            fields["missing"] = float(missing)
    return {**fields, **_classes(model)}


def _save_lightgbm(model: Any, folder: str) -> dict[str, Any]:
    booster = getattr(model, "booster_", model)
    booster.save_model(os.path.join(folder, "model.txt"))
    # Store the class labels in the manifest, because the file has only their indices. Omit them for a model with a
    # custom objective, which returns raw scores instead of classes.
    classes = {} if callable(getattr(model, "objective", None)) else _classes(model, 100_000)
    return {"format": "text", "path": "model.txt", "loads_code": False, **classes}


def _save_torch(model: Any, folder: str) -> dict[str, Any]:
    import torch  # type: ignore[import-not-found, import-untyped, unused-ignore]

    # Unwrap DataParallel, DistributedDataParallel and torch.compile.
    for _ in range(4):
        inner = getattr(model, "_orig_mod", None)
        if inner is None and type(model).__name__ in ("DataParallel", "DistributedDataParallel"):
            inner = getattr(model, "module", None)
        if inner is None:
            break
        model = inner
    if type(model).__name__ == "ExportedProgram":
        torch.export.save(model, os.path.join(folder, "model.pt2"))
        return {"format": "pt2", "path": "model.pt2", "loads_code": False}
    if isinstance(model, torch.jit.ScriptModule):
        model.save(os.path.join(folder, "model.torchscript"))
        return {"format": "torchscript", "path": "model.torchscript", "loads_code": True}
    if not hasattr(model, "state_dict"):
        raise PlatformError(f"{class_name(model)} has no state_dict; pass a torch.nn.Module")
    fields: dict[str, Any] = {}
    try:
        from safetensors.torch import save_model  # type: ignore[import-not-found, import-untyped, unused-ignore]

        save_model(model, os.path.join(folder, "model.safetensors"))
        fields.update(format="safetensors", path="model.safetensors", loads_code=False)
    except OSError:
        raise
    except Exception:
        _remove(folder, "model.safetensors")
        state = {
            key: value.detach().cpu() if hasattr(value, "detach") else value
            for key, value in model.state_dict().items()
        }
        torch.save(state, os.path.join(folder, "state_dict.pt"))
        fields.update(format="state_dict", path="state_dict.pt", loads_code=False)
    try:
        torch.save(model, os.path.join(folder, "module.pt"))
        # Have the server load the whole pickled module, because the weights do not describe the architecture.
        fields.update(module="module.pt", loads_code=True)
    except OSError:
        raise
    except Exception as error:
        # Register only the weights if the module cannot be pickled, for example because it contains a lambda.
        _remove(folder, "module.pt")
        fields["module"] = None
        fields["module_error"] = f"{type(error).__name__}: {error}"
    return fields


def _save_tensorflow(model: Any, folder: str) -> dict[str, Any]:
    if hasattr(model, "save"):
        try:
            model.save(os.path.join(folder, "model.keras"))
            # Record the backend: it is a separate package, which must be selected before Keras is imported.
            keras = sys.modules.get("keras")
            backend = str(keras.backend.backend()) if keras is not None else "tensorflow"
            fields = {"path": "model.keras", "loads_code": False, "backend": backend}
            return {"format": "keras", **fields, "needs": [backend]}
        except OSError:
            raise
        except Exception:
            if "tensorflow" not in sys.modules:
                # The SavedModel fallback below needs TensorFlow, but Keras is using another backend.
                raise
            # Fall back to SavedModel, because TensorFlow before 2.12 does not support the .keras format.
            _remove(folder, "model.keras")
    import tensorflow  # type: ignore[import-not-found, import-untyped, unused-ignore]

    tensorflow.saved_model.save(model, os.path.join(folder, "saved_model"))
    return {"format": "saved_model", "path": "saved_model", "loads_code": False, "needs": ["tensorflow"]}


def _save_onnx(model: Any, folder: str) -> dict[str, Any]:
    path = os.path.join(folder, "model.onnx")
    if isinstance(model, (bytes, bytearray)):
        content: Optional[bytes] = bytes(model)
    elif not hasattr(model, "SerializeToString"):
        raise PlatformError(
            f"{class_name(model)} cannot be serialized; pass the onnx.ModelProto or the path of the file"
        )
    else:
        try:
            content = model.SerializeToString()
        except Exception:
            # Serializing fails above protobuf's 2 GiB limit. Save the weights in a separate file instead.
            content = None
    if content is not None:
        with open(path, "wb") as file:
            file.write(content)
    else:
        import onnx  # type: ignore[import-not-found, import-untyped, unused-ignore]

        onnx.save(model, path, save_as_external_data=True, location="model.onnx.weights")
    return {"format": "onnx", "path": "model.onnx", "loads_code": False}


def _save_pickle(model: Any, folder: str) -> dict[str, Any]:
    path = os.path.join(folder, "model.pkl")
    try:
        # cloudpickle serializes the script's own classes by value, so that other processes can load them.
        import cloudpickle as pickler  # type: ignore[import-not-found, import-untyped, unused-ignore]

        form = "cloudpickle"
    except ImportError:
        import pickle as pickler

        form = "pickle"
    with open(path, "wb") as file:
        pickler.dump(model, file, protocol=4)
    return {"format": form, "path": "model.pkl", "loads_code": True, "needs": [form] if form == "cloudpickle" else []}


def _remove(folder: str, name: str) -> None:
    path = os.path.join(folder, name)
    if os.path.isdir(path):
        shutil.rmtree(path, ignore_errors=True)
    elif os.path.exists(path):
        os.unlink(path)


# Use pickle for these libraries, because none of their own formats preserves the complete model.
PICKLE = Framework("pickle", ("catboost", "statsmodels"), (), _save_pickle, names_classes=True)

# Detection tries these in order, because a model's class may also inherit from a framework further down the list.
FRAMEWORKS = (
    Framework(
        "transformers",
        ("transformers", "peft", "diffusers", "sentence_transformers"),
        ("transformers", "torch", "tokenizers", "safetensors", "numpy"),
        huggingface.save,
        names_classes=True,
    ),
    Framework("tensorflow", ("keras", "tensorflow", "tf_keras"), ("keras", "numpy"), _save_tensorflow),
    Framework("lightgbm", ("lightgbm",), ("lightgbm", "numpy", "scipy"), _save_lightgbm),
    Framework("xgboost", ("xgboost",), ("xgboost", "numpy", "scipy"), _save_xgboost),
    Framework("sklearn", ("sklearn", "imblearn"), ("sklearn", "numpy", "scipy"), _save_sklearn, names_classes=True),
    Framework("onnx", ("onnx", "onnxruntime"), ("onnxruntime", "numpy"), _save_onnx),
    Framework(
        "pytorch",
        ("torch", "lightning", "pytorch_lightning"),
        ("torch", "numpy"),
        _save_torch,
        names_classes=True,
    ),
    PICKLE,
)
