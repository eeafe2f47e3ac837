"""On random tables of every column type, `load_model` must match the server, and training rows must not drift."""

import datetime
import json
import random
from decimal import Decimal

import numpy
import pandas
import pytest
from prometheus_client import CollectorRegistry
from scipy import sparse
from serving import registered
from sklearn.linear_model import LinearRegression
from test_frameworks import KINDS, serve  # noqa: F401

from engineersofai_platform import model
from engineersofai_platform._models import drift_reference
from engineersofai_platform._models.signatures import to_jsonable
from engineersofai_platform.server import loading
from engineersofai_platform.server.monitoring import drift, drift_monitor
from engineersofai_platform.server.monitoring.drift_columns import MonitoredColumn
from engineersofai_platform.server.schema import inputs

SHOPS = [f"shop {number}" for number in range(200)]


def random_table(seed, rows):
    rng = random.Random(seed)
    few = [round(rng.uniform(-3, 3), 2) for _ in range(rng.randint(1, 6))]
    days = [datetime.date(2025, 1, day) for day in rng.sample(range(1, 29), 3)]
    kinds = {
        "half": (few, "float16"),
        "single": ([*few, None], "float32"),
        "thirds": ([item / 3 for item in few], "float64"),
        "dense": ([48.137 + rng.random() / 1e4 for _ in range(500)], "float64"),
        "code": ([20250101, 20250102, 20250103], "int64"),
        "nullable": ([1, 2, None], "Int64"),
        "flag": ([True, False], "bool"),
        "text": (["a", "None", "1.0", None], "object"),
        "shop": (SHOPS, "object"),
        "size": (["s", "m", "l"], pandas.CategoricalDtype(["s", "m", "l"], ordered=True)),
        "day": (days, "object"),
        "time": ([*days, None], "datetime64[ns]"),
        "zoned": ([f"{day} 12:00" for day in days], "datetime64[ns, Europe/Berlin]"),
        "wait": (["1 days", "90min"], "timedelta64[ns]"),
        "price": ([Decimal("1.50"), Decimal("20.00")], "object"),
    }
    names = rng.sample(list(kinds), len(kinds))
    return pandas.DataFrame(
        {name: pandas.Series(rng.choices(kinds[name][0], k=rows), dtype=kinds[name][1]) for name in names}
    )


@model
class Echo:
    """Returns its input rows and their dtypes."""

    def predict(self, table):
        return [repr((row, list(table.dtypes))) for row in table.itertuples(index=False)]


@pytest.mark.parametrize("seed", range(3))
def test_load_model_and_the_server_give_the_model_the_same_table(serve, seed):  # noqa: F811
    table = random_table(seed, 20)
    url = serve(Echo(), example=table)
    shuffled = table.sample(frac=1, axis=1, random_state=seed).sample(frac=1, random_state=seed)
    rows = to_jsonable(shuffled.to_dict("records"))
    wanted, loaded = url.request(rows)[1]["predictions"], url.loaded()
    recoded = shuffled.assign(size=shuffled["size"].astype(str).astype("category"), target=1)
    for given in (shuffled, recoded, shuffled.astype(object), pandas.DataFrame(rows), shuffled.to_dict("records")):
        assert loaded.predict(given) == wanted
    assert loaded.predict(shuffled[table.columns].to_numpy()) == wanted
    assert loaded.predict(shuffled[:0]) == []
    assert all("size='xl'" in row for row in loaded.predict(shuffled.assign(size="xl")))


def test_load_model_takes_sparse_matrices_and_the_server_rejects_ambiguous_requests(serve):  # noqa: F811
    regressor, rows, wanted = KINDS["sklearn_regressor_of_an_array"][1]()
    url = serve(regressor, example=numpy.array([[1, 2]]))
    for given in (sparse.coo_matrix(rows), pandas.DataFrame(rows), {"inputs": rows}):
        assert url.loaded().predict(given) == pytest.approx(wanted)
    for body, message in [
        ({"inputs": rows, "params": {"threshold": 0.3}}, "params are not supported"),
        ({"dataframe_split": {"columns": ["a", "a"], "data": rows}}, "several columns are named 'a'"),
        ({"inputs": {"b": [1], "a": [2]}}, "without column names"),
    ]:
        status, response = url.request(body)
        assert status == 400 and message in response["error"]


