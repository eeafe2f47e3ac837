"""Measures pipeline overhead, compared with a plain array of the same runs, with Metaflow and with Prefect.

    PLATFORM_BINARY=target/release/platform PEERS_PYTHON=peers/bin/python python3 pipelines.py [LARGEST]

`PEERS_PYTHON` has the packages `metaflow` and `prefect`; without it they are left out. Each figure is the wall time of
the command that a user types.
"""

from __future__ import annotations

import contextlib
import json
import os
import re
import socket
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path

BINARY = os.path.abspath(os.environ.get("PLATFORM_BINARY", "target/release/platform"))
PEERS = os.environ.get("PEERS_PYTHON")
# The default concurrency of a `map` whose steps reserve no resources. The array and Metaflow get the same.
CONCURRENCY = 16

# Each script has one step that returns `count`, and then squares the numbers below it.
OURS = """\
import engineersofai_platform as platform
@platform.step
def begin(count):
    return count
@platform.step
def square(number):
    return number * number
@platform.pipeline(tags={"team": "bench"})
def squares(count):
    square.map(range(begin(count).value))
"""
METAFLOW = """\
from metaflow import FlowSpec, Parameter, step
class Squares(FlowSpec):
    count = Parameter("count", type=int)
    @step
    def start(self):
        self.numbers = list(range(self.count))
        self.next(self.square, foreach="numbers")
    @step
    def square(self):
        self.result = self.input * self.input
        self.next(self.join)
    @step
    def join(self, inputs):
        self.next(self.end)
    @step
    def end(self):
        pass
Squares()
"""
# Metaflow's `foreach` needs two extra steps, so the smallest flow is timed without it.
METAFLOW_OF_TWO = """\
from metaflow import FlowSpec, step
class Two(FlowSpec):
    @step
    def start(self):
        self.number = 1
        self.next(self.end)
    @step
    def end(self):
        self.result = self.number * self.number
Two()
"""
PREFECT = """\
import sys
from prefect import flow, task
@task(persist_result=True)
def begin(count):
    return count
@task(persist_result=True)
def square(number):
    return number * number
@flow
def squares(count):
    square.map(range(begin(count))).result()
squares(int(sys.argv[1]))
"""
MEMORY = OURS + "    import resource\n    print('KiB', resource.getrusage(resource.RUSAGE_SELF).ru_maxrss)\n"


class Bench:
    """A folder with the scripts, in which commands are timed."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.environment = {
            **{name: value for name, value in os.environ.items() if name != "PYTHONDONTWRITEBYTECODE"},
            "PLATFORM_HOME": str(folder / "home"),
            "PREFECT_HOME": str(folder / "prefect"),
            "PREFECT_SERVER_ANALYTICS_ENABLED": "false",
            "DO_NOT_TRACK": "1",
            "USER": "bench",
        }
        ours = {"ours.py": OURS, "memory.py": MEMORY, "bare.py": "print(2 * 2)\n"}
        peers = {"flow.py": METAFLOW, "two.py": METAFLOW_OF_TWO, "tasks.py": PREFECT}
        for location, scripts in (("ours", ours), ("peers", peers)):
            (folder / location).mkdir()
            for name, text in scripts.items():
                (folder / location / name).write_text(text)

    def time(self, *command: str) -> tuple[float, str]:
        """Runs a command, and returns its duration in seconds and its output."""
        folder = self.folder / ("ours" if command[0] == BINARY else "peers")
        started = time.perf_counter()
        ended = subprocess.run(command, cwd=folder, env=self.environment, capture_output=True, text=True, check=False)
        if ended.returncode != 0:
            sys.exit(f"{' '.join(command)} failed:\n{ended.stdout[-2000:]}{ended.stderr[-2000:]}")
        return time.perf_counter() - started, ended.stdout

    def pipeline(self, script: str, count: int, how: str = "--fresh") -> tuple[float, str]:
        """Times a pipeline on the platform."""
        return self.time(BINARY, "pipelines", "run", script, "--param", f"count={count}", how)

    @contextlib.contextmanager
    def serving(self, port: int, health: str, *command: str) -> Iterator[None]:
        """Starts a server and waits until it is healthy. Stops it on exit."""
        server = subprocess.Popen(command, env=self.environment, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        try:
            while not answers(f"http://127.0.0.1:{port}{health}"):
                if server.poll() is not None:
                    sys.exit(f"{' '.join(command)} has exited")
                time.sleep(0.2)
            yield
        finally:
            server.terminate()
            server.wait()


def answers(url: str) -> bool:
    try:
        urllib.request.urlopen(url, timeout=5).close()
    except OSError:
        return False
    return True


def free_port() -> int:
    """Returns an unused loopback port."""
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        return int(listener.getsockname()[1])


def compare_with_array(bench: Bench, count: int) -> None:
    """Prints the overhead per step, and the peak memory of the pipeline's own run."""
    array = f"0-{count - 1}%{CONCURRENCY}"
    bare, _ = bench.time(BINARY, "run", "--gpus", "0", "--tag", "team=bench", "--array", array, "bare.py")
    mapped, printed = bench.pipeline("memory.py", count)
    figure = {"bench": "pipeline_overhead", "value": round((mapped - bare) / count * 1000, 1), "unit": "ms/step"}
    memory_mib = round(int(re.findall(r"KiB (\d+)", printed)[0]) / 1024, 1)
    more = {"steps": count, "pipeline_s": round(mapped, 2), "array_s": round(bare, 2), "pipeline_mib": memory_mib}
    print(json.dumps({**figure, "aim": 50, **more}), flush=True)


