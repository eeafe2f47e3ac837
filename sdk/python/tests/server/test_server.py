"""Tests `platform-server` as a subprocess, over HTTP."""

from __future__ import annotations

import gzip
import http.client
import json
import os
import signal
import socket
import stat
import struct
import subprocess
import sys
import zlib
from concurrent.futures import ThreadPoolExecutor

import pandas
import pytest
from conftest import PACKAGE, needing
from serving import Server, assemble_model_folder, registered
from sklearn.linear_model import LogisticRegression

from engineersofai_platform import PlatformError
from engineersofai_platform._models import signatures
from engineersofai_platform.server import loading
from engineersofai_platform.server.schema import inputs


@pytest.fixture(scope="module")
def churn(tmp_path_factory):
    people = pandas.DataFrame({"age": [20, 30, 60, 70], "spent": [1.5, 2.5, 9.0, 8.5]})
    model = LogisticRegression().fit(people, ["stays", "stays", "leaves", "leaves"])
    server = Server(registered(tmp_path_factory.mktemp("churn"), model, example=people), "--largest-body-mib", "1")
    yield server.wait_until(200)
    server.process.terminate()
    assert server.end()[0] == 0


def test_rows_columns_and_tensors_give_the_same_predictions(churn):
    expected = ["stays", "leaves"]
    bodies = [
        [{"age": 25, "spent": 2.0}, {"spent": 9.5, "age": 65}],
        {"rows": [[25, 2.0], [65, 9.5]]},
        {"columns": {"age": [25, 65], "spent": [2.0, 9.5]}},
    ]
    for body in bodies:
        status, response, _ = churn.request("/predict", body)
        assert (status, response) == (200, {"predictions": expected, "model": "churn", "version": "3"})
    request = {
        "id": "a",
        "inputs": [
            {"name": "age", "shape": [2], "datatype": "INT64", "data": [25, 65]},
            {"name": "spent", "shape": [2], "datatype": "FP64", "data": [2.0, 9.5]},
        ],
    }
    for path in ("/v2/models/churn/infer", "/v2/models/churn/versions/3/infer"):
        status, response, _ = churn.request(path, request)
        assert status == 200, response
        assert response["id"] == "a" and response["model_version"] == "3"
        assert response["outputs"] == [{"name": "output", "shape": [2], "datatype": "BYTES", "data": expected}]


@pytest.mark.parametrize(
    ("body", "message"),
    [
        (b"{", "the body is not JSON"),
        (b"[" * 100_000, "the body is not JSON"),
        ({"age": 25}, 'an object with age; expected a list of rows, {"rows": [...]} or'),
        ([], "the input has no rows"),
        ([{"age": 25}], "row 1 lacks spent; the columns are age, spent"),
        ([{"age": 25, "spent": 2.0, "sepnt": 1}], "row 1 has sepnt"),
        ([[25, 2.0], [25]], "row 2 has 1 values; the columns are age, spent"),
        ([{"age": "old", "spent": 2.0}], "row 1: age is text; it must be a number"),
        ([{"age": None, "spent": 2.0}], "the model rejected this input: Input X contains NaN"),
        ([{"age": 2**63, "spent": 2.0}], "row 1: age is 9223372036854775808; it must be an integer"),
        # The signature allows null, but the model rejects it.
        ([{"age": 25, "spent": None}], "the model rejected this input: Input X contains NaN"),
        ({"columns": {"age": [1], "spent": []}}, "the columns differ in length (age: 1, spent: 0)"),
        ([7], "row 1 is a number; give an object or a list with age, spent"),
    ],
)
def test_invalid_input_is_rejected_with_the_allowed_values(churn, body, message):
    status, response, _ = churn.request("/predict", body)
    assert status == 400, response
    assert message in response["error"]


