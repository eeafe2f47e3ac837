"""Time from `log_checkpoint` until the next attempt has the file, compared with copying, syncing and hashing it twice.

    PLATFORM_BINARY=target/release/platform python3 checkpoints.py

The time includes ending one attempt and starting the next. Each round starts a new platform to measure peak memory.
With --download, the next attempt finds no cached snapshot, as on another node.
"""

from __future__ import annotations

import hashlib
import json
import os
import re
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

BINARY = os.path.abspath(os.environ.get("PLATFORM_BINARY", "target/release/platform"))
SIZES_MIB = (200, 700, 2048)
ROUNDS = 3

SCRIPT = """
import json, os, resource, shutil, sys, time
import engineersofai_platform as platform

if os.path.exists("weights.bin"):
    print(json.dumps({"restored": time.time(), "bytes": os.path.getsize("weights.bin")}))
    sys.exit()
shutil.copyfile(sys.argv[1], "weights.bin")
os.sync()
run = platform.training_run()
began = time.time()
run.log_checkpoint("weights.bin", step=1)
peak_mib = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024
print(json.dumps({"began": began, "blocked": time.time() - began, "script_mib": peak_mib}))
sys.exit(1)
"""


def copy_twice(source: Path, folder: Path) -> float:
    started = time.perf_counter()
    for name in ("saved", "restored"):
        source = shutil.copyfile(source, folder / name)
        digest = hashlib.sha256()
        with open(source, "rb") as file:
            os.fsync(file.fileno())
            while block := file.read(1 << 20):
                digest.update(block)
    return time.perf_counter() - started


def save_and_restore(source: Path, folder: Path) -> dict[str, float]:
    home, project = folder / "home", folder / "project"
    project.mkdir()
    (project / "train.py").write_text(SCRIPT)
    os.environ["PLATFORM_HOME"] = str(home)
    up = [BINARY, "up", "--listen", "127.0.0.1:0", "--serve", "127.0.0.1:0"]
    with subprocess.Popen(up, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as server:
        try:
            while not (home / "client.json").exists():
                if server.poll() is not None:
                    sys.exit("platform up has exited")
                time.sleep(0.1)
            subprocess.run([BINARY, "run", "--gpus", "0", "--", "true"], cwd=project, check=True, capture_output=True)
            if "--download" in sys.argv:
                next(home.rglob("attempts")).with_name("snapshots").touch()
            subprocess.run([BINARY, "policy", "set", "--retry-wait", "1ms"], check=True, capture_output=True)
            run = [BINARY, "run", "--quiet", "--gpus", "0", "--retries", "1", "train.py", str(source)]
            lines = subprocess.check_output(run, cwd=project, text=True).splitlines()
            status = Path(f"/proc/{server.pid}/status").read_text()
        finally:
            server.terminate()
    seen = {key: value for line in lines if line.startswith("{") for key, value in json.loads(line).items()}
    if seen.pop("bytes") != source.stat().st_size:
        sys.exit("the restored file has the wrong size")
    seen["seconds"] = seen.pop("restored") - seen.pop("began")
    return {**seen, "platform_mib": int(re.findall(r"VmHWM:\s*(\d+)", status)[0]) / 1024}


def one_round(source: Path) -> dict[str, float]:
    os.sync()
    with tempfile.TemporaryDirectory() as folder:
        baseline = copy_twice(source, Path(folder))
    os.sync()
    with tempfile.TemporaryDirectory() as folder:
        measured = save_and_restore(source, Path(folder))
    return {"value": measured["seconds"] / baseline, "baseline_seconds": baseline, **measured}


def main() -> None:
    for name in ("PLATFORM_URL", "PLATFORM_TOKEN"):
        os.environ.pop(name, None)
    for size_mib in SIZES_MIB:
        with tempfile.NamedTemporaryFile() as source:
            source.writelines(os.urandom(1 << 20) for _ in range(size_mib))
            source.flush()
            rounds = [one_round(Path(source.name)) for _ in range(ROUNDS)]
        medians = {key: round(statistics.median(item[key] for item in rounds), 2) for key in rounds[0]}
        ratios = sorted(round(item["value"], 2) for item in rounds)
        result = {"bench": "checkpoints", "size_mib": size_mib, "unit": "times the baseline", "rounds": ratios}
        print(json.dumps({**result, **medians}), flush=True)


if __name__ == "__main__":
    main()
