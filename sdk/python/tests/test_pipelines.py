"""Pipelines without a server: in-process execution, value serialization, and detection of code and data changes."""

import collections
import datetime
import functools
import http.server
import importlib
import inspect
import json
import pathlib
import threading
import typing

import fsspec
import numpy
import pandas
import pyarrow
import pytest

import engineersofai_platform as platform
from engineersofai_platform.pipelines import parameters
from engineersofai_platform.pipelines.caching import fingerprints, states
from engineersofai_platform.pipelines.values import Decoder, Encoder, stored_in, to_json


def test_pipeline_runs_in_process_without_a_server(script):
    out, err = script(
        """
        import os
        calls = []

        @platform.step(gpus=8, retries=1)
        def train(data, lr):
            calls.append(os.getpid())
            if len(calls) == 1:
                raise OSError("once")
            with platform.training_run() as run:
                run.log_metrics({"score": -abs(lr - 2)})
            return data * lr, "other"

        @platform.step
        def fail():
            {}["missing"]

        @platform.pipeline(tags={"team": "a"})
        def sweep(data):
            best = max(train.map(data, lr=range(4)), key=lambda result: result.metrics["score"])
            try:
                fail()
            except KeyError as error:
                print(isinstance(error, platform.StepFailed), '{}["missing"]' in str(error))
            print(platform.deploy("churn", production=True).wait().state)
            value, _ = best
            return value.value

        print(sweep(10), len(calls), set(calls) == {os.getpid()}, train(1, 3))
        """
    )
    assert out.splitlines() == ["True True", "skipped", "20 5 True (3, 'other')"]
    assert "churn is not deployed" in err
    assert "step train changed the global variable calls" in err


@pytest.mark.parametrize(
    ("options", "message"),
    [({"gpu": 1}, "no option 'gpu'"), ({"gpus": 1.5}, "a fraction of one GPU"), ({"memory": 16}, '"16G"')],
)
def test_invalid_step_option_is_rejected_at_declaration(options, message):
    with pytest.raises(platform.PlatformError, match=message):
        platform.step(**options)


def test_map_iterates_lists_together_and_passes_tuples_whole_to_each_call():
    step = platform.step(lambda *args, **kwargs: (args, kwargs))
    assert step.map([1, 2], (3, 4), a=iter("xy")) == [((1, (3, 4)), {"a": "x"}), ((2, (3, 4)), {"a": "y"})]
    for arguments in [(1,), ([1], [1, 2])]:
        with pytest.raises(platform.PlatformError):
            step.map(*arguments)


def round_trip(value, folder):
    """Encodes and decodes a value. Returns it with the formats that were used."""
    expression = json.loads(to_json(Encoder(str(folder)).encode(value)))
    formats = collections.Counter(word for word in to_json(expression).split('"') if word in FORMATS)
    return Decoder(lambda sha256: str(folder / sha256)).decode(expression), dict(formats)


FORMATS = ("bytes", "pandas", "numpy", "xgboost", "lightgbm", "onnx", "torch", "joblib", "pickle")


@pytest.mark.parametrize(
    ("value", "formats"),
    [
        ({"a": [1, 2.5, None, True], "b": (1, {2, 3}), 4: frozenset("x"), "$stored": "é\udc80"}, {}),
        ([datetime.date(2026, 11, 1), datetime.datetime(2026, 11, 1, 2), pathlib.Path("a/b"), float("inf")], {}),
        ((b"\0", collections.OrderedDict(a=1), range(3)), {"bytes": 1, "pickle": 2}),
        ([complex(number) for number in range(100)], {"pickle": 1}),
    ],
)
def test_values_passed_between_steps_keep_their_value_and_type(value, formats, tmp_path):
    arrived, taken = round_trip(value, tmp_path)
    assert (arrived, type(arrived), taken) == (value, type(value), formats)


def test_tables_are_stored_as_parquet_only_if_lossless(tmp_path):
    plain = pandas.DataFrame({"n": [1, 2], "city": pandas.Categorical(["a", "b"]), "text": ["x", "y"]}, index=[5, 7])
    for table, kind in [(plain, "pandas"), (plain.assign(n=[[1], [2, 3]]), "pickle"), (plain.T, "pickle")]:
        arrived, taken = round_trip(table, tmp_path)
        pandas.testing.assert_frame_equal(arrived, table)
        assert taken == {kind: 1}
    for array, kind in [(numpy.eye(2, dtype="float32"), "numpy"), (numpy.array([None, 1]), "pickle")]:
        arrived, taken = round_trip(array, tmp_path)
        assert (arrived.tolist(), arrived.dtype, taken) == (array.tolist(), array.dtype, {kind: 1})