def test_classifier_returns_probabilities_on_request(churn):
    _, reply, _ = churn.request("/predict?probabilities=true", [[25, 2.0], [65, 9.5]])
    assert reply["predictions"] == ["stays", "leaves"] and reply["classes"] == ["leaves", "stays"]
    for label, shares in zip(reply["predictions"], reply["probabilities"]):
        assert sum(shares) == pytest.approx(1) and reply["classes"][shares.index(max(shares))] == label
    request = {"inputs": [{"name": "rows", "shape": [1, 2], "datatype": "FP64", "data": [25, 2.0]}]}
    request["outputs"] = [{"name": "predict"}, {"name": "predict_proba"}]
    _, response, _ = churn.request("/v2/models/churn/infer", request)
    assert [item["name"] for item in response["outputs"]] == ["predict", "predict_proba"]
    assert response["outputs"][1]["shape"] == [1, 2]
    assert response["outputs"][1]["data"] == pytest.approx(reply["probabilities"][0])
    request["outputs"] = [{"name": "explain"}]
    status, response, _ = churn.request("/v2/models/churn/infer", request)
    assert status == 400 and "the model has no output 'explain'; expected one of output, predict" in response["error"]


def test_binary_tensor_data_is_supported(churn):
    """The clients of Triton and MLServer send this format."""
    data = struct.pack("<4d", 25, 2.0, 65, 9.5)
    tensor = {"name": "rows", "shape": [2, 2], "datatype": "FP64", "parameters": {"binary_data_size": len(data)}}
    head = json.dumps({"inputs": [tensor], "parameters": {"binary_data_output": True}}).encode()

    def request(body, length):
        connection = http.client.HTTPConnection("localhost")
        connection.sock = churn.connect()
        headers = {"Inference-Header-Content-Length": str(length)}
        connection.request("POST", "/v2/models/churn/infer", body, headers)
        response = connection.getresponse()
        return response, response.read()

    response, content = request(head + data, len(head))
    assert response.status == 200, content
    length = int(response.headers["inference-header-content-length"])
    (output,) = json.loads(content[:length])["outputs"]
    assert output["datatype"] == "BYTES" and output["parameters"] == {"binary_data_size": len(content) - length}
    assert content[length:] == b"\5\0\0\0stays\6\0\0\0leaves"
    for body, length, message in [
        (head + data, len(head) + len(data) + 1, "for a body of"),
        (head + data[:-8], len(head), "invalid binary_data_size 32: 24 bytes"),
        (head + data + b"x", len(head), "1 extra bytes after the JSON"),
    ]:
        response, content = request(body, length)
        assert response.status == 400 and message in content.decode()


def test_compressed_body_is_decoded_up_to_the_size_limit(churn):
    body = json.dumps([[25, 2.0]]).encode()
    for packed, encoding in [
        (gzip.compress(body), "gzip"),
        (gzip.compress(body[:5]) + gzip.compress(body[5:]), "gzip"),
        (zlib.compress(body), "deflate"),
        (zlib.compress(gzip.compress(body)), "gzip, deflate"),
    ]:
        status, response, _ = churn.request("/predict", packed, {"Content-Encoding": encoding})
        assert (status, response["predictions"]) == (200, ["stays"])
    for packed, encoding, status, message in [
        (gzip.compress(b" " * (64 << 20)), "gzip", 413, "larger than 1 MiB"),
        (gzip.compress(body)[:-9], "gzip", 400, "the gzip body is truncated"),
        (body, "gzip", 400, "the body is not valid gzip"),
        (body, "br", 415, "expected gzip, deflate or identity"),
    ]:
        given, response, _ = churn.request("/predict", packed, {"Content-Encoding": encoding})
        assert given == status and message in response["error"], response


def test_column_tensors_of_shape_n_by_1_are_accepted(churn):
    inputs = [
        {"name": "age", "shape": [2, 1], "datatype": "INT64", "data": [25, 65]},
        {"name": "spent", "shape": [2, 1], "datatype": "FP64", "data": [[2.0], [9.5]]},
    ]
    status, response, _ = churn.request("/v2/models/churn/infer", {"inputs": inputs})
    assert status == 200 and response["outputs"][0]["data"] == ["stays", "leaves"]


