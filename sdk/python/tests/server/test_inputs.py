"""Request values are either converted correctly or rejected, and never misinterpreted."""

from __future__ import annotations

import datetime
import json
from decimal import Decimal

import lightgbm
import numpy
import pandas
import pytest

from engineersofai_platform._models import introspection, signatures
from engineersofai_platform.server.schema import dates, inputs


def read(example, *values):
    """Converts values for a model whose only column has this example."""
    described = signatures.describe(pandas.DataFrame({"value": example}))
    return inputs.arrange([{"value": value} for value in values], described)["value"]


MAY = pandas.Timestamp("2009-05-01")


@pytest.mark.parametrize(
    "written",
    [
        "2009-05-01",
        "2009-05-01T00:00:00.000Z",
        "2009-05-01 00:00",
        "2009/5/1",
        "2009-05-01T00:00:00+00:00",
        1241136000000,
    ],
)
def test_supported_date_formats_are_parsed(written):
    column = read(pandas.to_datetime(["2001-02-03"]), written, None)
    assert list(column) == [MAY, pandas.NaT] and column.dtype.kind == "M"


@pytest.mark.parametrize(
    "written",
    ["01/02/2009", "13/02/2009", "01.02.2009", "May 1", "", "2009-13-01", "2009-02-30", "2009-05-01T00:00:00+02:00"]
    + [1241136000, 1241136000000000, 20090501, 0, True, ["2009-05-01"]],
)
def test_ambiguous_or_invalid_dates_are_rejected(written):
    with pytest.raises(inputs.InvalidRequest, match="row 1: value is .*; it must be a date such as 2009-05-01"):
        read(pandas.to_datetime(["2001-02-03"]), written)


def test_timestamps_are_converted_to_the_column_time_zone():
    berlin = pandas.to_datetime(["2001-02-03"]).tz_localize("Europe/Berlin")
    noon = pandas.Timestamp("2009-05-01 12:00", tz="Europe/Berlin")
    column = read(berlin, "2009-05-01T12:00:00", "2009-05-01T10:00:00Z", "2009-05-01 12:00:00+02:00", 1241172000000)
    assert list(column) == [noon] * 4 and column.dtype == berlin.dtype


def test_model_that_takes_floats_accepts_fractions_in_integer_columns():
    described = signatures.describe(pandas.DataFrame({"age": [25], "rooms": [3]}))
    input_schema = inputs.Inputs(described, accepts_floats=True)
    table = input_schema.build(
        [input_schema.read([{"age": 25.5, "rooms": 3}]), input_schema.read([{"age": None, "rooms": 4.0}])]
    )
    assert table["age"].isna().tolist() == [False, True] and table["age"][0] == 25.5
    assert table["rooms"].tolist() == [3, 4] and table["rooms"].dtype == "int64"
    for given, message in [(25.5, "25.5; it must be an integer"), (None, "null; it must be a number")]:
        with pytest.raises(inputs.InvalidRequest, match=message):
            inputs.Inputs(described).read([{"age": given, "rooms": 3}])


@pytest.mark.parametrize("written", ["1 days 02:30:00", "P1DT2H30M0S", "P1DT2H30M", "P-1DT2H30M0S", "PT90M"])
def test_a_duration_is_read_as_pandas_reads_it(written):
    column = read(pandas.to_timedelta(["1 days"]), written)
    assert list(column) == [pandas.Timedelta(written)] and column.dtype.kind == "m"


@pytest.mark.parametrize("written", ["P", "PT", "P1M", "P1Y", "P1DT", "1 month", "", 5])
def test_ambiguous_durations_are_rejected(written):
    with pytest.raises(
        inputs.InvalidRequest, match="row 1: value is .*; it must be a duration such as 1 days 02:30:00"
    ):
        read(pandas.to_timedelta(["1 days"]), written)


