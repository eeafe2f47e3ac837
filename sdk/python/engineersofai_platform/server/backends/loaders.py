"""One loader per model format. Each returns a `Predictor`."""

from __future__ import annotations

import importlib
import json
import os

from ..._errors import PlatformError
from ..._models.signatures import describe
from ..answering import Predictor, wrap_object

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any


def _numbers(value: Any) -> Any:
    """Converts anything but a DataFrame to a NumPy array."""
    import numpy  # type: ignore[import-not-found, import-untyped, unused-ignore]

    return value if hasattr(value, "columns") else numpy.asarray(value)


def _skops(manifest: dict[str, Any], path: str) -> Predictor:
    import skops.io  # type: ignore[import-not-found, import-untyped, unused-ignore]

    return wrap_object(skops.io.load(path, trusted=skops.io.get_untrusted_types(file=path)))


def _joblib(manifest: dict[str, Any], path: str) -> Predictor:
    import joblib  # type: ignore[import-not-found, import-untyped, unused-ignore]

    return wrap_object(joblib.load(path))


def _pickle(manifest: dict[str, Any], path: str) -> Predictor:
    import pickle

    # pickle can also read cloudpickle's files, if cloudpickle is installed.
    with open(path, "rb") as file:
        return wrap_object(pickle.load(file))


def _xgboost(manifest: dict[str, Any], path: str) -> Predictor:
    import xgboost  # type: ignore[import-not-found, import-untyped, unused-ignore]

    name = manifest.get("loads_as") or str(manifest.get("class")).rpartition(".")[2]
    kind: Any = getattr(xgboost, name, None) or _saved_by(path, xgboost)
    # Restore XGBoost's `missing` parameter from the manifest, because the model file does not store it.
    model = kind() if manifest.get("missing") is None else kind(missing=manifest["missing"])
    model.load_model(path)

    def predict(inputs: Any) -> Any:
        if kind is not xgboost.Booster:
            return model.predict(_numbers(inputs))
        # Enable categorical features only for a DataFrame, which they require.
        is_table = hasattr(inputs, "columns")
        return model.predict(xgboost.DMatrix(_numbers(inputs), enable_categorical=is_table), validate_features=is_table)

    def probabilities(inputs: Any) -> Any:
        return model.predict_proba(_numbers(inputs))

    return Predictor(
        predict,
        model,
        # The linear booster's rounding depends on the batch size.
        is_batch_invariant="gblinear" not in str(getattr(model, "booster", "")),
        probabilities=probabilities if hasattr(model, "predict_proba") else None,
        validates_input=True,
    )


def _saved_by(path: str, xgboost: Any) -> Any:
    """Detects the class that saved the file, so that a classifier returns labels instead of scores."""
    booster = xgboost.Booster(model_file=path)
    kinds = {"classifier": xgboost.XGBClassifier, "regressor": xgboost.XGBRegressor, "ranker": xgboost.XGBRanker}
    try:
        return kinds[json.loads(booster.attr("scikit_learn"))["_estimator_type"]]
    except (TypeError, ValueError, LookupError):
        return xgboost.Booster


def _lightgbm(manifest: dict[str, Any], path: str) -> Predictor:
    import lightgbm  # type: ignore[import-not-found, import-untyped, unused-ignore]
    import numpy  # type: ignore[import-not-found, import-untyped, unused-ignore]

    booster = lightgbm.Booster(model_file=path)
    # Ignore the classes if the model has a custom objective, whose raw scores cannot be mapped to classes.
    has_objective = any(line.startswith("objective=") for line in booster.model_to_string(num_iteration=1).splitlines())
    classes = manifest.get("classes") if has_objective else None

    def scores(inputs: Any) -> Any:
        return booster.predict(_numbers(inputs))

    def predict(inputs: Any) -> Any:
        found = scores(inputs)
        # Pick the most likely class. A binary classifier returns only the second class's score, so compare to 0.5.
        chosen = (found > 0.5).astype(int) if found.ndim == 1 else found.argmax(axis=1)
        return [classes[item] for item in chosen]  # type: ignore[index]

    def probabilities(inputs: Any) -> Any:
        found = scores(inputs)
        return numpy.stack([1 - found, found], axis=1) if found.ndim == 1 else found

    if not classes:
        return Predictor(scores, booster, is_batch_invariant=True, validates_input=True)
    return Predictor(predict, booster, is_batch_invariant=True, probabilities=probabilities, validates_input=True)


