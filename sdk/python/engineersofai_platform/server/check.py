"""`python -m engineersofai_platform.server.check`: validates a model before it is deployed.

It runs with a replica's environment and memory limit, so the model is never loaded twice at once: it first starts and
queries the server, and then runs the project's tests. All model code runs in child processes, so that this process can
report any crash.

The check finds broken models, not malicious ones. Containing those is the sandbox's job.
"""

from __future__ import annotations

import argparse
import contextlib
import http.client
import importlib.util
import json
import os
import re
import shutil
import socket
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor

from .. import training_run
from .._errors import PlatformError
from .child import Child
from .command import MAX_SOCKET_PATH_BYTES, positive_number
from .loading import manifest_of, ready_within_seconds
from .schema.inputs import Inputs

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Optional

    from .._runs import Run

# The load test ends at its request limit or its time limit. It runs in stages, and memory is measured after each.
LOAD_REQUESTS = 200
LOAD_SECONDS = 2.0
LOAD_PARTS = 4
# Steady growth above this rate in two load tests is a leak: 23 GB an hour at 100 requests a second. Within a few
# hundred requests, slower growth cannot be distinguished from allocator noise.
LEAK_KIB_PER_REQUEST = 64
# Minimum memory growth that counts as a leak. A slow model gets so few requests that noise could look like one.
LEAK_MIB = 8
# Size of the concurrency test. It is reduced if the requests would take longer than `BURST_SECONDS` in sequence.
BURST_REQUESTS, BURST_SECONDS = 32, 5.0
RESPONSE_TIMEOUT_SECONDS = 120.0


class Failed(Exception):
    """The model failed validation."""

    def __init__(self, what: str, actual: object = None, allowed: object = None) -> None:
        super().__init__(what if allowed is None else f"{what} (given {actual}, allowed {allowed})")


class _Connection(http.client.HTTPConnection):
    """HTTP over a unix socket."""

    def __init__(self, path: str, seconds: float) -> None:
        super().__init__("localhost", timeout=seconds)
        self._path = path

    def connect(self) -> None:
        self.sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        self.sock.settimeout(self.timeout)
        self.sock.connect(self._path)


class _Replica:
    """A model server in a child process, on a private socket."""

    def __init__(self, model_path: str, within_seconds: float) -> None:
        self.within_seconds = within_seconds
        self.folder = tempfile.mkdtemp()
        if len(os.fsencode(self.folder)) + 2 > MAX_SOCKET_PATH_BYTES:
            os.rmdir(self.folder)
            self.folder = tempfile.mkdtemp(dir="/tmp")
        path = os.path.join(self.folder, "s")
        command = [sys.executable, "-m", "engineersofai_platform.server"]
        self.child = Child(
            [
                *[*command, "--model-path", model_path, "--socket", path, "--drain-seconds", "0"],
                # Double the server's timeout, so that this process times out first with a more detailed error.
                *["--ready-within", str(2 * within_seconds)],
            ],
            os.getcwd(),
            dict(os.environ),
        )
        self._path = path
        self._connection = _Connection(path, RESPONSE_TIMEOUT_SECONDS)

    def request(self, method: str, path: str) -> tuple[int, Any]:
        """Sends a request, and returns the response's status and JSON."""
        try:
            self._connection.request(method, path)
            result_for = self._connection.getresponse()
            return result_for.status, json.loads(result_for.read())
        except (OSError, ValueError, http.client.HTTPException):
            self._connection.close()
            raise

    def predict_example(self, phase: str) -> tuple[int, Any]:
        """Requests a prediction for the model's example."""
        try:
            return self.request("POST", "/example")
        except socket.timeout:
            self.child.dump_stacks()
            raise Failed(f"the model timed out after {RESPONSE_TIMEOUT_SECONDS:g} s {phase}") from None
        except (OSError, ValueError, http.client.HTTPException) as error:
            # Wait for the exit status, because a crashing process closes its connections shortly before it exits.
            with contextlib.suppress(Exception):
                self.child.process.wait(5)
            raise Failed(
                f"the model's process {self.child.end() or f'closed the connection ({error})'} {phase}"
            ) from None

    def request_on_new_connection(self) -> tuple[int, Any]:
        """Like `predict_example`, but safe to call concurrently."""
        connection = _Connection(self._path, RESPONSE_TIMEOUT_SECONDS)
        try:
            connection.request("POST", "/example")
            result_for = connection.getresponse()
            return result_for.status, json.loads(result_for.read())
        except (OSError, ValueError, http.client.HTTPException) as error:
            with contextlib.suppress(Exception):
                self.child.process.wait(5)
            how = self.child.end() or f"closed the connection ({error})"
            raise Failed(f"the model's process {how} under concurrent requests") from None
        finally:
            connection.close()

    def wait_until_ready(self) -> float:
        """Waits for the server to become ready, and returns the elapsed seconds."""
        started = time.monotonic()
        elapsed = 0.0
        while elapsed < self.within_seconds:
            with contextlib.suppress(OSError, ValueError, http.client.HTTPException):
                # Limit the health check to the remaining time: native code that holds the GIL can block it.
                self._connection.timeout = self.within_seconds - elapsed
                if self.request("GET", "/v2/health/ready")[0] == 200:
                    self._connection.close()
                    self._connection.timeout = RESPONSE_TIMEOUT_SECONDS
                    return time.monotonic() - started
            end = self.child.end()
            if end is not None:
                raise Failed(self.child.reason() or f"the model's process {end} while loading")
            time.sleep(0.02)
            elapsed = time.monotonic() - started
        self.child.dump_stacks()
        seconds = f"{self.within_seconds:g} s"
        raise Failed("the model took too long to load", f"more than {seconds}", seconds)

    def stop(self) -> None:
        """Kills the server and removes its socket."""
        self._connection.close()
        self.child.stop()
        shutil.rmtree(self.folder, ignore_errors=True)