def test_malformed_tensors_are_rejected(churn):
    for tensor, message in [
        ({"name": "age", "shape": [3], "datatype": "INT64", "data": [1]}, "requires 3"),
        ({"name": "age", "shape": [-1], "datatype": "INT64", "data": [1]}, "must be a list of 1 to 32 sizes above 0"),
        ({"name": "age", "shape": [10**9, 0], "datatype": "INT64", "data": []}, "sizes above 0"),
        ({"name": "age", "shape": [2], "datatype": "INT64", "data": [[1], 2]}, "more dimensions than its shape"),
        ({"name": "age", "shape": [1, 2], "datatype": "INT64", "data": [[1], 2]}, "do not match its shape"),
        ({"name": "age", "shape": [1], "datatype": "FP8", "data": [1]}, "datatype 'FP8' is unknown"),
        ({"name": "age"}, "each input needs name, shape, datatype and data"),
    ]:
        status, response, _ = churn.request("/v2/models/churn/infer", {"inputs": [tensor]})
        assert status == 400 and message in response["error"], response
    assert churn.request("/v2/models/other/infer", {"inputs": []})[0] == 404


def test_metadata_and_openapi_describe_the_inputs_of_the_model(churn):
    _, metadata, _ = churn.request("/v2/models/churn")
    assert metadata["inputs"] == [
        {"name": "age", "datatype": "INT64", "shape": [-1]},
        {"name": "spent", "datatype": "FP64", "shape": [-1]},
    ]
    _, document, _ = churn.request("/openapi.json")
    request_body = document["paths"]["/predict"]["post"]["requestBody"]["content"]["application/json"]
    assert request_body["schema"]["oneOf"][0]["items"]["properties"] == {
        "age": {"type": "integer"},
        "spent": {"type": "number"},
    }
    # Clients connect through the gateway, which serves the model under its name.
    seen = {"X-Forwarded-Host": "models.example:7480", "X-Forwarded-Proto": "https"}
    assert churn.request("/openapi.json", headers=seen)[1]["servers"] == [
        {"url": "https://models.example:7480/churn/v3"}
    ]
    assert document["servers"][0]["url"].startswith("http://localhost")
    # The documented example must work.
    assert churn.request("/predict", request_body["example"])[0] == 200


def test_requests_get_an_id_header_and_are_counted_in_metrics(churn):
    _, _, headers = churn.request("/predict", [[25, 2.0]], {"X-Request-Id": "req-7"})
    assert headers["x-request-id"] == "req-7"
    _, _, headers = churn.request("/predict", [[25, 2.0]], {"X-Request-Id": "a b"})
    assert len(headers["x-request-id"]) == 32
    status, response, _ = churn.request("/predict", b" " * (2 << 20))
    assert status == 413 and "larger than 1 MiB" in response["error"]
    _, metrics, _ = churn.request("/metrics")
    assert 'platform_server_requests_total{route="/predict",status="413"}' in metrics


def test_example_inputs_keep_their_type_and_values_when_sent_as_json():
    import numpy
    import pandas

    missing = pandas.DataFrame(
        {
            "age": [20.0, float("nan")],
            "visits": pandas.array([1, None], dtype="Int64"),
            "colour": pandas.Categorical(["red", "blue"]),
            "is_new": [True, False],
        }
    )
    images = numpy.arange(8, dtype="uint8").reshape(2, 2, 2)
    for example in (missing, images, numpy.array([["red"], ["blue"]]), [[0.0, 1.0], [2.0, 3.0]], ["good film"]):
        described, sent = signatures.describe(example), inputs.example_body(signatures.sample(example))
        back = inputs.arrange(inputs.rows_of(json.loads(json.dumps(sent))), described)
        assert type(back) is type(example)
        assert missing.equals(back) if example is missing else numpy.array_equal(back, example)
    # Category codes must match those in training.
    row = {"age": None, "visits": 2, "colour": "red", "is_new": False}
    assert list(inputs.arrange([row], signatures.describe(missing))["colour"].cat.codes) == [1]
    mapping = {"ids": numpy.array([[1, 2], [3, 4]]), "weight": numpy.array([0.5, 1.0])}
    sent = inputs.example_body(signatures.sample(mapping))
    back = inputs.arrange(inputs.rows_of(sent), signatures.describe(mapping))
    assert all(numpy.array_equal(back[name], mapping[name]) for name in mapping)