def test_table_written_as_json_by_pandas_is_read_back_unchanged():
    table = pandas.DataFrame(
        {
            "when": pandas.to_datetime(["2009-05-01 10:11:12.345", None]),
            "born": pandas.to_datetime(["1950-01-02", "2001-02-03"]),
            "took": pandas.to_timedelta(["1 days 02:03:04", "0 days"]),
            "month": pandas.PeriodIndex(["2020-01", "2021-02"], freq="M"),
        }
    )
    described = signatures.describe(table)
    rows = inputs.rows_of(inputs.example_body(json.loads(json.dumps(signatures.sample(table)))))
    pandas.testing.assert_frame_equal(inputs.arrange(rows, described), table)
    given = json.loads(table[["when", "born"]].to_json(orient="records"))
    back = inputs.arrange(given, signatures.describe(table[["when", "born"]]))
    assert list(back["when"])[0] == table["when"][0] and list(back["born"]) == list(table["born"])


@pytest.mark.parametrize("dtype", ["object", "string", "category"])
def test_nan_means_missing_in_text_columns(dtype):
    described = signatures.describe(pandas.DataFrame({"city": pandas.Series(["ulm"], dtype=dtype)}))
    assert inputs.arrange([{"city": float("nan")}], described)["city"].isna().all()


@pytest.mark.parametrize("value", [7, 7.5, True, ["a"], {"a": 1}])
def test_text_columns_reject_other_types(value):
    for example in (["ulm", None], pandas.array(["ulm"], dtype="string")):
        with pytest.raises(inputs.InvalidRequest, match="it must be text"):
            read(example, value)
    for example in (numpy.array(["ulm"]), numpy.array(["ulm"], dtype=object), ["ulm"], [["ulm"]]):
        rows = [[value]] if example == [["ulm"]] else [value]
        with pytest.raises(inputs.InvalidRequest):
            inputs.arrange(rows, signatures.describe(example))


def test_object_columns_are_converted_to_the_example_types():
    assert list(read([Decimal("1.5")], 2, "2.25")) == [Decimal("2"), Decimal("2.25")]
    assert list(read([datetime.date(2001, 2, 3)], "2009-05-01")) == [datetime.date(2009, 5, 1)]
    assert list(read([True, None], False, None)) == [False, None]
    # A null is converted to the example's missing value. Here that is NaN, which pandas uses when it reads files.
    assert read(numpy.array(["ulm", numpy.nan], dtype=object), "ulm", None)[1] is not None
    assert list(read([[1], "mixed"], [1, 2], "text", {"a": 1})) == [[1, 2], "text", {"a": 1}]


def test_null_becomes_nan_only_in_float_arrays():
    floats = {"kind": "tensor", "dtype": "float32", "shape": [-1, 2]}
    array = inputs.arrange([[1, None], [2.5, 3]], floats)
    assert array.dtype == "float32" and numpy.isnan(array[0, 1]) and array[1].tolist() == [2.5, 3.0]
    listed = inputs.arrange([[1, None]], signatures.describe([[1.0, 2.0]]))
    assert listed[0][0] == 1.0 and listed[0][1] != listed[0][1]
    for rows in ([[1, None]], [[1, "2"]], [[]], [[1], [1, 2]]):
        with pytest.raises(inputs.InvalidRequest):
            inputs.arrange(rows, {"kind": "tensor", "dtype": "int64", "shape": [-1, 2]})


def test_array_of_text_and_numbers_keeps_the_type_of_each_value():
    described = signatures.describe(numpy.array([["red", 3.5]], dtype=object))
    assert inputs.arrange([["blue", 4.5]], described).tolist() == [["blue", 4.5]]


def test_integer_column_labels_are_preserved():
    table = pandas.DataFrame(numpy.ones((2, 2)))
    assert list(inputs.arrange([[1, 2]], signatures.describe(table)).columns) == [0, 1]


