"""The CSV reader, in training and in requests to a served model."""

import csv
import datetime
import random

import pytest
from serving import Server, registered

from engineersofai_platform._models import drift_reference, signatures
from engineersofai_platform.server.api import csv_rows
from engineersofai_platform.server.monitoring.drift_columns import input_columns
from engineersofai_platform.server.schema import inputs
from engineersofai_platform.server.schema.columns import InvalidRequest
from engineersofai_platform.tables import TableError, read_csv


def write(folder, columns, separator=","):
    with open(folder / "table.csv", "w", newline="", encoding="utf-8") as file:
        csv.writer(file, delimiter=separator).writerows([columns, *zip(*columns.values())])
    return folder / "table.csv"


def read_column(folder, cells, type_name=None, separator=","):
    path = write(folder, {"row": range(len(cells)), "x": cells}, separator)
    return read_csv(path, column_types={"x": type_name} if type_name else {}).columns["x"]


@pytest.mark.parametrize(
    ("cells", "type_name", "values"),
    [
        (["None", "NA", " mild ", ""], None, ["None", "NA", "mild", None]),
        (["None", "1", "2"], "id", ["None", "1", "2"]),
        (["1.0", "2", "NA"], "id", [1, 2, None]),
        (["1.10", "1.1", "1e3"], "id", ["1.10", "1.1", "1e3"]),
        (["007", "7"], None, ["007", "7"]),
        (["9007199254740993", ""], "id", ["9007199254740993", None]),
        (["1,234.50", " ", "#DIV/0!", "1,000"], None, [1234.5, None, None, 1000]),
        (["1.234,50", "1.000", "\u22122"], None, [1234.5, 1000, -2]),
        (["$1,23,456", "($2.50)", "1e-3"], None, [123456, -2.5, 0.001]),
        (["1"] * 30 + ["broken"], None, [1] * 30 + [None]),
        (["1", "2", "3+"], None, ["1", "2", "3+"]),
        (["TRUE", "false", ""], None, [True, False, None]),
        (["20250131", "31.01.2025", "Jan 31, 2025", "31-Jan-25"], None, ["2025-01-31"] * 4),
        (["20250131", "20259999"], None, [20250131, 20259999]),
        (["01/02/2025", "1/13/2025 12:05 AM"], None, ["2025-01-02", "2025-01-13T00:05:00"]),
        (["01/02/2025"], "day-first", ["2025-02-01"]),
        (["2025-01-01T01:00:00+02:00"], None, ["2024-12-31T23:00:00"]),
        (["1735689600", "1735689600000"], "date", ["2025-01-01"] * 2),
        (["202502"], "%Y%m", ["2025-02-01"]),
    ],
)
def test_cells_are_parsed_by_inferred_or_declared_type(tmp_path, cells, type_name, values):
    assert repr(read_column(tmp_path, cells, type_name)) == repr(values)


@pytest.mark.parametrize(
    ("cells", "type_name", "message"),
    [
        (["01/02/2025"], None, "line 2 .* day-first or month-first"),
        (["13/01/2025", "01/13/2025", "01/02/2025"], None, "line 4 .* mixes"),
        (["1.234", "5"], None, "can mean 1.234 or 1234"),
        (["$5", "€5"], None, "line 3 .* without €"),
        (["45658"], "date", "must be a date"),
        (["1.23457E+17"], "id", "rounded id"),
        (["1"], "float", "expected text"),
    ],
)
def test_ambiguous_cells_are_rejected(tmp_path, cells, type_name, message):
    with pytest.raises(TableError, match=message):
        read_column(tmp_path, cells, type_name, ";")


@pytest.mark.parametrize(
    "content",
    [
        b"\xef\xbb\xbfA ; B\r\n1,5;x\r\n;\r\n2;y\r\n",
        b"Export, January\n\na,b\n1.5,x\na,b\n2,y,\n",
        b"sep=|\r|a|b\r0|1.5|x\r1|2|y",
        "a\tb\n1.5\tx\n2\ty\n".encode("utf-16"),
    ],
)
def test_encoding_separator_and_header_are_detected(tmp_path, content):
    (tmp_path / "t").write_bytes(content)
    assert read_csv(tmp_path / "t", required=["a", "b"]).columns == {"a": [1.5, 2], "b": ["x", "y"]}


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (b"a,b\n1,234.5,x\n", "line 2 .* 3 cells"),
        (b"a,b\n1,2\n3", "line 3 .* 1 cells"),
        (b'a,b\n1,"x\n2,y\n', "line 2 .* quote"),
        (b"a,a\n1,2\n", "'a' 2 times"),
        (b"a,b\n1,\xe9\n", "line 2 .* UTF-8"),
    ],
)
def test_damaged_files_are_rejected(tmp_path, content, message):
    (tmp_path / "t").write_bytes(content)
    with pytest.raises(TableError, match=message):
        read_csv(tmp_path / "t")


