"""Pipeline steps that each depend on a number in a different way. `cache.rs` edits the numbers to test the cache."""

import ctypes
import dataclasses
import datetime
import glob
import importlib
import json
import os
import pathlib
import subprocess
import sys

import engineersofai_platform as platform
from engineersofai_platform import step

DATA = os.environ["DATA"]
REGISTRY = {}
RATE = 0
OPTIONS = {"depth": 0}


@dataclasses.dataclass
class Source:
    path: pathlib.Path


class Settings:
    width = 0


def register(function):
    REGISTRY[function.__name__] = function


@register
def small():
    return "<registry>"


def passed():
    return "<argument>"


def named():
    return "<evaluated>"


@step
def registry():
    return REGISTRY["small"]()


@step
def argument(function):
    return function()


@step
def evaluated(text):
    return eval(text)


@step
def build(name):
    return importlib.import_module(name).Network(), sorted(glob.glob("ta" + "bles/?.csv"))


@step
def upstream(model):
    return model.fit()


@step
def returned(paths):
    return [open(path).read() for path in paths]


@step
def configured(source):
    return open(json.loads(source.path.read_text())["path"]).read()


@step
def listed():
    return sorted(os.listdir(DATA + "/parts"))


@step
def probed():
    return [number for number in range(100) if pathlib.Path(f"flag-{number}").exists()]


@step
def child():
    return subprocess.check_output([sys.executable, "-Sm", "tool"], text=True)


@step
def native(source):
    descriptors = [ctypes.CDLL(None).open(path, os.O_RDONLY) for path in (b"native.bin", bytes(source.path))]
    return [os.read(descriptor, 10) for descriptor in descriptors]


@step
def guard(rows, day=datetime.date(2026, 11, 3), *, debug, options=OPTIONS):
    rows.append(RATE)
    platform.current_run().log_metrics({"rows": len(rows)})
    return rows, options, Settings.width, os.environ["MODE"], debug


@platform.pipeline(tags={"team": "nlp"})
def flow(debug=True):
    rows = []
    model, paths = build("network")
    results = [
        registry(),
        argument(passed),
        evaluated("named()"),
        upstream(model),
        returned(paths),
        configured(Source(pathlib.Path("config.json"))),
        listed(),
        probed(),
        child(),
        native(Source(pathlib.Path(DATA, "outside.bin"))),
        guard(rows, debug=debug),
    ]
    print("results:", rows, [(one.value, sorted(one.params.items()), one.metrics) for one in results])


if __name__ == "__main__":
    RATE = OPTIONS["depth"] = Settings.width = os.environ["MODE"] = "<guard>"
    flow()
