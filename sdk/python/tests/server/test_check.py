"""Pre-deployment validation reports a clear reason for every kind of broken model."""

from __future__ import annotations

import json
import os
import resource
import subprocess
import sys

import pytest

from engineersofai_platform.server import check

VALID_MODEL = """
class Model:
    def predict(self, rows):
        return [sum(row) for row in rows]
"""


@pytest.fixture
def validate(script, tmp_path):
    """Validates a model that is given as source code. Returns the exit code and output lines."""

    def run_check(code, *arguments, example="[[1, 2], [3, 4]]", outputs=None, memory_mib=None, saved=None, **variables):
        folder = tmp_path / "model"
        (folder / "source").mkdir(parents=True, exist_ok=True)
        (folder / "source" / "served.py").write_text(code)
        # A pickle that calls `served.Model()`.
        (folder / "model.pkl").write_bytes(b"cserved\nModel\n)R.")
        (folder / "example.json").write_text(example or "")
        manifest = {
            "name": "sums",
            "format": "pickle",
            "path": "model.pkl",
            "example": "example.json" if example else None,
            "signature": {"outputs": outputs},
            "sources": [{"module": "served", "path": "source/served.py"}],
            **(saved or {}),
        }
        (folder / "manifest.json").write_text(json.dumps(manifest))
        ended = subprocess.run(
            [sys.executable, "-m", "engineersofai_platform.server.check", *arguments],
            cwd=tmp_path,
            env=script.environment(MODEL_PATH="model", **variables),
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            preexec_fn=memory_mib and (lambda: resource.setrlimit(resource.RLIMIT_AS, (memory_mib << 20,) * 2)),
            timeout=300,
        )
        run_check.stderr = ended.stderr.decode()
        return ended.returncode, ended.stdout.decode().splitlines()

    return run_check


def test_valid_model_passes_and_metrics_are_recorded(validate, tmp_path, store, online):
    (tmp_path / "tests").mkdir()
    (tmp_path / "tests" / "test_model.py").write_text(
        "import os, pytest\n"
        "def test_is_there():\n    assert os.path.exists(os.environ['MODEL_PATH'] + '/manifest.json')\n"
        "def test_later():\n    pytest.skip('not yet')\n"
    )
    code, lines = validate(VALID_MODEL, outputs={"kind": "tensor", "dtype": "int64", "shape": [-1]}, **online)
    assert code == 0 and lines[-1] == "passed", validate.stderr
    assert "answers its example with integers of shape [2], which matches its signature" in lines
    assert "the same input gives the same output" in lines
    assert "1 of 1 tests passed, 1 skipped" in lines
    series = store.series()
    keys = {"load_seconds", "latency_p50_ms", "latency_p99_ms", "memory_mib", "tests_passed", "tests_total"}
    assert set(series) == keys and all(value > 0 for ((_, value),) in series.values())
    assert store.records(kind="close")[0]["status"] == "finished"


def test_model_without_example_is_validated_with_a_synthetic_row(validate):
    code, lines = validate(VALID_MODEL, example=None)
    assert code == 0, validate.stderr
    assert "answers a synthetic row (no example was registered) with numbers of shape [1]" in lines
    assert any(line.startswith("no tests") for line in lines)


def test_model_without_example_that_rejects_synthetic_rows_fails_with_advice(validate):
    code, lines = validate(
        "class Model:\n    def predict(self, table):\n        return table['when'].year", example=None
    )
    assert code == 1 and lines[-1].startswith("failed: "), lines
    assert "has no example" in lines[-1]
    assert lines[-1].endswith("register the model again with example= set to a few typical input rows")


@pytest.mark.parametrize(
    ("code", "message"),
    [
        ("import sys\nsys.exit(0)", "failed: the model cannot be loaded: SystemExit: 0"),
        ("import os\nos._exit(0)", "failed: the model's process ended with exit code 0 while loading"),
        (
            "import os, signal\nos.kill(os.getpid(), signal.SIGKILL)",
            "failed: the model's process was killed (SIGKILL; probably out of memory) while loading",
        ),
        ("import ctypes\nctypes.string_at(0)", "failed: the model's process crashed (SIGSEGV) while loading"),
        # Simulate a hang in native code: this regex backtracks practically forever while holding the GIL.
        (
            "import re\nre.match('(a+)+$', 'a' * 64 + 'b')",
            "failed: the model took too long to load (given more than 3 s, allowed 3 s)",
        ),
    ],
)
def test_crash_or_hang_during_loading_is_reported(validate, code, message):
    assert validate(code, "--ready-within", "3" if "re.match" in code else "60") == (1, [message])
    if "SIGSEGV" in message or "ready" in message:
        assert "served.py" in validate.stderr, "the log shows where"


@pytest.mark.parametrize(
    ("bomb", "message"),
    [
        ((os._exit, (0,)), "the model's process ended with exit code 0 while loading"),
        ((bytearray, (1 << 60,)), "the model cannot be loaded: MemoryError"),
        ((str, ("owned",)), "module.pt contains str, not a model; save the model itself: "),
    ],
)
@pytest.mark.system
def test_malicious_pytorch_file_affects_only_the_child_process(validate, tmp_path, bomb, message):
    import torch

    class Bomb:
        def __reduce__(self):
            return bomb

    (tmp_path / "model").mkdir()
    torch.save(Bomb(), tmp_path / "model" / "module.pt")
    saved = {"framework": "pytorch", "format": "state_dict", "path": "module.pt", "module": "module.pt"}
    code, (line,) = validate("", saved=saved)
    assert code == 1 and line.startswith("failed: " + message), validate.stderr