def compare(tool: str, source: str, seconds_for: dict[int, list[float]]) -> None:
    """Prints the duration of two steps, the cost of each further step, and the lines of code."""
    two, hundred = (statistics.median(seconds_for[count]) for count in (1, 101))
    figures = {"two_steps_s": round(two, 2), "each_of_100_ms": round((hundred - two) * 10, 1)}
    print(json.dumps({"bench": "pipeline_peers", "tool": tool, **figures, "lines": source.count("\n")}), flush=True)


def compare_with_peers(bench: Bench) -> None:
    """Warms each tool's caches, then times a two-step pipeline three times and one with 100 more steps once."""

    def measure(tool: str, source: str, run: Callable[[int], tuple[float, str]]) -> None:
        run(1)
        compare(tool, source, {count: [run(count)[0] for _ in range(3 if count == 1 else 1)] for count in (1, 101)})

    measure("platform", OURS, lambda count: bench.pipeline("ours.py", count))
    measure("platform --dev", OURS, lambda count: bench.pipeline("ours.py", count, "--dev"))
    if PEERS is None:
        return
    many = ["flow.py", "run", "--max-num-splits", "200", "--max-workers", str(CONCURRENCY), "--count"]
    measure(
        "metaflow",
        METAFLOW,
        lambda count: bench.time(PEERS, *([*many, str(count)] if count > 1 else ["two.py", "run"])),
    )
    port = free_port()
    # Prefect gets the same conditions as the platform: a running server and no cache.
    bench.environment.update(PREFECT_API_URL=f"http://127.0.0.1:{port}/api", PREFECT_TASKS_REFRESH_CACHE="true")
    with bench.serving(port, "/api/health", PEERS, "-m", "prefect", "server", "start", "--port", str(port)):
        measure("prefect", PREFECT, lambda count: bench.time(PEERS, "tasks.py", str(count)))


def main() -> None:
    """Prints a line of JSON for each figure."""
    largest = int(sys.argv[1]) if len(sys.argv) > 1 else 1000
    port = free_port()
    with tempfile.TemporaryDirectory() as folder:
        bench = Bench(Path(folder))
        indices = ["--listen", f"127.0.0.1:{port}", "--serve", f"127.0.0.1:{free_port()}"]
        with bench.serving(port, "/healthz", BINARY, "up", "--devices", "2xA100-80G", *indices):
            while (
                " ready "
                not in subprocess.run(
                    [BINARY, "nodes", "list"], env=bench.environment, capture_output=True, text=True
                ).stdout
            ):
                time.sleep(0.2)
            bench.pipeline("ours.py", 1)
            for count in (largest // 100, largest // 10, largest):
                compare_with_array(bench, max(count, 1))
            compare_with_peers(bench)


if __name__ == "__main__":
    main()