def _torch(manifest: dict[str, Any], path: str) -> Predictor:
    import torch  # type: ignore[import-not-found, import-untyped, unused-ignore]

    device = "cuda" if torch.cuda.is_available() else "cpu"
    candidates = None
    if manifest.get("format") == "pt2" or path.endswith(".pt2"):
        program = torch.export.load(path)
        model = program.module()
        # Derive candidate inputs from the example inputs that an exported program includes.
        candidates = _tensor_candidates(*(program.example_inputs or ((), {})))
    elif manifest.get("format") == "torchscript":
        model = torch.jit.load(path, map_location=device)
    else:
        if manifest.get("format") != "files":
            if not manifest.get("module"):
                raise PlatformError(
                    f"only the weights of {manifest.get('class')} were saved ({manifest.get('module_error')}); "
                    "register a module that can be pickled, or one made by torch.jit.script"
                )
            path = os.path.join(os.path.dirname(path), manifest["module"])
        # `torch.load` also reads TorchScript.
        model = torch.load(path, map_location=device, weights_only=False)
    if not isinstance(model, torch.nn.Module):
        raise PlatformError(
            f"{os.path.basename(path)} contains {type(model).__name__}, not a model; save the model itself: "
            "torch.save(model, path), or torch.jit.script(model).save(path)"
        )
    if not type(model).__module__.startswith("torch.fx"):
        # An exported graph needs no `eval`: its mode was fixed at export.
        model.eval()
    parameter = next(model.parameters(), None)
    if parameter is not None:
        device = parameter.device

    def tensor_of(numbers: Any) -> Any:
        if hasattr(numbers, "columns"):
            numbers = numbers.to_numpy()
        tensor = torch.as_tensor(_numbers(numbers), device=device)
        return tensor.to(parameter.dtype) if tensor.is_floating_point() and parameter is not None else tensor

    def predict(inputs: Any) -> Any:
        with torch.inference_mode():
            if isinstance(inputs, dict):
                return model(**{name: tensor_of(numbers) for name, numbers in inputs.items()})
            return model(tensor_of(inputs))

    return Predictor(predict, model, candidates=candidates, is_batch_invariant=None)


def _tensor_candidates(positional: Any, named: dict[str, Any]) -> Any:
    """Converts an exported program's example to candidate inputs, if it is a single tensor."""
    if len(positional) == 1 and not named and hasattr(positional[0], "tolist"):
        return [(describe(positional[0]), positional[0].tolist())]
    return []


def _keras(manifest: dict[str, Any], path: str) -> Predictor:
    os.environ.setdefault("KERAS_BACKEND", str(manifest.get("backend") or "tensorflow"))
    import keras  # type: ignore[import-not-found, import-untyped, unused-ignore]

    # Skip compiling: only training needs custom losses and metrics. Custom layers come from the bundled sources.
    options: dict[str, Any] = {"compile": False}
    if not path.endswith(".h5") and int(str(keras.__version__).partition(".")[0]) >= 3:
        # Allow Lambda layers. This process is the sandbox in which a model may run code.
        options["safe_mode"] = False
    model = keras.models.load_model(path, custom_objects=_custom_objects(manifest), **options)

    def predict(inputs: Any) -> Any:
        if isinstance(inputs, dict):
            return model.predict({name: _numbers(numbers) for name, numbers in inputs.items()}, verbose=0)
        return model.predict(_numbers(inputs), verbose=0)

    return Predictor(predict, model, is_batch_invariant=None)