def test_out_of_memory_during_loading_is_reported(validate):
    hoards = "hoard = []\nwhile True:\n    hoard.append(bytearray(1 << 24))"
    code, lines = validate(hoards, memory_mib=1024)
    assert (code, lines) == (1, ["failed: the model cannot be loaded: MemoryError"]), validate.stderr


def test_excessive_printing_by_the_model_is_truncated(validate):
    prints = (
        "import sys\nfor _ in range(1024):\n    sys.stdout.write('x' * (1 << 20))\nprint()\nraise ValueError('dry')"
    )
    code, lines = validate(prints)
    assert (code, lines) == (1, ["failed: the model cannot be loaded: ValueError: dry"])
    assert len(validate.stderr) < 70_000 and "the rest is left out" in validate.stderr


def test_crash_exception_or_wrong_output_type_fails_validation(validate):
    third = """
import os
class Model:
    asked = 0
    def predict(self, rows):
        self.asked += 1
        if self.asked > 3:
            {}
        return ['yes' for _ in rows]
"""
    code, lines = validate(third.format("os.abort()"))
    assert (code, lines[-1]) == (1, "failed: the model's process crashed (SIGABRT) under load")
    code, lines = validate(third.format("raise ValueError('tired')"))
    assert code == 1 and lines[-1].endswith("under load: the model failed on this input: ValueError: tired")
    code, lines = validate(third.format("pass"), outputs={"kind": "tensor", "dtype": "float64", "shape": [-1]})
    message = "given text of shape [2], allowed float64 of shape [-1]"
    assert (code, lines[-1]) == (1, f"failed: the output does not match the signature ({message})")


def test_memory_leak_fails_validation(validate):
    keeps = "kept = []\nclass Model:\n    def predict(self, rows):\n        kept.append(b'x' * (1 << 19))\n        return rows"
    code, lines = validate(keeps)
    assert code == 1 and lines[-1].startswith("failed: memory grows with each request (given 5"), lines
    assert lines[-1].endswith(", allowed 64 KiB)")


def test_peak_memory_includes_freed_allocations(validate, store, online):
    """A replica's memory reservation must cover temporary allocations too."""
    needs = VALID_MODEL.replace("        return", "        work = bytearray(100 << 20)\n        return")
    code, lines = validate(needs, **online)
    assert code == 0, validate.stderr
    assert any(" concurrent requests: " in line for line in lines), lines
    (((_, memory_mib),),) = [values for name, values in store.series().items() if name == "memory_mib"]
    assert memory_mib > 100


def test_exceeded_limit_reports_actual_and_allowed_values(validate):
    code, lines = validate(VALID_MODEL, "--latency-p99-ms", "0.001")
    assert code == 1 and lines[-1].startswith("failed: the p99 latency is too high (given ")
    assert lines[-1].endswith(" ms, allowed 0.001 ms)")
    code, lines = validate(VALID_MODEL, "--memory-mib", "1", example=None)
    assert code == 1 and lines[-1].endswith(" MiB, allowed 1 MiB)")


class Recorded:
    """A fake run that stores the logged metrics."""

    def log_metrics(self, metrics):
        self.metrics = metrics


@pytest.mark.parametrize("has_pytest", [True, False])
@pytest.mark.parametrize(
    ("body", "passed", "message"),
    [
        ("self.assertTrue(True)", 2, None),
        ("self.fail('no')", 1, r"failing tests \(given 1, allowed 0\)"),
        ("os.abort()", 0, r"the test process crashed \(SIGABRT\)"),
        ("time.sleep(3600)", 0, r"the tests timed out \(given more than 1 s, allowed 1 s\)"),
    ],
)
def test_project_tests_are_run_and_counted(tmp_path, monkeypatch, has_pytest, body, passed, message):
    if not has_pytest:
        monkeypatch.setitem(sys.modules, "pytest", None)
    (tmp_path / "tests").mkdir()
    (tmp_path / "tests" / "test_model.py").write_text(
        "import os, time, unittest\nclass Tests(unittest.TestCase):\n"
        f"    def test_a(self): pass\n    def test_b(self): {body}\n"
    )
    run = Recorded()
    if message is None:
        check._run_project_tests(str(tmp_path / "model"), run, 60)
    else:
        with pytest.raises(check.Failed, match=message):
            check._run_project_tests(str(tmp_path / "model"), run, 1 if "sleep" in body else 60)
    assert run.metrics == {"tests_passed": passed, "tests_total": 2 if passed else 0}


def test_outputs_are_checked_against_the_signature():
    numbers = {"kind": "tensor", "dtype": "float32", "shape": [-1, 2]}
    for answer, outputs, does in [
        ([[1.0, 2.0]], numbers, True),
        ([[1, None]], numbers, True),
        ([["inf", 0.0]], numbers, True),
        ([1.0], numbers, False),
        ([[1.0]], numbers, False),
        ([["a", "b"]], numbers, False),
        ([True], {"kind": "tensor", "dtype": "int64", "shape": [-1]}, False),
        ([1], {"kind": "tensor", "dtype": "bool", "shape": [-1]}, False),
        ({"a": [1]}, {"kind": "table", "columns": [{"name": "a", "dtype": "int64"}]}, True),
        ({"b": [1]}, {"kind": "mapping", "fields": {"a": None}}, False),
        (3, {"kind": "scalar", "dtype": "int"}, True),
        ([3], {"kind": "scalar", "dtype": "int"}, False),
        (["any"], None, True),
    ]:
        assert check.fits(answer, outputs) == does, (answer, outputs)
