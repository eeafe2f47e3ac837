"""Time from `platform run` to the first line after `import pandas, sklearn`, compared with a local virtual environment.

    PLATFORM_BINARY=target/release/platform python3 environment_start.py

The node installs with uv if it is on the PATH, else with pip. The local environment is pip's, with full bytecode.
"""

from __future__ import annotations

import json
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

BINARY = os.path.abspath(os.environ.get("PLATFORM_BINARY", "target/release/platform"))
ROUNDS = 5


def first_line_seconds(project: Path, *command: str) -> float:
    """Runs `command` and returns the seconds until the line that the script prints arrives."""
    start = time.perf_counter()
    with subprocess.Popen([*command, "train.py"], cwd=project, stdout=subprocess.PIPE, text=True) as process:
        lines = {line: time.perf_counter() - start for line in process.stdout or ()}
    if process.returncode != 0:
        sys.exit(f"{' '.join(command)} failed:\n{''.join(lines)}")
    return lines["imported\n"]


def measure(folder: Path) -> None:
    project = folder / "project"
    project.mkdir()
    (project / "requirements.txt").write_text("pandas\nscikit-learn\n")
    (project / "train.py").write_text("import pandas, sklearn\nprint('imported', flush=True)\n")
    python = str(folder / "venv/bin/python")
    subprocess.run(["python3", "-m", "venv", folder / "venv"], check=True)
    subprocess.run([python, "-m", "pip", "install", "--quiet", "-r", project / "requirements.txt"], check=True)
    run = (BINARY, "run", "--quiet", "--gpus", "0")
    first = first_line_seconds(project, *run)
    # Alternate the two commands, so that both see the same machine load.
    rounds = [(first_line_seconds(project, *run), first_line_seconds(project, python)) for _ in range(ROUNDS)]
    median, local = (statistics.median(times) for times in zip(*rounds))
    result = {
        "bench": "environment_start",
        "installer": "uv" if shutil.which("uv") else "pip",
        "value": round(rounds[0][0], 3),
        "unit": "s",
        "aim": round(1.3 * local + 0.3, 3),
        "local": round(local, 3),
        "first_run": round(first, 3),
        "later_runs": round(median, 3),
    }
    print(json.dumps(result))


def main() -> None:
    for name in ("PYTHONDONTWRITEBYTECODE", "PYTHONPYCACHEPREFIX", "PLATFORM_URL", "PLATFORM_TOKEN"):
        os.environ.pop(name, None)
    with tempfile.TemporaryDirectory() as folder:
        home = Path(folder, "home")
        os.environ["PLATFORM_HOME"] = str(home)
        up = [BINARY, "up", "--listen", "127.0.0.1:0", "--serve", "127.0.0.1:0"]
        with subprocess.Popen(up, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as server:
            try:
                while not (home / "client.json").exists():
                    if server.poll() is not None:
                        sys.exit("platform up has exited")
                    time.sleep(0.1)
                measure(Path(folder))
            finally:
                server.terminate()


if __name__ == "__main__":
    main()
