"""Serializes step values to files, preserving their types.

Imports only modules that the value's own library has loaded, and the Parquet writer.
"""

from __future__ import annotations

import importlib
import json
import os
import sys

from .._errors import PlatformError, notify

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any, NamedTuple

    class Format(NamedTuple):
        """A serialization format. `fits` tests whether it supports a value; `runs_code` marks unsafe reading."""

        extension: str
        fits: Callable[[Any], bool]
        write: Callable[[Any, str], object]
        read: Callable[[str, Any], Any]
        runs_code: bool
else:
    from collections import namedtuple

    Format = namedtuple("Format", "extension fits write read runs_code")

# File for the state that `save_pretrained` does not save.
_STATE = "platform_state.json"


def _is(module: str, *names: str) -> Callable[[Any], bool]:
    """Returns an `isinstance` predicate that does not import the module."""

    def fits(value: Any) -> bool:
        return any(isinstance(value, getattr(sys.modules.get(module), name, ())) for name in names)

    return fits


def _is_exactly(module: str, *names: str) -> Callable[[Any], bool]:
    return lambda value: any(type(value) is getattr(sys.modules.get(module), name, None) for name in names)


def _is_plain_table(value: Any) -> bool:
    """Whether the DataFrame survives a Parquet round trip. List columns, for example, come back as arrays."""
    if not _is_exactly("pandas", "DataFrame")(value) or value.attrs or getattr(value.index, "freq", None) is not None:
        return False
    import importlib.util

    infer = sys.modules["pandas"].api.types.infer_dtype
    names = list(value.columns)
    if not names or not all(type(name) is str for name in names) or len(set(names)) < len(names):
        return False
    objects = (value[name] for name in names if value[name].dtype == object)
    is_plain = all(infer(column) in ("string", "bytes", "date") for column in objects)
    return is_plain and importlib.util.find_spec("pyarrow") is not None


def _import(module: str) -> Any:
    return importlib.import_module(module)


def _write_pandas(table: Any, path: str) -> None:
    """Writes a DataFrame as Parquet. Raises if it reads back changed, as some dtypes do in some library versions."""
    pandas = _import("pandas")
    table.to_parquet(path, engine="pyarrow")
    back = pandas.read_parquet(path)
    pandas.testing.assert_frame_equal(back, table, check_exact=True, check_index_type=True, check_column_type=True)
    for name in table.columns:
        item, other = table[name], back[name]
        # Compare types too: the check above does not distinguish None from NaN, or time zone classes.
        is_same = type(getattr(item.dtype, "tz", None)) is type(getattr(other.dtype, "tz", None))
        if not is_same or item.dtype == object and any(type(a) is not type(b) for a, b in zip(item, other)):
            raise ValueError(f"saving as Parquet would change the column {name}")


def _write_arrow(table: Any, path: str) -> None:
    _import("pyarrow.parquet").write_table(table, path)
    if not _import("pyarrow.parquet").read_schema(path).equals(table.schema):
        raise ValueError("saving as Parquet would change the schema")


def _write_polars(table: Any, path: str) -> None:
    table.write_parquet(path)
    if _import("polars").read_parquet(path, n_rows=1).schema != table.schema:
        raise ValueError("saving as Parquet would change the schema")


def _write_bytes(value: bytes, path: str) -> None:
    with open(path, "wb") as file:
        file.write(value)


def _read_bytes(path: str, kind: Any) -> bytes:
    with open(path, "rb") as file:
        return file.read()


def _read_xgboost(path: str, kind: Any) -> Any:
    model = kind()
    model.load_model(bytearray(_read_bytes(path, kind)))
    return model


def _read_torch(path: str, kind: Any) -> Any:
    torch = _import("torch")
    return torch.load(path, map_location=None if torch.cuda.is_available() else "cpu", weights_only=False)


def _read_keras(path: str, kind: Any) -> Any:
    return _import("keras").saving.load_model(named(path, "model.keras"))


def _write_pretrained(value: Any, path: str) -> None:
    import tempfile

    with tempfile.TemporaryDirectory(dir=os.path.dirname(path)) as folder:
        value.save_pretrained(folder)
        if _is("torch.nn", "Module")(value):
            state = {
                "training": [name for name, module in value.named_modules() if module.training],
                "frozen": [name for name, weight in value.named_parameters() if not weight.requires_grad],
            }
        else:
            state = {name: getattr(value, name) for name in ("padding_side", "truncation_side") if hasattr(value, name)}
        _write_bytes(json.dumps(state).encode(), os.path.join(folder, _STATE))
        pack(folder, path)


def _read_pretrained(path: str, kind: Any) -> Any:
    folder = unpacked(path, "model")
    file = os.path.join(folder, _STATE)
    state = json.loads(_read_bytes(file, None)) if os.path.exists(file) else {}
    if "frozen" not in state:
        return kind.from_pretrained(folder, **state)
    # Request the saved dtype, because Transformers before version 5 loads weights as float32 by default.
    options = {"torch_dtype": "auto"} if _import("transformers").__version__.startswith("4.") else {}
    model = kind.from_pretrained(folder, **options)
    for name, module in model.named_modules():
        module.training = name in state["training"]
    for name, weight in model.named_parameters():
        weight.requires_grad_(name not in state["frozen"])
    if model.training:
        notify(f"{kind.__name__} was passed in training mode; call eval() before you evaluate it", once="training mode")
    return model


def _write_pickle(value: Any, path: str) -> None:
    import pickle

    with open(path, "wb") as file:
        pickle.dump(value, file, protocol=5)


def _read_pickle(path: str, kind: Any) -> Any:
    import pickle

    with open(path, "rb") as file:
        return pickle.load(file)


