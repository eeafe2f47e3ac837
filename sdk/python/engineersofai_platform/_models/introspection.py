"""Infers the input signature of a model that is registered without an example.

Most frameworks record the names, number or types of their training features, and encoders record their categories.
These give candidate signatures, each with a synthetic row. Callers try the candidates in order until the model accepts
one.
"""

from __future__ import annotations

import itertools
import re

from .._errors import notify
from .signatures import MAX_CATEGORIES, describe, objects, to_jsonable

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from typing import Any, Optional

    # An input signature (None accepts anything), and rows that match it.
    InputCandidate = tuple[Optional[dict[str, Any]], list[Any]]

TEXTS: InputCandidate = ({"kind": "list", "items": {"kind": "scalar", "dtype": "str"}, "alike": True}, ["a good day"])
# Numeric features also accept booleans, because models do not record which features were boolean.
NUMBER = {"dtype": "float64", "booleans": True}
# Typical input image sizes, most common first.
IMAGE_SIZES = (224, 32, 28, 64, 96, 128, 256, 299, 384, 512)
# With up to this many columns of unknown type, every combination of types is tried.
MAX_GUESSED_COLUMNS = 3
# If at most this many column types were guessed, each column is tested separately to see if it accepts any type.
MAX_PROBED_COLUMNS = 20
# Number of leading layers that are inspected to infer a network's input shape.
MAX_INSPECTED_LAYERS = 3
# Frameworks whose `predict` is fast and has no side effects.
_SAFE_TO_PROBE = {"sklearn", "imblearn", "xgboost", "lightgbm", "catboost"}


def _modules(model: Any) -> set[str]:
    return {(getattr(kind, "__module__", "") or "").partition(".")[0] for kind in type(model).__mro__}


def is_safe_to_probe(model: Any) -> bool:
    """Whether `predict` can be called during registration, on any machine and without side effects."""
    return callable(getattr(model, "predict", None)) and bool(_modules(model) & _SAFE_TO_PROBE)


def signature_of(model: Any, name: str, is_quiet: bool = False) -> tuple[Optional[dict[str, Any]], Optional[list[Any]]]:
    """Infers a signature, and returns it with a row that the model accepted.

    Returns (None, None) if only the server can probe the model, or if no candidate works. The latter prints a warning.
    """
    from ..server.schema.inputs import Inputs

    if not is_safe_to_probe(model):
        return None, None
    predict = model.predict
    failure = ""

    def call_model(described: Any, rows: list[Any]) -> Any:
        schema = Inputs(described)
        return predict(schema.build([schema.read(rows)]))

    for described, rows in candidates(model):
        try:
            outputs = describe(call_model(described, rows))
            return {"inputs": resolve_guesses(described, rows, call_model), "outputs": outputs}, rows
        except Exception as error:  # a model may raise anything on unexpected input
            failure = failure or f" ({type(error).__name__}: {error})".partition("\n")[0]
    if is_quiet:
        return None, None
    notify(
        f"model {name!r} has no known input signature{failure}: it cannot be validated before it is served; register "
        "it with example=, a few rows of its input"
    )
    return None, None


def resolve_guesses(described: Any, rows: list[Any], call_model: Callable[[Any, list[Any]], Any]) -> Any:
    """Finalizes the guessed column types. A column that accepts both numbers and text becomes untyped."""
    columns = (described or {}).get("columns", [])
    guessed = [index for index, column in enumerate(columns) if column.get("is_guessed")]
    if not guessed:
        return described
    resolved = [{name: value for name, value in column.items() if name != "is_guessed"} for column in columns]

    def takes_anything(indices: list[int]) -> bool:
        other = [
            {**item, "dtype": "object", "holds": "anything"} if at in indices else item
            for at, item in enumerate(resolved)
        ]
        row = [("a" if value != "a" else 1.0) if at in indices else value for at, value in enumerate(rows[0])]
        try:
            call_model({"kind": "table", "columns": other}, [row])
        except Exception:  # a model may raise anything on unexpected input
            return False
        return True

    loose = guessed if takes_anything(guessed) else []
    if not loose and 1 < len(guessed) <= MAX_PROBED_COLUMNS:
        loose = [index for index in guessed if takes_anything([index])]
    for index in loose:
        resolved[index] = {"name": resolved[index]["name"], "dtype": "object", "holds": "anything"}
    return {"kind": "table", "columns": resolved}