@pytest.mark.parametrize(
    ("dtype", "rows"),
    [("int64", [[1.5]]), ("uint8", [[300]]), ("bool", [["no"]]), ("float32", [["1"]]), ("int64", [[10**30]])],
)
def test_input_that_does_not_fit_the_dtype_is_rejected_instead_of_converted(dtype, rows):
    with pytest.raises(inputs.InvalidRequest):
        inputs.arrange(rows, {"kind": "tensor", "dtype": dtype, "shape": [-1, 1]})


FRAMEWORKS = {
    "skops": (
        "skops",
        "from sklearn.tree import DecisionTreeClassifier\nmodel = DecisionTreeClassifier().fit(rows, ['no', 'yes'])",
        ["no", "yes"],
    ),
    "xgboost": (
        "xgboost",
        "import xgboost\nmodel = xgboost.XGBClassifier(n_estimators=9, min_child_weight=0).fit(rows, [0, 1])",
        [0, 1],
    ),
    "lightgbm": (
        "lightgbm",
        "import lightgbm\n"
        "model = lightgbm.LGBMClassifier(n_estimators=9, min_child_samples=1, min_data_in_bin=1, verbose=-1)\n"
        "model.fit(rows, ['no', 'yes'])",
        ["no", "yes"],
    ),
    "pytorch": (
        "torch",
        "import torch\nmodel = torch.nn.Linear(2, 1)\n"
        "torch.nn.init.ones_(model.weight), torch.nn.init.zeros_(model.bias)",
        [[1.0], [5.0]],
    ),
    "onnx": (
        "onnxruntime",
        "from onnx import TensorProto, helper\n"
        "ends = [helper.make_tensor_value_info(name, TensorProto.FLOAT, [None, 2]) for name in 'xy']\n"
        "graph = helper.make_graph([helper.make_node('Neg', ['x'], ['y'])], 'g', ends[:1], ends[1:])\n"
        "model = helper.make_model(graph, opset_imports=[helper.make_opsetid('', 13)], ir_version=8)",
        [[0.0, -1.0], [-2.0, -3.0]],
    ),
    "transformers": (
        "transformers",
        "import torch\nfrom transformers import BertConfig, BertForSequenceClassification\n"
        "rows = [[0, 1], [2, 3]]\n"
        "model = BertForSequenceClassification(BertConfig(hidden_size=8, num_hidden_layers=1, num_attention_heads=2,\n"
        "    intermediate_size=8, vocab_size=16, id2label={0: 'no', 1: 'yes'}))\n"
        "torch.nn.init.zeros_(model.classifier.weight)\n"
        "model.classifier.bias.data = torch.tensor([0.0, 9.0])",
        ["yes", "yes"],
    ),
}


@pytest.mark.parametrize("framework", [needing(name, FRAMEWORKS[name][0]) for name in sorted(FRAMEWORKS)])
def test_each_framework_serves_correct_predictions(tmp_path, framework):
    _, build, expected = FRAMEWORKS[framework]
    made = {"rows": [[0.0, 1.0], [2.0, 3.0]]}
    exec(build, made)
    server = Server(registered(tmp_path, made["model"], example=made["rows"])).wait_until(200)
    status, reply, _ = server.request("/predict", made["rows"])
    server.process.terminate()
    assert status == 200, reply
    response = reply["predictions"]
    assert [row["label"] for row in response] == expected if framework == "transformers" else response == expected


@pytest.mark.filterwarnings("ignore:'torch.load' received a zip file")
@pytest.mark.system
def test_pytorch_module_and_torchscript_files_load_but_bare_weights_do_not(tmp_path):
    import torch

    model, rows = torch.nn.Linear(2, 1), [[1.0, 2.0]]
    torch.save(model, tmp_path / "module.pt")
    torch.jit.script(model).save(str(tmp_path / "script.pt"))
    torch.save(model.state_dict(), tmp_path / "weights.pt")

    def served(name):
        (tmp_path / "of" / name).mkdir(parents=True)
        return loading.load(str(registered(tmp_path / "of" / name, tmp_path / name, framework="pytorch")))

    for name in ("module.pt", "script.pt"):
        assert served(name).predict(rows).tolist() == model(torch.tensor(rows)).tolist()
    with pytest.raises(PlatformError, match="weights.pt contains OrderedDict, not a model; save"):
        served("weights.pt")