def _report(line: str) -> None:
    print(line, flush=True)


def _mib(memory: Optional[float]) -> str:
    return "unknown memory" if memory is None else f"{memory:.0f} MiB"


def check(
    model_path: str,
    run: Run,
    ready_within: Optional[float],
    tests_within_seconds: float,
    latency_p99_ms: Optional[float],
    memory_mib: Optional[float],
) -> None:
    """Runs all checks, and raises on the first failure."""
    manifest = manifest_of(model_path)
    replica = _Replica(model_path, ready_within or ready_within_seconds(manifest))
    try:
        seconds = replica.wait_until_ready()
        replica.child.reset_peak_memory()
        run.log_metrics({"load_seconds": seconds})
        _report(f"ready after {seconds:.1f} s, with {_mib(replica.child.memory_mib())}")
        _check_example(replica, manifest)
        median_ms = _check_load(replica, run, latency_p99_ms)
        _check_concurrency(replica, median_ms)
        memory = replica.child.peak_memory_mib()
        if memory is not None:
            run.log_metrics({"memory_mib": memory})
            if memory_mib is not None and memory > memory_mib:
                raise Failed("a replica uses too much memory", _mib(memory), _mib(memory_mib))
    finally:
        replica.stop()
    _run_project_tests(model_path, run, tests_within_seconds)


def _check_example(replica: _Replica, manifest: dict[str, Any]) -> None:
    status, first = replica.predict_example("on its example")
    if status == 404:
        # Fail if there is no usable example: the model would otherwise reach users untested.
        raise Failed(str(first.get("error")))
    if status != 200:
        raise Failed(f"the model fails on its example: {first.get('error')}")
    signature = manifest.get("signature")
    signature = signature if isinstance(signature, dict) else {}
    outputs: Any = signature.get("outputs")
    result_for = first["predictions"]
    if Inputs(signature.get("inputs")).is_single and isinstance(result_for, list) and result_for:
        # Check only the first prediction: the model's example was one record, so its signature describes one.
        result_for = result_for[0]
    actual = described(result_for)
    if not fits(result_for, outputs):
        raise Failed("the output does not match the signature", actual, _allowed(outputs))
    what = "its example" if manifest.get("example") else "a synthetic row (no example was registered)"
    _report(f"answers {what} with {actual}" + (", which matches its signature" if outputs else ""))
    same = (
        replica.predict_example("on the second request with its example")[1].get("predictions") == first["predictions"]
    )
    _report(f"the same input gives {'the same output' if same else 'a different output each time'}")


def described(result_for: Any) -> str:
    """Describes the type and shape of a prediction."""
    shape, leaf = _shape(result_for)
    kinds = {bool: "booleans", int: "integers", float: "numbers", str: "text", dict: "objects"}
    return f"{kinds.get(type(leaf), 'nothing')} of shape {shape}"


def _shape(result_for: Any) -> tuple[list[int], Any]:
    """Returns the shape of nested lists, and their first leaf value."""
    shape = []
    while isinstance(result_for, list):
        shape.append(len(result_for))
        result_for = result_for[0] if result_for else None
    return shape, result_for


