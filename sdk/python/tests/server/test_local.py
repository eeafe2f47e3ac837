"""A loaded model accepts what the model itself accepts, and survives pickling."""

from __future__ import annotations

import pickle
import shutil
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

import lightgbm
import numpy
import pandas
import pytest
from serving import registered
from sklearn.compose import make_column_transformer
from sklearn.ensemble import RandomForestRegressor
from sklearn.linear_model import LinearRegression
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import OneHotEncoder
from xgboost import XGBRegressor

import engineersofai_platform as platform
from engineersofai_platform import _errors, _loading
from engineersofai_platform.server import loading

Load = Callable[..., platform.LoadedModel]
ROWS = pandas.DataFrame(
    {"city": pandas.Categorical(["Bonn", "Ulm"] * 10), "paid": [True, False] * 10, "age": range(20)}
)
TARGET = ROWS["age"] + 20 * ROWS["paid"]
PRICES = pandas.DataFrame({"price": [100], "tax": [0]})


@pytest.fixture
def load(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Load:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.setattr(_errors, "_reported", set())

    def register_and_load(model: Any, example: Any) -> platform.LoadedModel:
        folder = str(registered(Path(tempfile.mkdtemp(dir=tmp_path)), model, example=example))
        return _loading._load("model", 1, loading.manifest_of(folder), folder)

    return register_and_load


@platform.model
class Custom:
    def __init__(self, function: Callable[[Any], Any]) -> None:
        self.function = function

    def predict(self, rows: Any) -> Any:
        return self.function(rows)


def discounted(rows: Any) -> list[float]:
    return list(rows["price"] * (1 - rows.get("discount", 0)) + rows.get("tax", 0))


def sums(rows: Any) -> list[float]:
    return list(numpy.asarray(rows).sum(axis=1))


def doubled(value: Any) -> Any:
    return value * 2


def trees() -> Any:
    return lightgbm.LGBMRegressor(n_estimators=3, min_child_samples=1, verbose=-1, n_jobs=1)


def encoded(unknown: str = "ignore") -> Any:
    encoder = make_column_transformer((OneHotEncoder(handle_unknown=unknown), ["city"]), remainder="passthrough")
    return make_pipeline(encoder, LinearRegression())


@pytest.mark.parametrize("make", [trees, encoded])
def test_columns_that_do_not_fit_are_still_ordered(load: Load, make: Callable[[], Any]) -> None:
    model = make().fit(ROWS, TARGET)
    loaded = load(model, ROWS[:2])
    for rows in (ROWS.assign(city=pandas.Categorical(["Aalen", "Ulm"] * 10)), ROWS.astype({"paid": int})):
        assert loaded.predict(rows.iloc[::-1, ::-1].assign(id=1)) == pytest.approx(model.predict(rows[::-1]))


def test_input_that_the_model_rejects_or_would_misread_is_an_error(load: Load) -> None:
    with pytest.raises(ValueError, match="row 1: city is 'Kiel'"):
        load(encoded("error").fit(ROWS, TARGET), ROWS).predict(ROWS.assign(city="Kiel"))

    loaded, renamed = load(trees().fit(ROWS, TARGET), ROWS), ROWS.rename(columns={"age": "years"})
    assert loaded.predict(renamed) == pytest.approx(loaded.predict(ROWS))
    with pytest.raises(platform.PlatformError, match="lacks age"):
        loaded.predict(renamed[["city", "years", "paid"]])


@pytest.mark.parametrize(
    ("function", "example", "given", "wanted", "warning"),
    [
        (discounted, PRICES, PRICES.assign(price=9.5), [9.5], "would reject"),
        (discounted, PRICES, PRICES[["price"]], [100], "lacks tax"),
        (discounted, PRICES, PRICES.assign(discount=0.2), [80], "passing columns"),
        (sums, PRICES, PRICES.assign(id=7), [100], "ignoring columns"),
        (sums, numpy.ones((1, 2)), numpy.ones((1, 3)), [3], "shape"),
        (sums, PRICES, PRICES[["tax", "price"]], [100], "matched by name"),
        (sums, [[10]], [[9.5]], [9.5], "would reject"),
        (doubled, 10, 9.5, 19, "would reject"),
        (list, [1], [], [], ""),
        (list, ["a"], "abc", "abc", "pass [text]"),
    ],
)
def test_a_custom_class_decides_what_it_accepts(
    load: Load, capsys: pytest.CaptureFixture[str], function: Any, example: Any, given: Any, wanted: Any, warning: str
) -> None:
    assert load(Custom(function), example).predict(given) == wanted
    assert warning in capsys.readouterr().err


@pytest.mark.parametrize(
    ("model", "package"),
    [(trees(), "lightgbm"), (XGBRegressor(n_estimators=2), "xgboost"), (RandomForestRegressor(2), "scikit-learn")],
)
def test_a_loaded_model_is_pickled_by_its_files(load: Load, model: Any, package: str) -> None:
    rows = ROWS[["age"]]
    inner = load(model.fit(rows, TARGET), rows)
    outer = load(Custom(inner.predict), rows)
    assert package in str(outer._embedded_requirements())
    assert b"engineersofai_platform.server" not in pickle.dumps(inner)

    stored = pickle.dumps(outer)
    for loaded in (inner, outer):
        shutil.rmtree(str(loaded._folder))
    assert pickle.loads(stored).predict(rows) == pytest.approx(model.predict(rows))


def test_a_pickle_keeps_changes_and_loads_without_a_cache(load: Load, tmp_path: Path) -> None:
    (tmp_path / "cache").write_text("not a folder")
    loaded = load(LinearRegression().fit([[0], [1]], [0, 1]), [[0]])
    assert pickle.loads(pickle.dumps(loaded)).predict([[1]]) == pytest.approx([1])

    loaded.model.intercept_ = 5
    assert pickle.loads(pickle.dumps(loaded)).predict([[1]]) == pytest.approx([6])


# Internal names that pickles of released SDKs contain. Never remove one.
PICKLED_NAMES = {
    "_runs": "ModelVersion training_run",
    "pipelines.declaring": "Pipeline Step",
    "server.answering": "Answering Predictor",
    "server.backends.bucketing": "by_length",
    "server.backends.generation": "TextGenerator",
    "server.backends.huggingface": "_batch_size _is_chat classified",
    "server.backends.loaders": "_numbers",
    "server.backends.question_answering": "_character_span",
    "server.backends.truncation": "TokenLimit",
    "server.columns": "Refused kind_of",
    "server.formats": "_numbers",
    "server.huggingface": "_at_once _is_chat classified",
    "server.language": "Language",
    "server.lengths": "by_length",
    "server.local": "LocalModel",
    "server.media": "picture sound written",
    "server.model": "Model",
    "server.questions": "_place_of",
    "server.schema.columns": "InvalidRequest kind_of",
    "server.schema.inputs": "Inputs",
    "server.schema.media": "audio encode_images image",
}


def test_names_in_released_pickles_resolve() -> None:
    for module, names in PICKLED_NAMES.items():
        for name in names.split():
            assert callable(pickle.loads(f"cengineersofai_platform.{module}\n{name}\n.".encode()))


def test_array_of_category_indices_reaches_the_model_unchanged(load):
    rows = pandas.DataFrame({"grade": pandas.Categorical(list("abc") * 50)})
    model = trees().fit(rows, [0, 10, 100] * 50)
    indices = numpy.array([[0.0], [1], [2]])

    assert len(set(model.predict(indices))) == 3
    assert list(load(model, rows[:3]).predict(indices)) == list(model.predict(indices))


def test_warns_when_none_becomes_nan(load, capsys):
    rows = pandas.DataFrame({"city": pandas.Series(["Bonn", "Ulm", None] * 5, dtype=object)})
    loaded = load(encoded().fit(rows, [0, 10, 100] * 5), rows[:3])

    loaded.predict(rows[:2])
    assert "None" not in capsys.readouterr().err
    loaded.predict(rows[:3])
    assert "None became NaN in city" in capsys.readouterr().err