SLOW = """
import pickle, sys, time

FACTORS = (2, 1)

class Doubles:
    __engineersofai_platform_model__ = True

    def predict(self, rows):
        if rows[0][0] < 0:
            raise ValueError("no number below zero")
        time.sleep(float(rows[0][0]) / 1000)
        return [FACTORS[0] * row[0] for row in rows]

if "train" in sys.argv:
    from engineersofai_platform._models import saving
    sys.modules["cloudpickle"] = None  # pickled by reference: the class is found in this script alone
    saved = saving.save(Doubles(), "doubles", sys.argv[2], run="run-1", example=[[1.0]])
    import json
    print(json.dumps(saved.files))
else:
    raise SystemExit("trained again")
"""


@pytest.fixture
def doubles(tmp_path):
    script = tmp_path / "train.py"
    script.write_text(SLOW)
    saved = subprocess.run(
        [sys.executable, str(script), "train", str(tmp_path / "files")],
        env=dict(os.environ, PYTHONPATH=PACKAGE),
        stdout=subprocess.PIPE,
        text=True,
        check=True,
    )
    return assemble_model_folder(tmp_path, json.loads(saved.stdout))


def test_class_defined_in_training_script_loads_without_rerunning_training(doubles):
    server = Server(doubles).wait_until(200)
    assert server.request("/predict", [[3], [4]])[1]["predictions"] == [6, 8]
    status, response, _ = server.request("/predict", [[-1]])
    assert status == 500
    assert response["error"] == "the model failed on this input: ValueError: no number below zero"
    assert server.request("/predict", [[5]])[1]["predictions"] == [10], "it goes on"
    server.process.terminate()
    assert server.end()[0] == 0


def test_unix_socket_is_owner_only_and_replaces_a_leftover_socket_file(doubles, tmp_path):
    path = tmp_path / "serve"
    with socket.socket(socket.AF_UNIX) as dead:
        dead.bind(str(path))
    server = Server(doubles, "--socket", str(path)).wait_until(200)
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    assert server.request("/predict", [[3]])[1]["predictions"] == [6]
    code, output = Server(doubles, "--socket", str(path)).end()
    assert code == 1 and f"another process is listening on {path}" in output
    server.process.terminate()
    assert server.end()[0] == 0


def test_invalid_socket_path_is_rejected(doubles, tmp_path):
    (tmp_path / "notes").write_text("kept")
    for path, message in [
        (tmp_path / "notes", "exists and is not a socket"),
        (tmp_path / "gone" / "serve", "cannot listen on"),
        (tmp_path / ("s" * 108), "expected at most 107"),
    ]:
        code, output = Server(doubles, "--socket", str(path)).end()
        assert code == 1 and message in output
    assert (tmp_path / "notes").read_text() == "kept"


def test_server_started_by_platform_answers_503_with_retry_after_on_sigterm(doubles, tmp_path):
    server = Server(doubles, PLATFORM_SERVE_SOCKET=str(tmp_path / "serve")).wait_until(200)
    server.process.terminate()
    server.wait_until(503)
    # Retry-After tells the gateway that it can safely try another replica.
    assert server.request("/v2/health/ready")[2]["retry-after"] == "1"
    assert server.request("/predict", [[3]])[1]["predictions"] == [6], "whoever does not know yet is answered"
    server.process.terminate()
    assert server.end()[0] == 0