def candidates(model: Any) -> Iterator[InputCandidate]:
    """Yields candidate inputs for the model, most likely first."""
    for names, propose in _KNOWN:
        if _modules(model) & names:
            yield from _safely(propose, model)
            return
    if hasattr(model, "n_features_in_"):
        # Try scikit-learn's attributes, such as `n_features_in_`, because many other libraries set them too.
        yield from _safely(_sklearn, model)
    # Also inspect the model's attributes, because a custom class often wraps a model of a known framework.
    for inner in list(getattr(model, "__dict__", {}).values())[:20]:
        for names, propose in _KNOWN:
            if _modules(inner) & names:
                yield from _safely(propose, inner)
    yield None, [[1.0]]
    yield None, ["a good day"]


def _safely(propose: Callable[[Any], Iterator[InputCandidate]], model: Any) -> Iterator[InputCandidate]:
    try:
        yield from propose(model)
    except Exception:  # other versions and unfitted models lack some attributes
        return


class _Column:
    """The inferred type and a sample value of one column. Both are None until a pipeline step reveals them."""

    def __init__(self) -> None:
        self.described: Optional[dict[str, Any]] = None
        self.value: Any = None

    def set_once(self, described: dict[str, Any], value: Any) -> None:
        """Sets the type unless an earlier pipeline step has set it."""
        if self.described is None:
            self.described, self.value = described, to_jsonable(value)


def _sklearn(model: Any) -> Iterator[InputCandidate]:
    first = _first_step(model)
    if hasattr(first, "build_analyzer"):
        words = list(getattr(first, "vocabulary_", None) or ["a"])
        yield TEXTS[0], [str(words[0])]
        return
    if type(first).__name__ in ("DictVectorizer", "FeatureHasher"):
        yield {"kind": "list", "items": None, "alike": False}, [{str(getattr(first, "feature_names_", ["a"])[0]): 1}]
        return
    names = getattr(model, "feature_names_in_", None)
    # Assume one feature for an unfitted model, which has no count. The trial prediction reports the error later.
    count = len(names) if names is not None else int(getattr(model, "n_features_in_", 1))
    columns = [_Column() for _ in range(count)]
    _inspect(model, columns)
    if names is None:
        known = {column.described["dtype"] for column in columns if column.described is not None}
        if known - {"float64", "int64"}:
            # An array of strings or of mixed types.
            described = {"kind": "tensor", "dtype": "object", "shape": [-1, count], "holds": "anything"}
            yield described, [[1.0 if column.described is None else column.value for column in columns]]
        yield (
            {"kind": "tensor", **NUMBER, "shape": [-1, count]},
            [[1.0 if column.value is None else column.value for column in columns]],
        )
        return
    # Columns of unknown type are usually numeric, so that guess comes first.
    unknown = sum(column.described is None for column in columns)
    guesses: Any = (
        itertools.product(_GUESSES, repeat=unknown) if unknown <= MAX_GUESSED_COLUMNS else zip(*[_GUESSES] * unknown)
    )
    for guessed in guesses:
        left = iter(guessed)
        table, row = [], []
        for name, column in zip(names, columns):
            described, value = (column.described, column.value) if column.described is not None else next(left)
            guess = {"is_guessed": True} if column.described is None else {}
            table.append({"name": str(name), **described, **guess})
            row.append(value)
        yield {"kind": "table", "columns": table}, [row]


_GUESSES: tuple[tuple[dict[str, Any], Any], ...] = (
    (NUMBER, 1.0),
    ({"dtype": "object", "holds": "text"}, "a"),
    ({"dtype": "datetime64[ns]"}, "2020-02-03"),
)


def _first_step(model: Any) -> Any:
    for _ in range(8):
        inner = getattr(model, "best_estimator_", None)
        if inner is None:
            steps = getattr(model, "steps", None)
            inner = next((step for _, step in steps if step not in (None, "passthrough")), None) if steps else None
        if inner is None:
            return model
        model = inner
    return model