def test_all_request_formats_give_the_same_rows():
    table, rows = pandas.DataFrame({"age": [25, 70], "town": ["ulm", "bern"]}), [[25, "ulm"], [70, "bern"]]
    split, records = (json.loads(table.to_json(orient=form)) for form in ("split", "records"))
    for body in (
        *(records, {"rows": records}, {"instances": records}, {"dataframe_records": records}),
        *(split, {"dataframe_split": split}, {"columns": {"age": [25, 70], "town": ["ulm", "bern"]}}),
    ):
        assert [list(row.values()) for row in inputs.rows_of(body)] == rows
    with pytest.raises(inputs.InvalidRequest, match="one value per column"):
        inputs.rows_of({"columns": ["age", "town"], "data": [[25]]})


def test_mixed_list_is_described_by_its_common_type():
    assert signatures.describe([[1, 2.5], [3, 4]])["items"]["items"] == {"kind": "scalar", "dtype": "float"}
    assert signatures.describe([[25, "ulm"]])["items"] == {"kind": "list", "items": None, "alike": False}
    assert inputs.arrange([[25, "bern"]], signatures.describe([[25, "ulm"]])) == [[25, "bern"]]
    # Signatures from older SDK versions describe only a list's first item, so they are not enforced.
    old = {"kind": "list", "items": {"kind": "list", "items": {"kind": "scalar", "dtype": "int"}}}
    assert inputs.arrange([[25, "bern"]], old) == [[25, "bern"]]


class Fitted:
    """Records its column names but not their types, like many preprocessors."""

    feature_names_in_ = numpy.array(["age", "town", "when"])

    def predict(self, table):
        return [len(str(town)) for town in table["town"]] + 0 * (table["when"].dt.year + table["age"])


def test_unknown_column_types_are_inferred_by_trying_inputs_on_the_model(capsys):
    Fitted.__module__ = "sklearn.fitted"
    signature, rows = introspection.signature_of(Fitted(), "churn")
    assert [(item["name"], item["dtype"]) for item in signature["inputs"]["columns"]] == [
        ("age", "float64"),
        # The model accepts any type in this column.
        ("town", "object"),
        ("when", "datetime64[ns]"),
    ]
    input_schema = inputs.arrange([[25, "ulm", "2009-05-01"], [25, 7, "2009-05-01"]], signature["inputs"])
    assert list(Fitted().predict(input_schema)) == [3, 1]
    Fitted.predict = lambda self, table: 1 / 0
    assert introspection.signature_of(Fitted(), "churn") == (None, None)
    assert "has no known input signature (ZeroDivisionError: " in capsys.readouterr().err


def test_lightgbm_ordered_categories_are_not_guessed():
    size = pandas.Categorical([1, 2, 3] * 20, ordered=True)
    table = pandas.DataFrame({"size": size, "town": pandas.Categorical(["ulm", "bern"] * 30)})
    model = lightgbm.LGBMRegressor(n_estimators=2, min_child_samples=2, verbose=-1).fit(table, list(range(60)))
    assert list(introspection.candidates(model)) == []


def test_nan_is_encoded_as_null_and_infinity_as_text():
    for given, wanted in [
        (numpy.array([[1.5, numpy.nan], [numpy.inf, 2]], dtype="float32"), [[1.5, None], ["inf", 2.0]]),
        (pandas.array([1, None], dtype="Int64"), [1, None]),
        (numpy.array([1.5, 2.0]), [1.5, 2.0]),
        (numpy.float32(1.5), 1.5),
    ]:
        assert signatures.to_jsonable(given) == wanted


def test_iterators_are_encoded_as_lists():
    assert signatures.to_jsonable(2 * n for n in (1, 2)) == [2, 4] and signatures.to_jsonable(range(2)) == [0, 1]
    assert signatures.describe(n for n in (1, 2)) == signatures.describe([1, 2])


def test_dates_are_encoded_as_text():
    days = numpy.array(["2009-05-01", "NaT"], dtype="datetime64[ns]")
    assert signatures.to_jsonable(days) == ["2009-05-01T00:00:00.000000000", None]
    assert signatures.to_jsonable(pandas.Series(days)) == ["2009-05-01 00:00:00", None]
    assert dates.iso(signatures.to_jsonable(days)[0], False).startswith("2009-05-01T00:00:00")
