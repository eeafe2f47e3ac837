"""Reading sweep parameters, and rejecting invalid sweeps."""

from __future__ import annotations

import json
import pickle

import pytest

from engineersofai_platform import Sweep, _sweeps
from engineersofai_platform._jobs.job import _Log
from engineersofai_platform.pipelines.values import Encoder

SWEPT = '{"depth": 3, "kind": "svm", "lr": 0.01}'


def test_sweep_parameters_are_read_from_the_environment(script):
    code = "print(platform.sweep_parameters())"
    assert script(code)[0] == "{}\n"
    assert script(code, PLATFORM_SWEEP="no json")[0] == "{}\n"
    assert script(code, PLATFORM_SWEEP="[1]")[0] == "{}\n"
    assert script(code, PLATFORM_SWEEP=SWEPT)[0] == f"{json.loads(SWEPT)}\n"


def test_sweep_parameters_are_logged_and_script_parameters_override_them(script, store, online):
    code = """
        with platform.training_run(name="swept", params={"lr": 0.5, "width": 8}):
            pass
        with platform.training_run(name="nested"):
            pass
        """
    script(code, **online, PLATFORM_SWEEP=SWEPT, PLATFORM_RUN_ID="run-7")
    retained = [record["params"] for record in store.records(kind="params")]
    assert retained == [{"depth": 3, "kind": "svm", "lr": 0.01}, {"lr": 0.5, "width": 8}]


def test_invalid_sweeps_are_rejected(script):
    code = """
        import sys
        asked = [
            (["train.py"], {}),
            (["train.py"], {"lr": []}),
            (["train.py"], {"lr": ["a,b"]}),
            ("train.py --fast", {"lr": [1]}),
            ([], {"lr": [1]}),
        ]
        for command, parameters in asked:
            try:
                platform.sweep(command, parameters)
            except platform.PlatformError as error:
                print(error)
        try:
            platform.sweep(["train.py"], {"lr": [1]}, seed=3)
        except platform.PlatformError as error:
            print(error)
        """
    message = script(code, PLATFORM_BINARY="/nowhere/platform")[0].splitlines()
    assert message == [
        'a sweep needs parameters; pass a mapping such as {"lr": [0.1, 0.01]}',
        "parameter 'lr' has no values; expected at least one",
        "value 'a,b' of parameter 'lr' cannot be swept; values must not be empty or contain ',' or '..'",
        'no file \'train.py --fast\'; give a command with arguments as a list: ["train.py", "--fast"]',
        'command [] must be a script or a non-empty list such as ["train.py", "--fast"]',
        "seed applies only to random sweeps; pass samples=N too",
    ]


@pytest.mark.parametrize(
    ("name", "values", "flag", "warns"),
    [
        ("lr", ["0.1", "0.01"], "lr:text=0.1,0.01", True),
        ("lr", ["0.1", 2], "lr=0.1,2", True),
        ("version:text", ["3.10"], "version:text=3.10", False),
        ("lr", [0.1, "auto"], "lr=0.1,auto", False),
    ],
)
def test_strings_that_look_like_numbers_give_a_warning(capsys, name, values, flag, warns):
    assert _sweeps._parameter(name, values) == flag
    assert ("string" in capsys.readouterr().err) == warns


@pytest.mark.system
@pytest.mark.parametrize("kind", [Sweep, _Log])
def test_subclasses_of_str_are_serialized_as_text(kind):
    import yaml

    text = pickle.loads(pickle.dumps(kind("array-7")))
    assert yaml.safe_dump([text, text]) == yaml.dump([text, text]) == "- array-7\n" * 2
    assert Encoder(None).encode(text) == "array-7"