def _allowed(outputs: dict[str, Any]) -> str:
    if outputs.get("kind") == "tensor":
        return f"{outputs['dtype']} of shape {outputs['shape']}"
    return f"a {outputs.get('dtype') or outputs.get('kind')}"


def fits(result_for: Any, outputs: Optional[dict[str, Any]]) -> bool:
    """Whether a JSON prediction matches the registered output signature."""
    kind = (outputs or {}).get("kind")
    if outputs is None or kind is None:
        return True
    if kind in ("table", "mapping"):
        names = [item["name"] for item in outputs["columns"]] if kind == "table" else list(outputs["fields"])
        return isinstance(result_for, dict) and set(result_for) == set(names)
    if kind == "list":
        return isinstance(result_for, list)
    shape, leaf = _shape(result_for)
    wanted = outputs.get("shape") or []
    if len(shape) != len(wanted) or any(size not in (-1, actual) for size, actual in zip(wanted, shape)):
        return False
    # Accept null, "inf" and "-inf", which is how responses encode NaN and infinities.
    if leaf is None or isinstance(leaf, str) and leaf in ("inf", "-inf"):
        return True
    dtype = str(outputs.get("dtype"))
    if dtype.startswith("bool"):
        return isinstance(leaf, bool)
    if dtype.startswith(("int", "uint")):
        return isinstance(leaf, int) and not isinstance(leaf, bool)
    if dtype.startswith(("float", "bfloat")):
        return isinstance(leaf, (int, float)) and not isinstance(leaf, bool)
    return True


def _check_load(replica: _Replica, run: Run, latency_p99_ms: Optional[float]) -> float:
    """Checks latency and memory growth under load. Returns the median latency in milliseconds."""
    before = replica.child.memory_mib()
    leaks = []
    # If memory grows, repeat the load test to tell a leak from a cache, which stops growing.
    for _ in range(2):
        latencies, leak = _load(replica)
        leaks.append(leak)
        if leak <= LEAK_KIB_PER_REQUEST:
            break
    ordered = sorted(latencies)
    median, slowest = (ordered[int(share * (len(ordered) - 1) + 0.5)] for share in (0.5, 0.99))
    run.log_metrics({"latency_p50_ms": median, "latency_p99_ms": slowest})
    _report(
        f"{len(latencies)} sequential requests: p50 {median:.1f} ms, p99 {slowest:.1f} ms; {_mib(before)} before, "
        f"{_mib(replica.child.memory_mib())} after"
    )
    if min(leaks) > LEAK_KIB_PER_REQUEST:
        raise Failed("memory grows with each request", f"{min(leaks):.0f} KiB", f"{LEAK_KIB_PER_REQUEST} KiB")
    if latency_p99_ms is not None and slowest > latency_p99_ms:
        raise Failed("the p99 latency is too high", f"{slowest:.1f} ms", f"{latency_p99_ms:g} ms")
    return median


def _check_concurrency(replica: _Replica, median_ms: float) -> None:
    """Sends concurrent requests. They may be batched, which raises the peak memory."""
    count = min(BURST_REQUESTS, int(BURST_SECONDS * 1000 / max(median_ms, 0.001)))
    if count < 2:
        return
    with ThreadPoolExecutor(count) as callers:
        answers = list(callers.map(lambda _: replica.request_on_new_connection(), range(count)))
    rejected = next((result_for for status, result_for in answers if status != 200), None)
    if rejected is not None:
        raise Failed(f"one of {count} concurrent requests failed: {rejected.get('error')}")
    _report(f"{count} concurrent requests: peak memory {_mib(replica.child.peak_memory_mib())}")


def _load(replica: _Replica) -> tuple[list[float], float]:
    """Returns the latencies in milliseconds, and the memory growth per request in KiB (0 unless steady)."""
    latencies: list[float] = []
    readings = [replica.child.memory_mib()]
    requested = []
    started = time.monotonic()
    for part in range(1, LOAD_PARTS + 1):
        ends = started + LOAD_SECONDS * part / LOAD_PARTS
        while len(latencies) < LOAD_REQUESTS * part // LOAD_PARTS:
            sent = time.perf_counter()
            status, result_for = replica.predict_example("under load")
            latencies.append((time.perf_counter() - sent) * 1000)
            if status != 200:
                raise Failed(f"request {len(latencies)} failed under load: {result_for.get('error')}")
            if time.monotonic() > ends:
                break
        readings.append(replica.child.memory_mib())
        requested.append(len(latencies))
    memory = [reading for reading in readings if reading is not None]
    is_steady = len(memory) == len(readings) and all(now > then for then, now in zip(memory, memory[1:]))
    # Ignore the first part of the load test, which includes warm-up.
    grown = memory[-1] - memory[1] if is_steady else 0.0
    return latencies, grown * 1024 / (requested[-1] - requested[0]) if grown > LEAK_MIB else 0.0