def test_reader_prints_how_each_column_was_interpreted(tmp_path, capsys):
    read_csv(write(tmp_path, {"n": ["1,234.50", "#DIV/0!"], "y": ["None", ""]}), required=["y"])
    printed = capsys.readouterr().out
    for message in ("'1,234.50' is read as 1234.5", "1 '#DIV/0!'", "kept 'None'", "without y: 1, first in line 3"):
        assert message in printed


def test_served_model_parses_request_values_the_same_way_as_its_training_csv(tmp_path):
    from sklearn.pipeline import make_pipeline
    from sklearn.preprocessing import OrdinalEncoder
    from sklearn.tree import DecisionTreeClassifier

    rng = random.Random(1)
    days = [datetime.date(2025, 1, 2) + datetime.timedelta(at * 5) for at in range(60)]
    cells = {
        "amount": [f"{rng.randrange(1, 9)}.{rng.randrange(1000):03}{rng.choice(['', ',5'])}" for _ in days],
        "day": [f"{day:%m/%d/%Y}" for day in days],
        "zip": [rng.choice(["01067", "1067"]) for _ in days],
    }
    labels = [rng.choice(["None", "NA", "1"]) for _ in days]
    path = write(tmp_path, {"y": labels, **cells}, ";")
    table = read_csv(path, ignored=["y"])
    rows = table.to_pandas()
    # The encoder rejects any value that it has not seen in training.
    model = make_pipeline(OrdinalEncoder(), DecisionTreeClassifier()).fit(rows, labels)
    folder = registered(tmp_path, model, example=table.example(rows.head(3)))
    server, as_csv = Server(folder).wait_until(200), {"content-type": "text/csv"}
    try:
        header, *lines = path.read_bytes().splitlines(keepends=True)
        for at, line in enumerate(lines):
            record = {name: column[at] for name, column in cells.items()}
            response = server.request("/predict", header + line, as_csv)[1]
            assert response["predictions"] == [labels[at]] and "ignored columns: y" in response["notes"]
            spellings = [record["day"], f"{days[at]:%d.%m.%Y}", int(f"{days[at]:%Y%m%d}")]
            response = server.request("/predict", [{**record, "day": day} for day in spellings])[1]
            assert response["predictions"] == [labels[at]] * 3
        assert server.request("/labels", path.read_bytes(), as_csv)[1]["accuracy"] == 1
        assert "must be a date" in server.request("/predict", [{**record, "day": "soon"}])[1]["error"]
        assert "1.234 or 1234" in server.request("/predict", b"amount,day,zip\n1.234,,1067", as_csv)[1]["error"]
    finally:
        server.process.kill()
        server.end()


def test_csv_requests_are_parsed_for_models_without_column_names():
    array = {"kind": "tensor", "dtype": "float64", "shape": [-1, 2]}
    assert csv_rows.read(b"1.5,1.5\n3,4\n", array).rows == [[1.5, 1.5], [3, 4]]
    assert csv_rows.read(b"a,label,b\n1,x,2\n", array, label="")[:2] == ([[1, 2]], ["x"])
    ids = {"kind": "list", "items": {"kind": "scalar", "dtype": "str"}}
    assert csv_rows.read(b"user,item\n007,1\n", ids, ["user"]).rows == ["007"]
    with pytest.raises(InvalidRequest, match="--input-column"):
        csv_rows.read(b"user,item\n007,1\n", ids)


def test_blank_cell_in_a_request_is_parsed_as_in_training():
    import pandas

    trained = pandas.DataFrame({"filled": ["", "EU"] * 50, "gaps": [None, "EU"] * 50, "n": range(100)})
    signature = csv_rows.with_empty_texts(signatures.describe(trained), drift_reference.profile(trained))
    assert csv_rows.read(b"filled,gaps,n\n,,1\n", signature).rows == [{"filled": "", "gaps": None, "n": 1}]


def test_unused_columns_are_optional_and_not_monitored(tmp_path):
    table = read_csv(write(tmp_path, {"age": ["30", "40"] * 60, "deck": ["A", "B"] * 60}, ","))
    rows = table.to_pandas()
    signature = signatures.describe(table.example(rows.head(3), unused=["deck"]))
    assert list(inputs.arrange([{"age": 30}], signature).columns) == ["age", "deck"]
    monitored = input_columns(drift_reference.profile(rows)["inputs"], inputs.Inputs(signature))
    assert [column.title for column in monitored] == ["age"]