def _inspect(step: Any, columns: list[_Column]) -> None:
    """Infers column types from a fitted step and its nested steps."""
    if getattr(step, "best_estimator_", None) is not None:
        _inspect(step.best_estimator_, columns)
    elif hasattr(step, "steps"):
        for _, inner in step.steps:
            if inner is None or inner == "passthrough":
                continue
            _inspect(inner, columns)
            # Stop at a transformer that does not map columns one-to-one, because their positions may change.
            if not any(kind.__name__ == "OneToOneFeatureMixin" for kind in type(inner).__mro__):
                return
    elif hasattr(step, "transformer_list"):
        for _, inner in step.transformer_list:
            _inspect(inner, columns)
    elif hasattr(step, "transformers_"):
        _inspect_column_transformer(step, columns)
    elif hasattr(step, "build_analyzer"):
        for column in columns:
            column.set_once({"dtype": "object", "holds": "text"}, next(iter(getattr(step, "vocabulary_", None) or "a")))
    else:
        for index, column in enumerate(columns):
            _inspect_step(step, index, column)


def _inspect_column_transformer(step: Any, columns: list[_Column]) -> None:
    """Inspects each step of a ColumnTransformer with the columns that it selects."""
    used = set()
    dropped = set()
    for name, inner, _ in step.transformers_:
        indices = step._transformer_to_input_indices.get(name, [])
        if isinstance(inner, str) and inner == "drop":
            dropped.update(indices)
            continue
        used.update(indices)
        if not isinstance(inner, str):
            _inspect(inner, [columns[index] for index in indices])
    for index in dropped - used:
        # Make the column optional and accept any value: it was in the training data, but the model drops it.
        columns[index].set_once({"dtype": "object", "holds": "anything", "optional": True}, None)


def _inspect_step(step: Any, index: int, column: _Column) -> None:
    categories = getattr(step, "categories_", None)
    if categories is not None and index < len(categories):
        known = categories[index]
        present = [item for item in known if item is not None and item == item]
        if not present:
            return
        if known.dtype.kind in "iuf":
            column.set_once(NUMBER, present[0])
        elif known.dtype.kind == "b":
            column.set_once({"dtype": "bool"}, present[0])
        elif known.dtype.kind in "OUT":
            column.set_once({"dtype": "object", **objects(known)}, present[0])
        return
    statistics = getattr(step, "statistics_", None)
    if statistics is not None and index < len(statistics):
        value = statistics[index]
        if isinstance(value, str):
            column.set_once({"dtype": "object", "holds": "text"}, value)
        elif value == value:
            column.set_once(NUMBER, float(value))
        return
    for name in ("mean_", "center_", "data_min_"):
        values = getattr(step, name, None)
        if values is not None and index < len(values):
            column.set_once(NUMBER, float(values[index]))
            return


def _xgboost(model: Any) -> Iterator[InputCandidate]:
    booster = model.get_booster() if hasattr(model, "get_booster") else model
    names, types = booster.feature_names, booster.feature_types or []
    count = int(booster.num_features())
    categories = {}
    if "c" in types and hasattr(booster, "get_categories"):
        retained = booster.get_categories(export_to_arrow=True).to_arrow()
        categories = {name: [item for item in values.to_pylist()] for name, values in retained if values is not None}
    if names is None:
        yield {"kind": "tensor", **NUMBER, "shape": [-1, count]}, [[1.0] * count]
        return
    columns: list[dict[str, Any]] = []
    row: list[Any] = []
    for index, name in enumerate(names):
        kind = types[index] if index < len(types) else "float"
        if kind == "c":
            if not categories.get(name):
                # Propose no signature: the model stores only category codes, not the values that they stand for.
                return
            columns.append({"name": name, "dtype": "category", "categories": to_jsonable(categories[name])})
            row.append(to_jsonable(categories[name][0]))
            continue
        columns.append({"name": name, **{"int": {"dtype": "int64"}, "i": {"dtype": "bool"}}.get(kind, NUMBER)})
        row.append(True if kind == "i" else 1)
    yield {"kind": "table", "columns": columns}, [row]