@pytest.mark.parametrize(
    ("module", "kind", "taken"),
    [("sklearn.tree", "DecisionTreeClassifier", "joblib"), ("xgboost", "XGBClassifier", "joblib")],
)
def test_models_passed_between_steps_keep_their_class_and_predictions(module, kind, taken, tmp_path):
    rows = numpy.arange(20.0).reshape(-1, 1)
    model = getattr(importlib.import_module(module), kind)().fit(rows, rows[:, 0] > 9)
    arrived, formats = round_trip(model, tmp_path)
    assert (type(arrived), formats) == (type(model), {taken: 1})
    assert arrived.predict(rows).tolist() == model.predict(rows).tolist()


def test_xgboost_model_keeps_its_parameters_and_older_ubj_results_still_load(tmp_path):
    rows, labels = [[-999.0], [-1.0], [1.0]] * 50, [1, 0, 1] * 50
    model = importlib.import_module("xgboost").XGBClassifier(n_estimators=5, missing=-999, n_jobs=1).fit(rows, labels)
    arrived, _ = round_trip(model, tmp_path)
    assert (arrived.get_params(), arrived.predict(rows).tolist()) == (model.get_params(), labels)
    model.save_model(tmp_path / "old.ubj")
    stored = {"$stored": "old.ubj", "format": "xgboost", "class": "xgboost.sklearn:XGBClassifier"}
    assert Decoder(lambda name: str(tmp_path / name)).decode(stored).predict([[-1.0], [1.0]]).tolist() == [0, 1]


@pytest.mark.parametrize(
    ("values", "dtype"),
    [
        ([1, 2], "category"),
        ([True, False], "category"),
        (["a", None], "object"),
        (["a", float("nan")], "object"),
        (["a", None], "string[python]"),
        (["a", None], "string[pyarrow]"),
        (["a", None], pandas.ArrowDtype(pyarrow.string())),
        ([1, None], "Int8"),
        ([1, 2], "datetime64[s]"),
        ([1, 2], "datetime64[ns, Europe/Berlin]"),
        ([1, 2], "timedelta64[s]"),
        ([0, 1], "Sparse[int]"),
    ],
)
def test_columns_and_indexes_keep_their_dtypes(values, dtype, tmp_path):
    column = pandas.Series(values, dtype=dtype)
    for table in (column.to_frame("a"), column.to_frame("a")[:0], pandas.DataFrame({"a": [1, 2]}, index=column)):
        arrived, _ = round_trip(table, tmp_path)
        pandas.testing.assert_frame_equal(arrived, table, check_index_type=True)
        assert repr(list(arrived["a"])) == repr(list(table["a"]))


def test_an_arrow_table_keeps_its_schema(tmp_path):
    for kind in (pyarrow.timestamp("s"), pyarrow.date64(), pyarrow.int8()):
        table = pyarrow.table({"a": pyarrow.array([0], kind)})
        assert round_trip(table, tmp_path)[0].equals(table)


@pytest.mark.system
def test_a_transformers_model_keeps_its_dtype_mode_and_frozen_weights(tmp_path):
    import transformers

    config = transformers.BertConfig(vocab_size=8, hidden_size=4, num_hidden_layers=1, num_attention_heads=1)
    model = transformers.BertModel(config).half()
    model.embeddings.requires_grad_(False).eval()

    def state(model):
        return [item.training for item in model.modules()], [
            (item.dtype, item.requires_grad) for item in model.parameters()
        ]

    assert state(round_trip(model, tmp_path)[0]) == state(model)


def parameter(**declared):
    return inspect.Parameter("x", inspect.Parameter.KEYWORD_ONLY, **declared)