def test_example_route_predicts_on_the_stored_example(doubles, churn):
    status, response, _ = churn.request("/example", method="POST")
    assert (status, response["predictions"]) == (200, ["stays", "stays", "leaves", "leaves"])
    manifest = json.loads((doubles / "manifest.json").read_text())
    (doubles / "manifest.json").write_text(json.dumps({**manifest, "example": None, "signature": None}))
    # An imported model has its example in a file that the manifest does not list.
    (doubles / "example.json").write_text("[[4.0]]")
    server = Server(doubles).wait_until(200)
    assert server.request("/example", method="POST")[1]["predictions"] == [8.0]
    server.process.terminate()
    server.end()


def test_shutdown_finishes_in_flight_requests_and_reports_not_ready(doubles):
    server = Server(doubles, "--drain-seconds", "1").wait_until(200)
    with ThreadPoolExecutor() as pool:
        slow = pool.submit(server.request, "/predict", [[1500]])
        # Wait until two requests are in flight: the slow one, and this metrics request.
        while "platform_server_requests_in_flight 2.0" not in server.request("/metrics")[1]:
            assert not slow.done()
        server.process.send_signal(signal.SIGTERM)
        server.wait_until(503)
        assert server.request("/v2/health/live")[0] == 200
        assert slow.result()[1]["predictions"] == [3000]
    assert server.end()[0] == 0


def test_hanging_prediction_does_not_block_exit(doubles):
    server = Server(doubles).wait_until(200)
    with ThreadPoolExecutor() as pool:
        hangs = pool.submit(server.request, "/predict", [[3_600_000]])
        while "platform_server_requests_in_flight 2.0" not in server.request("/metrics")[1]:
            assert not hangs.done()
        server.process.terminate()
        server.wait_until_closed()
        server.process.terminate()
        assert server.end()[0] == 0
        assert hangs.exception() is not None or hangs.result()[0] == 500


def test_model_that_fails_on_its_example_never_becomes_ready(doubles):
    (doubles / "example.json").write_text("[[-1]]")
    code, output = Server(doubles).end()
    assert code == 1
    assert "the model cannot be loaded: ValueError: no number below zero" in output


@pytest.mark.parametrize(
    ("code", "response"),
    [
        ("import threading\nthreading.Event().wait()", "the model was not ready within 1 s"),
        # Simulate a hang in native code: this regex backtracks practically forever while holding the GIL.
        ("import re\nre.match('(a+)+$', 'a' * 64 + 'b')", "Timeout"),
    ],
)
def test_load_timeout_exits_with_a_stack_trace(tmp_path, code, response):
    (tmp_path / "served.py").write_text(code)
    (tmp_path / "model.pkl").write_bytes(b"cserved\nModel\n)R.")
    sources = [{"module": "served", "path": "served.py"}]
    manifest = {"format": "pickle", "path": "model.pkl", "sources": sources, "ready_within_seconds": 1}
    (tmp_path / "manifest.json").write_text(json.dumps(manifest))
    code, output = Server(tmp_path).end()
    assert code == 1 and response in output and "served.py" in output, output


@pytest.mark.parametrize("path", ["../../etc/passwd", "/etc/passwd", "link", 7, "a\0b"])
@pytest.mark.parametrize("field", ["path", "example", "module", "sources"])
def test_manifest_path_outside_the_model_folder_is_rejected(tmp_path, field, path):
    (tmp_path / "link").symlink_to("/etc/passwd")
    named = [{"module": "__main__", "path": path}] if field == "sources" else path
    (tmp_path / "manifest.json").write_text(json.dumps({"format": "pickle", field: named}))
    with pytest.raises(PlatformError, match="which is outside"):
        loading.load(str(tmp_path))


def test_symlink_out_of_the_model_folder_is_rejected(tmp_path):
    (tmp_path / "model").mkdir()
    (tmp_path / "model" / "config.json").symlink_to("../../secret")
    (tmp_path / "manifest.json").write_text(json.dumps({"format": "save_pretrained", "path": "."}))
    with pytest.raises(PlatformError, match="a link is 'model/config.json', which is outside"):
        loading.load(str(tmp_path))


def test_folder_without_a_manifest_is_rejected(tmp_path):
    code, output = Server(tmp_path).end()
    assert code == 1
    assert "--model-path takes the folder of a registered model" in output