def _lightgbm(model: Any) -> Iterator[InputCandidate]:
    booster = getattr(model, "booster_", model)
    names = booster.feature_name()
    text = booster.model_to_string(num_iteration=1)
    ranges = re.search(r"^feature_infos=(.*)$", text, re.MULTILINE)
    infos = ranges[1].split(" ") if ranges else []
    if all(name == f"Column_{index}" for index, name in enumerate(names)):
        yield {"kind": "tensor", **NUMBER, "shape": [-1, len(names)]}, [[1.0] * len(names)]
        return
    # `pandas_categorical` lists the categories in the order of the `categorical_feature` parameter.
    known = booster.pandas_categorical or []
    output = re.search(r"^\[categorical_feature: ([\d,]*)\]$", text, re.MULTILINE)
    indices = [int(index) for index in output[1].split(",") if index] if output else []
    if known and len(indices) != len(known):
        # Propose no signature: LightGBM treats ordered categoricals as numbers, so their columns cannot be found.
        return
    categories = dict(zip(indices, known))
    columns: list[dict[str, Any]] = []
    row = []
    for index, name in enumerate(names):
        spaces = {"may_have_spaces": True} if "_" in name else {}
        info = infos[index] if index < len(infos) else ""
        retained = categories.get(index)
        if retained is not None and len(retained) <= MAX_CATEGORIES:
            columns.append({"name": name, "dtype": "category", "categories": to_jsonable(retained), **spaces})
            row.append(to_jsonable(retained[0]))
        else:
            columns.append({"name": name, **NUMBER, **spaces})
            row.append(float(info[1:].partition(":")[0]) if info.startswith("[") else 1.0)
    yield {"kind": "table", "columns": columns}, [row]


def _catboost(model: Any) -> Iterator[InputCandidate]:
    names = [str(name) for name in model.feature_names_]
    # Categorical and text features. CatBoost does not record whether their values were numbers.
    named = {*model.get_cat_feature_indices(), *model.get_text_feature_indices()}
    if names == [str(index) for index in range(len(names))] and not named:
        yield {"kind": "tensor", **NUMBER, "shape": [-1, len(names)]}, [[1.0] * len(names)]
        return
    anything = {"dtype": "object", "holds": "anything"}
    columns = [{"name": name, **(anything if index in named else NUMBER)} for index, name in enumerate(names)]
    yield {"kind": "table", "columns": columns}, [["a" if index in named else 1.0 for index in range(len(names))]]


def _keras(model: Any) -> Iterator[InputCandidate]:
    def tensor(item: Any) -> tuple[dict[str, Any], Any]:
        dtype = getattr(item.dtype, "name", str(item.dtype))
        shape = [-1 if size is None else int(size) for size in item.shape]
        value: Any = "a" if dtype == "string" else 1 if "int" in dtype else 1.0
        for size in reversed(shape[1:]):
            value = [value] * (32 if size < 0 else size)
        return {"kind": "tensor", "dtype": "object" if dtype == "string" else dtype, "shape": [-1, *shape[1:]]}, value

    described = [(re.sub(r":\d+$", "", item.name), *tensor(item)) for item in model.inputs]
    if len(described) == 1:
        yield described[0][1], [described[0][2]]
        return
    fields = {name: field for name, field, _ in described}
    yield {"kind": "mapping", "fields": fields}, [{name: value for name, _, value in described}]


def _onnx(model: Any) -> Iterator[InputCandidate]:
    """Infers inputs from an InferenceSession, which describes them better than the graph does."""
    types = {"float": "float32", "double": "float64", "string": "object"}
    fields, row = {}, {}
    for item in model.get_inputs():
        named = item.type[7:-1]
        dtype = types.get(named, named)
        # Use -1, meaning any size, for a dimension that has no fixed size.
        shape = [size if isinstance(size, int) and size > 0 else -1 for size in item.shape]
        value: Any = "a" if dtype == "object" else True if dtype == "bool" else 1 if "int" in dtype else 1.0
        for index, size in reversed(list(enumerate(shape[1:], 1))):
            value = [value] * (size if size > 0 else IMAGE_SIZES[0] if len(shape) == 4 and index > 1 else 8)
        holds = {"holds": "text"} if dtype == "object" else {}
        fields[item.name], row[item.name] = (
            {"kind": "tensor", "dtype": dtype, "shape": [-1, *shape[1:]], **holds},
            value,
        )
    if len(fields) == 1:
        yield next(iter(fields.values())), list(row.values())
    elif fields and all(field["shape"] == [-1, 1] for field in fields.values()):
        # The model has one input per table column.
        columns = [{"name": name, "dtype": field["dtype"]} for name, field in fields.items()]
        yield {"kind": "table", "columns": columns}, [[value[0] for value in row.values()]]
    else:
        yield {"kind": "mapping", "fields": fields}, [row]