# In order of preference. The first format that can write a value is used.
FORMATS = {
    "bytes": Format("bin", lambda value: type(value) is bytes, _write_bytes, _read_bytes, False),
    "pandas": Format(
        "parquet",
        _is_plain_table,
        _write_pandas,
        lambda path, kind: _import("pandas").read_parquet(path),
        False,
    ),
    "polars": Format(
        "parquet",
        _is_exactly("polars", "DataFrame"),
        _write_polars,
        lambda path, kind: _import("polars").read_parquet(path),
        False,
    ),
    "arrow": Format(
        "parquet",
        _is_exactly("pyarrow", "Table"),
        _write_arrow,
        lambda path, kind: _import("pyarrow.parquet").read_table(path),
        False,
    ),
    "numpy": Format(
        "npy",
        _is_exactly("numpy", "ndarray"),
        lambda value, path: _import("numpy").save(path, value, allow_pickle=False),
        lambda path, kind: _import("numpy").load(path),
        False,
    ),
    # Reads results of older SDKs. No longer written, because this format drops parameters such as `missing`.
    "xgboost": Format("ubj", lambda value: False, _write_bytes, _read_xgboost, True),
    "lightgbm": Format(
        "txt",
        # Skip boosters with validation scores or a best iteration: the format drops the scores and later trees.
        lambda value: _is_exactly("lightgbm", "Booster")(value) and value.best_iteration <= 0 and not value.best_score,
        lambda value, path: value.save_model(path),
        lambda path, kind: _import("lightgbm").Booster(model_file=path),
        False,
    ),
    "onnx": Format(
        "onnx",
        _is_exactly("onnx", "ModelProto"),
        lambda value, path: _write_bytes(value.SerializeToString(), path),
        lambda path, kind: _import("onnx").load_from_string(_read_bytes(path, kind)),
        False,
    ),
    "transformers": Format(
        "tar",
        lambda value: type(value).__module__.startswith("transformers.models.") and hasattr(value, "save_pretrained"),
        _write_pretrained,
        _read_pretrained,
        True,
    ),
    "keras": Format("keras", _is("keras", "Model"), lambda value, path: value.save(path), _read_keras, True),
    "torch": Format(
        "pt",
        lambda value: _is("torch.nn", "Module")(value) or _is("torch", "Tensor")(value) or _is_state_dict(value),
        lambda value, path: _import("torch").save(value, path),
        _read_torch,
        True,
    ),
    "joblib": Format(
        "joblib",
        _is("sklearn.base", "BaseEstimator"),
        lambda value, path: _import("joblib").dump(value, path),
        lambda path, kind: _import("joblib").load(path),
        True,
    ),
    "pickle": Format("pkl", lambda value: True, _write_pickle, _read_pickle, True),
}
# Formats that are read by a method of the value's class.
_NEED_CLASS = ("transformers",)


def _is_state_dict(value: Any) -> bool:
    return isinstance(value, dict) and any(map(_is("torch", "Tensor"), value.values()))


def write(value: Any, folder: str) -> tuple[str, dict[str, str]]:
    """Writes a value into an empty folder. Returns the file's path and the metadata for `read`."""
    failure = None
    for name, format in FORMATS.items():
        if format.fits(value):
            path = os.path.join(folder, f"value.{format.extension}")
            try:
                format.write(value, path)
            except (OSError, PlatformError):
                raise
            except Exception as error:  # each library has its own errors for what its format cannot hold
                failure = error
                continue
            kind = type(value)
            by_class = {"class": f"{kind.__module__}:{kind.__qualname__}"} if name in _NEED_CLASS else {}
            return path, {"format": name, **by_class}
    raise PlatformError(
        f"a {type(value).__name__} cannot be passed between steps: {failure}; the value must be picklable"
    )


def read(path: str, metadata: dict[str, Any]) -> Any:
    """Reads a value that `write` stored."""
    module, _, name = metadata.get("class", "").partition(":")
    return FORMATS[metadata["format"]].read(path, getattr(_import(module), name) if module else None)


def pack(folder: str, path: str) -> None:
    """Writes a folder as a reproducible tar file."""
    import tarfile

    def normalize(entry: tarfile.TarInfo) -> tarfile.TarInfo:
        entry.mtime = entry.uid = entry.gid = 0
        entry.uname = entry.gname = ""
        entry.mode = 0o755 if entry.mode & 0o100 else 0o644
        return entry

    with tarfile.open(path, "w", dereference=True) as archive:
        archive.add(folder, ".", filter=normalize)


def _named_path(path: str, name: str) -> str:
    """Returns the path at which a stored file is made available as `name`."""
    os.makedirs(path + ".d", exist_ok=True)
    name = os.path.basename(name)
    return os.path.join(path + ".d", name if name.strip(".") else "value")


def named(path: str, name: str) -> str:
    """Links a stored file under its original name, because programs rely on file extensions."""
    location = _named_path(path, name)
    if not os.path.exists(location):
        os.link(path, location)
    return location


def unpacked(path: str, name: str) -> str:
    """Extracts an archive from `pack`, and returns the folder."""
    import tarfile

    location = _named_path(path, name)
    if not os.path.isdir(location):
        with tarfile.open(path) as archive:
            for entry in archive:
                is_within = not os.path.isabs(entry.name) and ".." not in entry.name.split("/")
                if not is_within or not (entry.isfile() or entry.isdir()):
                    raise PlatformError(f"the stored folder {name!r} has an unsafe entry: {entry.name!r}")
            # Use tarfile's `data` filter if this Python has it. If not, the check above gives the same protection.
            filtered: dict[str, Any] = {"filter": "data"} if hasattr(tarfile, "data_filter") else {}
            archive.extractall(location, **filtered)
    return location