def _run_project_tests(model_path: str, run: Run, within_seconds: float) -> None:
    root = os.path.dirname(os.path.abspath(model_path))
    if not os.path.isdir(os.path.join(root, "tests")):
        run.log_metrics({"tests_passed": 0, "tests_total": 0})
        _report("no tests: there is no tests folder next to the model")
        return
    folder = tempfile.mkdtemp()
    report = os.path.join(folder, "report.xml")
    if importlib.util.find_spec("pytest") is not None:
        command = ["pytest", "tests", "--quiet", "--color=no", "-p", "no:cacheprovider", "--junitxml", report]
    else:
        is_package = os.path.exists(os.path.join(root, "tests", "__init__.py"))
        command = ["unittest", "discover", "--start-directory", "tests", *(["-t", "."] if is_package else [])]
    environment = dict(os.environ, MODEL_PATH=os.path.abspath(model_path))
    child = Child([sys.executable, "-m", *command], root, environment)
    try:
        with contextlib.suppress(Exception):
            child.process.wait(within_seconds)
        end = child.end()
        if end is None:
            child.dump_stacks()
        passed, total, skipped = _counts(report, child.tail())
    finally:
        child.stop()
        shutil.rmtree(folder, ignore_errors=True)
    run.log_metrics({"tests_passed": passed, "tests_total": total})
    _report(f"{passed} of {total} tests passed" + (f", {skipped} skipped" if skipped else ""))
    if end is None:
        raise Failed("the tests timed out", f"more than {within_seconds:g} s", f"{within_seconds:g} s")
    if passed < total:
        raise Failed("failing tests", total - passed, 0)
    # Accept exit code 5 too, which pytest and unittest use if they find no tests.
    if child.process.returncode not in (0, 5):
        raise Failed(f"the test process {end}")


def _counts(report: str, output: str) -> tuple[int, int, int]:
    """Returns (passed, run, skipped) from pytest's report, or else from unittest's output."""
    if os.path.exists(report):
        with open(report, encoding="utf-8", errors="replace") as file:
            counts = dict(re.findall(r'\b(tests|failures|errors|skipped)="(\d+)"', file.read(4096)))
    else:
        counts = dict(re.findall(r"\b(failures|errors|skipped)=(\d+)", output.rpartition("\nRan ")[2]))
        counts["tests"] = (re.findall(r"^Ran (\d+) tests? in ", output, re.MULTILINE) or ["0"])[-1]
    skipped = int(counts.get("skipped", 0))
    total = int(counts.get("tests", 0)) - skipped
    return max(0, total - int(counts.get("failures", 0)) - int(counts.get("errors", 0))), total, skipped


def main(arguments: Optional[list[str]] = None) -> int:
    """Validates the model and returns the exit code, which is 0 if the model passed."""
    parser = argparse.ArgumentParser(
        prog="python -m engineersofai_platform.server.check", description="Validate a model before it is deployed."
    )
    parser.add_argument(
        "--model-path",
        default=os.environ.get("MODEL_PATH", "/model"),
        help="folder of the model, with its manifest.json [env: MODEL_PATH] (default: %(default)s)",
    )
    parser.add_argument(
        "--ready-within",
        metavar="SECONDS",
        type=positive_number,
        help="timeout for loading the model (default: the registered value, or 600)",
    )
    parser.add_argument(
        "--tests-within",
        metavar="SECONDS",
        type=positive_number,
        default=600.0,
        help="timeout for the project's tests (default: %(default)g)",
    )
    parser.add_argument(
        "--latency-p99-ms", metavar="MS", type=positive_number, help="maximum p99 latency (default: no limit)"
    )
    parser.add_argument(
        "--memory-mib", metavar="MIB", type=positive_number, help="maximum memory of one replica (default: no limit)"
    )
    args = parser.parse_args(arguments)
    run = training_run()
    try:
        check(args.model_path, run, args.ready_within, args.tests_within, args.latency_p99_ms, args.memory_mib)
    except (Failed, PlatformError) as error:
        run.close("failed", str(error))
        _report(f"failed: {error}")
        return 1
    run.close()
    _report("passed")
    return 0


if __name__ == "__main__":
    sys.exit(main())