def _torch(model: Any) -> Iterator[InputCandidate]:
    """Infers inputs from the first layers, because a PyTorch module declares no signature."""
    parts = [part for part in itertools.islice(model.modules(), 1000) if next(part.children(), None) is None]
    inspected = 0
    for part in parts:
        name = getattr(part, "original_name", type(part).__name__)
        weight = getattr(part, "weight", getattr(part, "weight_ih_l0", None))
        if weight is None or getattr(weight, "ndim", 0) < 2:
            continue
        inspected += 1
        if inspected > MAX_INSPECTED_LAYERS:
            return
        width = int(weight.shape[1])
        dtype = "float64" if str(weight.dtype) == "torch.float64" else "float32"
        if name.startswith("Embedding"):
            yield {"kind": "tensor", "dtype": "int64", "shape": [-1, -1]}, [[1] * 8]
            yield {"kind": "tensor", "dtype": "int64", "shape": [-1]}, [1]
        elif name.startswith("Conv2d"):
            width *= int(getattr(part, "groups", 1))
            for side in IMAGE_SIZES:
                described = {"kind": "tensor", "dtype": dtype, "shape": [-1, width, side, side]}
                yield described, [[[[0.5] * side] * side] * width]
        elif name.startswith("Conv1d"):
            yield {"kind": "tensor", "dtype": dtype, "shape": [-1, width, -1]}, [[[0.5] * 64] * width]
        elif name in ("LSTM", "GRU", "RNN"):
            yield {"kind": "tensor", "dtype": dtype, "shape": [-1, -1, width]}, [[[0.5] * width] * 8]
        elif name.startswith(("Linear", "Bilinear", "LazyLinear")):
            yield {"kind": "tensor", "dtype": dtype, "shape": [-1, width]}, [[0.5] * width]
            yield {"kind": "tensor", "dtype": dtype, "shape": [-1, -1, width]}, [[[0.5] * width] * 8]


def _transformers(model: Any) -> Iterator[InputCandidate]:
    """Yields the loader's candidate inputs. A Transformers model's inputs depend on its saved preprocessor."""
    propose = getattr(model, "platform_proposals", None)
    if propose is not None:
        yield from propose


_KNOWN: list[tuple[set[str], Callable[[Any], Iterator[InputCandidate]]]] = [
    ({"transformers", "sentence_transformers", "peft", "diffusers"}, _transformers),
    ({"keras", "tensorflow", "tf_keras"}, _keras),
    ({"lightgbm"}, _lightgbm),
    ({"xgboost"}, _xgboost),
    ({"catboost"}, _catboost),
    ({"sklearn", "imblearn"}, _sklearn),
    ({"onnxruntime"}, _onnx),
    ({"torch", "lightning", "pytorch_lightning"}, _torch),
]


def rows_for(described: dict[str, Any]) -> Iterator[list[Any]]:
    """Yields synthetic rows for a model that has a signature but no example."""
    kind = described.get("kind")
    if kind == "table":
        yield [[_value_for(column) for column in described["columns"]]]
    elif kind == "mapping":
        yield [{name: next(rows_for(field), [None])[0] for name, field in described["fields"].items() if field}]
    elif kind == "tensor":
        for length in (8, IMAGE_SIZES[0]):
            value = _value_for(described)
            for size in reversed(described["shape"][1:]):
                value = [value] * (length if size < 0 else size)
            yield [value]
            if all(size >= 0 for size in described["shape"][1:]):
                return
    elif kind == "list":
        yield [_item_for(described["items"])]
    elif kind == "scalar":
        yield [_item_for(described)]


def _item_for(described: Optional[dict[str, Any]]) -> Any:
    """Returns a synthetic value for a list item."""
    kind = (described or {}).get("kind")
    if described is None or kind == "list":
        return [_item_for((described or {}).get("items"))] if described else None
    if kind == "mapping":
        return {name: _item_for(field) for name, field in described["fields"].items()}
    return {"str": "a good day", "int": 1, "float": 1.0, "bool": True}.get(str(described.get("dtype")))


def _value_for(column: dict[str, Any]) -> Any:
    """Returns a synthetic value of the column's type."""
    if column.get("categories"):
        return column["categories"][0]
    dtype = column["dtype"].lower()
    if dtype.startswith(("datetime", "timestamp")):
        return "2020-02-03"
    if dtype.startswith(("int", "uint", "float", "bfloat", "double")):
        return 1
    if dtype.startswith("bool") or column.get("holds") == "booleans":
        return True
    return 1 if column.get("holds") == "numbers" else "a"