@pytest.mark.parametrize(
    ("declared", "text", "value"),
    [
        ({"default": True}, "no", False),
        ({"default": True}, "0", False),
        ({"annotation": "bool | None"}, "OFF", False),
        ({"annotation": typing.Optional[bool]}, "None", None),
        ({"annotation": typing.Optional[str]}, "1.10", "1.10"),
        ({"annotation": typing.Literal["1", "2"]}, "1", "1"),
        ({"default": "en"}, "no", "no"),
        ({"default": 1}, "007", 7),
        ({"default": 1}, "0.5", 0.5),
        ({"default": 1}, '"auto"', "auto"),
        ({"default": 0.1}, ".5", 0.5),
        ({"annotation": list[str]}, "['a']", ["a"]),
        ({"annotation": datetime.date}, "2026-11-03", datetime.date(2026, 11, 3)),
        ({"default": pathlib.Path("a")}, "2026", pathlib.Path("2026")),
        ({}, "2026-11-03", "2026-11-03"),
        ({"default": None}, "3", 3),
        ({"annotation": pathlib.Path}, "gs://lake/daily", "gs://lake/daily"),
    ],
)
def test_a_parameter_is_parsed_by_its_type(declared, text, value):
    declaration = parameter(**declared)
    assert repr(parameters.parse(text, declaration)) == repr(value)
    for passed in (None, 1, True, "no", [1], (1,), value):
        assert repr(parameters.parse(parameters.unparse(passed, declaration), declaration)) == repr(passed)


@pytest.mark.parametrize(
    ("declared", "text"),
    [
        ({"default": True}, "maybe"),
        ({"default": True}, ""),
        ({"annotation": float}, "0,5"),
        ({"annotation": int}, "ten"),
        ({"annotation": list}, "a,b"),
    ],
)
def test_a_parameter_that_does_not_fit_its_type_is_rejected(declared, text):
    with pytest.raises(platform.PlatformError, match=f"--param x={text} is not valid; expected"):
        parameters.parse(text, parameter(**declared))


@pytest.mark.parametrize(
    ("default", "text", "value"),
    [
        (100, "all", "all"),
        (100, "false", False),
        (("eu",), "eu,us", "eu,us"),
        ([1], "3", 3),
        (datetime.date.min, "today", "today"),
        (datetime.date.min, "2026-11-03", datetime.date(2026, 11, 3)),
        (pathlib.Path("out"), "s3://lake/daily", "s3://lake/daily"),
    ],
)
def test_the_type_of_a_default_is_a_hint_and_guesses_are_reported(capsys, default, text, value):
    assert repr(parameters.parse(text, parameter(default=default))) == repr(value)
    assert "--param x" in capsys.readouterr().err


def test_globals_that_the_script_sets_in_another_module_are_passed_to_steps(script):
    (script.folder / "steps.py").write_text("import engineersofai_platform as p\nA = B = 1\n@p.step\ndef train(): pass")
    code = """
        import steps
        from engineersofai_platform.pipelines import variables
        steps.A = steps.B + 1
        variables.mark_baseline()
        print([(name, value) for name, _, value in variables.changed(steps.train)])
        """
    assert script(code)[0] == "[(('steps', '', 'A'), 2)]\n"


def test_a_literal_parameter_takes_only_its_choices():
    with pytest.raises(platform.PlatformError, match="expected one of 1, 2"):
        parameters.parse("7", parameter(annotation=typing.Literal["1", "2"]))


def test_pointing_a_symlink_at_another_target_counts_as_a_change(tmp_path):
    link, found = tmp_path / "latest", set()
    for version in ("v1", "v2"):
        (tmp_path / version).mkdir()
        link.symlink_to(version)
        found.add(states.state_of(states.STATUS, str(link), {}))
        link.unlink()
    assert len(found) == 2


def test_submission_warns_if_the_main_guard_sets_globals_that_steps_use(script, online):
    code = """
        RATE = 1

        @platform.step
        def train():
            return RATE

        @platform.pipeline
        def flow():
            train()

        if __name__ == "__main__":
            RATE = unused = 2
            flow()
        """
    _, err = script(code, fails=True, PLATFORM_BINARY="/nowhere/platform", **online)
    assert "warning: the script sets RATE under" in err and "cannot start /nowhere/platform" in err


@pytest.mark.parametrize(
    "line", ["./lib", "-e lib", ".", "own @ file:./lib", "./lib[a] ; os_name=='posix' # b", "-f lib"]
)
def test_editing_a_local_package_changes_the_requirements_hash(line, script):
    (script.folder / "lib").mkdir()
    (script.folder / "requirements.txt").write_text(f"numpy\r\n{line}\r\n", encoding="utf-16")

    def hashed(content):
        (script.folder / "lib" / "own.py").write_text(content)
        return script(
            "from engineersofai_platform.pipelines.caching import code\nprint(code.packages('requirements.txt'))"
        )[0]

    assert hashed("1") == hashed("1") != hashed("2")


