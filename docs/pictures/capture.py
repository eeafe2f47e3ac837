"""Recreates the pictures in this folder: `python3 docs/pictures/capture.py target/debug/platform`.

Starts a temporary cluster with simulated GPUs, trains and deploys real models on it, and takes screenshots of the
console. Needs `pip install playwright`, access to a package index, and `chromium` and `pngquant` on the PATH.
"""

from __future__ import annotations

import contextlib
import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from playwright.sync_api import sync_playwright

HERE = Path(__file__).resolve().parent
NODES = {"gpu-01": "8xA100-80G", "gpu-02": "8xA100-80G", "gpu-03": "8xA100-80G"}
QUOTAS = {"vision": 12, "diagnostics": 8, "quality": 4}
# Team, name, GPUs and data set of the runs that are active in the pictures. The last one does not fit, and is queued.
ACTIVE_RUNS = [
    ("vision", "digits-wide", 8, "digits"),
    ("diagnostics", "tumour-classifier", 4, "breast_cancer"),
    ("diagnostics", "tumour-ablation", 2, "breast_cancer"),
    ("quality", "wine-cultivar", 2, "wine"),
    ("vision", "digits-distilled", 4, "digits"),
    ("quality", "wine-full-search", 8, "wine"),
]
TIMEOUT_S = 300


class Cluster:
    """A platform whose data and project folder are in `home`."""

    def __init__(self, binary: Path, home: Path, cleanup: contextlib.ExitStack) -> None:
        self.binary, self.home, self.cleanup = binary, home, cleanup
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith("PLATFORM_")}
        self.environment["PLATFORM_HOME"] = str(home / "platform")
        self.project = home / "project"
        self.project.mkdir()
        self.tokens: dict[str, str] = {}

    def run(self, arguments: str, team: str | None = None) -> str:
        """Runs a command as the administrator or as a member of `team`, and returns its output."""
        environment = {**self.environment, **({"PLATFORM_TOKEN": self.tokens[team]} if team else {})}
        command = [str(self.binary), *shlex.split(arguments)]
        return subprocess.check_output(command, env=environment, cwd=self.project, text=True, timeout=TIMEOUT_S).strip()

    def spawn(self, arguments: str) -> None:
        """Starts a server, which is stopped during cleanup."""
        process = subprocess.Popen([str(self.binary), *shlex.split(arguments)], env=self.environment, cwd=self.home)
        self.cleanup.callback(process.wait)
        self.cleanup.callback(process.terminate)


def wait_until(condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError("the cluster did not reach the expected state")
        time.sleep(0.5)


def stop_runs(cluster: Cluster) -> None:
    """Stops all runs and waits until they have ended. Runs outlive the servers."""

    def active() -> list[str]:
        table = cluster.run("runs list --quiet --limit 100")
        return re.findall(r"^(\w+-\d+) .* (?:queued|assigned|preparing|running|stopping) ", table, re.MULTILINE)

    for run in active():
        # Ignore a failure to stop the run, which may have ended in the meantime.
        with contextlib.suppress(subprocess.CalledProcessError):
            cluster.run(f"stop --quiet --yes {run}")
    wait_until(lambda: not active())


def stop_launchers(home: Path) -> None:
    """Stops the launchers whose sockets are in `home`. A launcher outlives its agent."""
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            if f"\0launcher\0--socket\0{home}/".encode() in (process / "cmdline").read_bytes():
                os.kill(int(process.name), signal.SIGTERM)


def start(cluster: Cluster) -> None:
    """Starts the nodes, and creates the teams with their quotas and accounts."""
    cluster.cleanup.callback(stop_launchers, cluster.home)
    (first, devices), *others = NODES.items()
    cluster.spawn(f"up --listen 127.0.0.1:0 --serve 127.0.0.1:0 --node {first} --devices {devices}")
    client = cluster.home / "platform/client.json"
    wait_until(client.exists)
    url = json.loads(client.read_text())["url"]
    for node, devices in others:
        (cluster.home / f"{node}.token").write_text(cluster.run(f"tokens create --user {node} --role agent --quiet"))
        cluster.spawn(f"agent --url {url} --token-file {node}.token --node {node} --data {node} --devices {devices}")
    wait_until(lambda: cluster.run("nodes list").count(" ready ") == len(NODES))
    cluster.cleanup.callback(stop_runs, cluster)
    for team, gpus in QUOTAS.items():
        cluster.run(f"tenants create {team}")
        cluster.run(f"quotas set {team} --gpus {gpus}")
        cluster.tokens[team] = cluster.run(f"tokens create --user {team}-dev --tenant {team} --quiet")


def train(cluster: Cluster) -> dict[str, tuple[str, str, int]]:
    """Runs the workloads. Returns each picture's route, a selector to wait for, and its height."""
    shutil.copy(HERE / "train.py", cluster.project)
    (cluster.project / "requirements.txt").write_text("scikit-learn>=1.5,<2\n")

    def submit(team: str, arguments: str) -> str:
        return cluster.run(f"run --detach --quiet --env OMP_NUM_THREADS=1 {arguments}", team)

    grid = "--sweep lr=0.0003,0.001,0.01 --sweep hidden=16,64 --max-concurrent 2"
    sweep = submit("vision", f"--name digits-sweep {grid} train.py --lr {{lr}} --hidden {{hidden}}")
    cluster.run(f"runs wait {sweep}")
    best = submit("vision", "--name digits train.py --lr 0.01 --register digits-classifier")
    cluster.run(f"runs wait {best}")
    cluster.cleanup.callback(cluster.run, "deployments stop digits-classifier --yes")
    cluster.run("deploy digits-classifier --production", "vision")
    for team, name, gpus, data in ACTIVE_RUNS:
        submit(team, f"--name {name} --gpus {gpus} train.py --data {data} --epochs 100 --pause 3")
    time.sleep(45)
    return {
        "compare": (f"compare?array={sweep}", ".chart canvas", 1040),
        "run": (f"runs/{best}", ".chart canvas", 450),
        "cluster": ("cluster", ".cells", 410),
    }


def capture(cluster: Cluster, pages: dict[str, tuple[str, str, int]]) -> None:
    """Saves a screenshot of each page, reduced to 256 colours."""
    flags = ["--disable-background-networking", "--disable-component-update", "--disable-sync", "--disable-quic"]
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"), args=flags)
        page = browser.new_page(color_scheme="light", device_scale_factor=1.5)
        link = json.loads(cluster.run("open --print --json"))["url"]
        page.goto(link)
        page.wait_for_selector("table.runs")
        for name, (route, selector, height) in pages.items():
            page.set_viewport_size({"width": 1200, "height": height})
            page.goto(f"{link.split('#')[0]}#/{route}")
            page.wait_for_selector(selector)
            page.wait_for_timeout(2000)
            picture = subprocess.check_output(["pngquant", "--strip", "--nofs", "-"], input=page.screenshot())
            (HERE / f"{name}.png").write_bytes(picture)


def main(binary: str) -> None:
    with tempfile.TemporaryDirectory() as home, contextlib.ExitStack() as cleanup:
        cluster = Cluster(Path(binary).resolve(), Path(home), cleanup)
        start(cluster)
        capture(cluster, train(cluster))


if __name__ == "__main__":
    main(*sys.argv[1:])