def _custom_objects(manifest: dict[str, Any]) -> dict[str, Any]:
    """Returns the classes and functions of the bundled sources, for Keras' `custom_objects`."""
    found = {}
    for source in manifest.get("sources") or []:
        module = importlib.import_module(source["module"])
        for name, item in vars(module).items():
            if getattr(item, "__module__", None) == module.__name__ and callable(item):
                found[name] = item
    return found


def _saved_model(manifest: dict[str, Any], path: str) -> Predictor:
    import tensorflow  # type: ignore[import-not-found, import-untyped, unused-ignore]

    model = tensorflow.saved_model.load(path)
    if callable(model):
        return Predictor(lambda inputs: model(tensorflow.convert_to_tensor(_numbers(inputs))), is_batch_invariant=None)
    # Call the default signature with named tensors, because a model exported for serving is not callable.
    signature = model.signatures["serving_default"]
    wanted = signature.structured_input_signature[1]

    def predict(inputs: Any) -> Any:
        given = inputs if isinstance(inputs, dict) else {next(iter(wanted)): inputs}
        fed = {name: tensorflow.convert_to_tensor(_numbers(given[name]), item.dtype) for name, item in wanted.items()}
        return next(iter(signature(**fed).values()))

    return Predictor(predict, is_batch_invariant=None)


def _transformers(manifest: dict[str, Any], path: str) -> Predictor:
    from . import huggingface

    return huggingface.load(manifest, path)


def _mlflow(manifest: dict[str, Any], path: str) -> Predictor:
    from . import mlflow_model

    return mlflow_model.load(manifest, path)


def _onnx(manifest: dict[str, Any], path: str) -> Predictor:
    import numpy  # type: ignore[import-not-found, import-untyped, unused-ignore]
    import onnxruntime  # type: ignore[import-not-found, import-untyped, unused-ignore]

    session = onnxruntime.InferenceSession(path, providers=onnxruntime.get_available_providers())
    wanted = session.get_inputs()
    types = {
        "tensor(float)": "float32",
        "tensor(double)": "float64",
        "tensor(float16)": "float16",
        "tensor(string)": "object",
    }

    def run(inputs: Any) -> list[Any]:
        given = inputs if isinstance(inputs, dict) else {wanted[0].name: inputs}
        if hasattr(inputs, "columns") and len(wanted) > 1:
            # Pass each column as a separate input of shape (n, 1).
            given = {item.name: inputs[[item.name]] for item in wanted}
        fed = {
            item.name: numpy.asarray(given[item.name], dtype=types.get(item.type, item.type[7:-1])) for item in wanted
        }
        return session.run(None, fed)  # type: ignore[no-any-return]

    def probabilities(inputs: Any) -> Any:
        scores = run(inputs)[1]
        # Models converted from scikit-learn return {class: probability} per row. Keep only the probabilities.
        return [list(row.values()) for row in scores] if isinstance(scores, list) else scores

    outputs = [item.name for item in session.get_outputs()]
    is_classifier = len(outputs) == 2 and "label" in outputs[0] and "prob" in outputs[1]
    # A classifier's first output is the class, its second the scores.
    return Predictor(
        lambda inputs: run(inputs)[0],
        session,
        is_batch_invariant=None,
        probabilities=probabilities if is_classifier else None,
    )


LOADERS: dict[str, Callable[[dict[str, Any], str], Predictor]] = {
    "skops": _skops,
    "joblib": _joblib,
    "pickle": _pickle,
    "cloudpickle": _pickle,
    "ubj": _xgboost,
    "json": _xgboost,
    "text": _lightgbm,
    "safetensors": _torch,
    "state_dict": _torch,
    "torchscript": _torch,
    "pt2": _torch,
    "keras": _keras,
    "saved_model": _saved_model,
    "save_pretrained": _transformers,
    "onnx": _onnx,
    "mlflow": _mlflow,
}