def test_untrusted_pickle_is_rejected_before_download(tmp_path):
    expression = Encoder(str(tmp_path)).encode([b"inert", range(3)])
    fetched = []
    decoder = Decoder(lambda sha256: fetched.append(sha256) or str(tmp_path / sha256), runs_code=False)
    with pytest.raises(platform.PlatformError, match="trusted=True"):
        decoder.decode(expression)
    assert fetched == [next(stored_in(expression))[0]]


PROJECT = {
    "helpers.py": "def scale(x):\n    return 2 * x\n",
    "unused.py": "",
    "settings.json": "{}",
    "flow.py": """
import os, random
import engineersofai_platform as platform
random.seed(1)
RATE = float(os.environ["RATE"])
OTHER = 5

@platform.pipeline
def flow():
    train()

PIPELINES = [flow]

def helper():
    return open("settings.json").read()

@platform.step(retries=1)
def train():
    from helpers import scale
    return scale(RATE), helper()

@platform.step
def other():
    return OTHER
""",
}


@pytest.mark.parametrize(
    ("file", "before", "after", "counts"),
    [
        ("flow.py", "return OTHER", "return OTHER + 1", False),
        ("flow.py", "OTHER = 5", "# why\nOTHER = 6", False),
        ("flow.py", "retries=1", "retries=2", False),
        ("unused.py", "", "A = 1", False),
        ("flow.py", ".read()", ".read(1)", True),
        ("flow.py", "seed(1)", "seed(2)", True),
        ("helpers.py", "2 *", "3 *", True),
        ("settings.json", "{}", "[]", True),
        ("RATE", "0.1", "0.2", True),
    ],
)
def test_code_hash_covers_only_code_that_the_step_uses(file, before, after, counts, script):
    def hashed(project):
        for name, text in project.items():
            (script.folder / name).write_text(text)
        code = (
            "import flow\nfrom engineersofai_platform.pipelines.caching.code import Code\nprint(Code(flow.train).hash)"
        )
        return script(code, RATE=project["RATE"], PYTHONDONTWRITEBYTECODE="1")[0]

    project = {**PROJECT, "RATE": "0.1"}
    assert (hashed(project) != hashed({**project, file: project[file].replace(before, after)})) == counts


def test_fingerprint_of_path_glob_or_url_changes_with_content(tmp_path):
    handler = functools.partial(http.server.SimpleHTTPRequestHandler, directory=str(tmp_path))
    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    file = tmp_path / "rows.csv"
    url = f"http://127.0.0.1:{server.server_port}/rows.csv"
    addresses = [str(file), str(tmp_path), str(tmp_path / "*.csv"), file.as_uri(), url]

    def found(content):
        file.write_text(content)
        assert all(map(fingerprints.names_data, addresses))
        return [fingerprints.fingerprint(address) for address in addresses]

    try:
        first = found("1,2")
        assert found("1,2") == first
        assert not set(found("1,3")) & set(first)
        with pytest.raises(platform.PlatformError) as rejected:
            fingerprints.fingerprint(url + "x?signature=secret")
        assert "secret" not in str(rejected.value)
    finally:
        server.shutdown()
    assert not any(map(fingerprints.names_data, ["", "/", "..", "adam", "a\0"]))
    assert fingerprints.shown("postgresql://ana:secret@db/sales?password=secret") == "postgresql://db/sales"


def test_fingerprint_of_object_store_folder_changes_when_a_file_is_added():
    store = fsspec.filesystem("memory")
    store.pipe("/lake/a.parquet", b"1")
    first = fingerprints.fingerprint("memory://lake")
    assert fingerprints.fingerprint("memory://lake") == first
    store.pipe("/lake/b.parquet", b"2")
    assert fingerprints.fingerprint("memory://lake") != first


def test_fingerprint_enters_a_volume_only_if_the_address_names_it(tmp_path, monkeypatch):
    volume = tmp_path / "volumes" / "corpus"
    (volume / "monday").mkdir(parents=True)
    monkeypatch.setattr(fingerprints.mounts, "folders", lambda: (f"{volume}/",))
    of_project, of_volume = fingerprints.fingerprint(str(tmp_path)), fingerprints.fingerprint(str(volume))
    (volume / "monday" / "rows.csv").write_text("1")
    assert fingerprints.fingerprint(str(tmp_path)) == of_project
    assert fingerprints.fingerprint(str(volume)) != of_volume
