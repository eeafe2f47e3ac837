"""Runs a serving bench with its transformer deployed: `deployed.py BENCH.py ARGUMENTS...`.

The bench itself deploys only the forest. This script changes what its `Gateway` registers and deploys.
"""

from __future__ import annotations

import importlib.util
import pathlib
import shutil
import subprocess
import sys
import tempfile
from typing import Any

NAME = "sentiment"
OVERRIDES = ["--override", "gpus=0", "--override", "metric=agreement>=1", "--reason", "measured beside peers on a CPU"]
# Pin the package versions that the other servers in the benchmark use.
PINS = "from importlib.metadata import version as v; print(*(f'{p}=={v(p)}' for p in ('torch', 'transformers')), sep='\\n')"


def main(path: str, *arguments: str) -> None:
    """Loads the bench, replaces its `Gateway`, and runs it."""
    spec = importlib.util.spec_from_file_location("bench", path)
    assert spec is not None and spec.loader is not None
    bench: Any = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(bench)

    class Gateway(bench.Gateway):  # type: ignore[misc]
        path = f"/{NAME}"

        def platform(self, command: str, *more: str, **options: Any) -> Any:
            if command != "run":
                return super().platform(command, *more, *(OVERRIDES if command == "deploy" else []), **options)
            with tempfile.TemporaryDirectory() as project:
                shutil.copy(pathlib.Path(__file__).with_name("register.py"), project)
                pins = subprocess.check_output([f"{self.work}/envs/torch/bin/python", "-c", PINS])
                pathlib.Path(project, "requirements.txt").write_bytes(pins)
                run = ["run", "--tag", "team=bench", "register.py", self.work, NAME]
                return super().platform(*run, **{**options, "cwd": project})

    bench.NAME, bench.SERVERS["Gateway"] = NAME, Gateway
    sys.argv = [path, *arguments]
    bench.main()


if __name__ == "__main__":
    main(*sys.argv[1:])