@pytest.mark.parametrize(
    ("name", "row"), [("own_class_of_one_record", {"question": "why"}), ("sklearn_search_of_a_text_pipeline", "bad")]
)
def test_one_row_gets_one_prediction(serve, name, row):  # noqa: F811
    trained, _, _, *options = KINDS[name][1]()
    url = serve(trained, **(options[0] if options else {}))
    assert [url.loaded().predict(row)] == url.request({"inputs": row})[1]["predictions"]


def psi_by_column(served, body):
    registry = CollectorRegistry()
    watcher = drift_monitor.DriftMonitor(
        served.reference, served.input_schema, 60, registry, drift_monitor.ReplicaMetrics()
    )
    watcher.close()
    rows = inputs.rows_of(body, served.input_schema)
    watcher.observe(rows, served.predict_batch([served.input_schema.read(rows)])["predictions"])
    watcher._report(watcher._sample.take())
    return {item.labels["column"]: item.value for metric in registry.collect() for item in metric.samples}


@model
class Doubled:
    """A model whose prediction is a table."""

    def predict(self, table):
        return table[["thirds", "single"]] * 2


@pytest.mark.parametrize("seed", range(5))
def test_training_rows_are_not_reported_as_drift_in_any_request_format(tmp_path, seed):
    table = random_table(seed, 400)
    options = {"example": table, "reference": table.iloc[:, ::-1], "reference_answers": Doubled().predict(table)}
    served = loading.load(str(registered(tmp_path, Doubled(), **options)))
    typed = table.assign(**{name: table[name].astype(float).round(2) for name in ("half", "single", "price", "code")})
    for body in (
        to_jsonable(table.to_dict("records")),
        json.loads(table.to_json(orient="split", date_format="iso")),
        json.loads(typed.to_json(orient="values", date_format="iso")),
    ):
        found = psi_by_column(served, body)
        assert found == pytest.approx(dict.fromkeys([*table, "answer thirds", "answer single"], 0), abs=0.01)
    shifted = table.assign(single=table["single"] + 7, code=table["code"] + 1, shop=SHOPS[seed])
    found = psi_by_column(served, to_jsonable(shifted.to_dict("records")))
    assert {name for name in found if found[name] > drift.PSI_DRIFT} == {"single", "code", "shop", "answer single"}


@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize("form", ["table", "array", "reordered with target"])
def test_drift_reference_is_matched_to_an_inferred_signature(tmp_path, form):
    table = random_table(1, 300)[["half", "flag", "thirds"]].astype({"half": "float32"})
    reference = {"table": table, "array": table.to_numpy("float32")}.get(form, table.assign(y=1).iloc[:, ::-1])
    regressor = LinearRegression().fit(table, table["thirds"] + table["flag"])
    served = loading.load(str(registered(tmp_path, regressor, reference=reference)))
    for body in (table.to_json(orient="records"), table.astype(float).to_json(orient="values")):
        found = psi_by_column(served, json.loads(body))
        assert len(found) >= 3 and max(found.values()) < 0.01, found


@pytest.mark.parametrize("skew", [0, 1])
def test_rare_categories_are_monitored_without_being_stored(skew):
    rng, weights = random.Random(skew), [rank**-skew for rank in range(1, 201)]
    reference = drift_reference.column("shop", rng.choices(SHOPS, weights, k=5000))
    assert "shop 150" not in json.dumps(reference)

    def compare(rows):
        return drift.compare(reference, MonitoredColumn(reference, "shop", 0).values(rows))

    assert max(compare(rng.choices(SHOPS, weights, k=400)).index for _ in range(50)) < drift.PSI_DRIFT
    assert min(compare([shop] * 200).index for shop in SHOPS) > drift.PSI_DRIFT
    assert compare([shop.upper() for shop in SHOPS]).index > drift.PSI_DRIFT


def test_date_columns_are_not_monitored_for_drift():
    days = to_jsonable(pandas.Series(pandas.date_range("2025-01-01", periods=200)))
    assert not drift_reference.is_monitored(drift_reference.column("day", days * 10))
