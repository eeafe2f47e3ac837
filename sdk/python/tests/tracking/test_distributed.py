"""The start-up hook, the launcher and stopping a multi-rank run, on one machine. tests/e2e covers several nodes."""

from __future__ import annotations

import json
import os
import signal
import textwrap

import pytest
from conftest import PACKAGE

from engineersofai_platform import launch
from engineersofai_platform._distributed import failures as _failures


@pytest.fixture
def inside(script):
    """The environment variables of a process in a platform run."""
    script.spool.mkdir(parents=True)
    return {
        "PYTHONPATH": os.pathsep.join([os.path.join(PACKAGE, "startup"), PACKAGE, str(script.folder)]),
        "PLATFORM_SPOOL": script.spool,
        "PLATFORM_SENDER": "agent",
        "PLATFORM_RUN_ID": "run-5",
        "PLATFORM_ATTEMPT": 2,
        "PLATFORM_MEMBER": 0,
    }


def failures(script):
    lines = [line for path in script.spool.glob("run-5/w-*/0*.ndjson") for line in path.read_text().splitlines()]
    return [record["failure"] for record in map(json.loads, lines) if record["k"] == "failure"]


def stacks(script, inside):
    result = script.module("engineersofai_platform.stacks", PLATFORM_VISIT=1, **inside)
    assert result.returncode == 0, result.stderr
    return json.loads(result.stdout)


def test_platform_sitecustomize_also_imports_the_sitecustomize_of_the_user(script, inside):
    assert script("", **inside) == ("", "")
    (script.folder / "sitecustomize.py").write_text("print('theirs'); name = 'theirs'")
    assert script("import sitecustomize; print(sitecustomize.name)", **inside) == ("theirs\ntheirs\n", "")
    assert os.listdir(script.spool) == ["stack-0"]


def test_stack_dump_includes_a_process_stuck_holding_the_gil_and_its_child(script, inside):
    code = """
        import ctypes, os

        def load():
            print("ready", flush=True)
            os.read(parent_lives, 1)

        def deadlock():
            mutex = ctypes.create_string_buffer(64)
            print("ready", flush=True)
            for _ in range(2):
                ctypes.PyDLL(None).pthread_mutex_lock(mutex)

        parent_lives, writer = os.pipe()
        if os.fork():
            deadlock()
        os.close(writer)
        load()
        """
    process = script.start(code, RANK=3, **inside)
    try:
        assert process.stdout.read(12).count("ready") == 2
        for _ in range(2):
            rank, child = stacks(script, inside)
            assert (rank["rank"], rank["pid"], rank["stack"].count("in deadlock")) == (3, process.pid, 1)
            assert child["rank"] is None and "in load" in child["stack"]
    finally:
        process.kill()
    assert process.communicate() == ("", "")


def test_stack_dump_omits_processes_that_have_ended(script, inside):
    script("", **inside)
    assert stacks(script, inside) == []


@pytest.mark.parametrize("prelude", ["", "import sys; sys.excepthook = sys.__excepthook__; "])
def test_an_uncaught_exception_is_recorded_once(script, inside, prelude):
    _, err = script(prelude + "raise ValueError('x' * 5000 + ' end')", fails=True, RANK=1, WORLD_SIZE=2, **inside)
    assert err.count("Traceback") == 1
    (failure,) = failures(script)
    assert (failure["attempt"], failure["rank"], failure["secondary"]) == (2, 1, False)
    assert len(failure["message"]) == 4000 and failure["message"].endswith("x end")


def test_non_distributed_run_writes_no_failure_record(script, inside):
    script("raise ValueError", fails=True, PET_NPROC_PER_NODE=1, **inside)
    assert failures(script) == []


@pytest.mark.parametrize(
    ("message", "expected"),
    [
        ("[gloo/transport/tcp/pair.cc:534] Connection closed by peer [127.0.0.1]:1", True),
        ("[gloo/transport/tcp/unbound_buffer.cc:81] Timed out waiting 1000ms for recv operation", True),
        ("NCCL error: remote process exited or there was a network error", True),
        ("NCCL error: invalid usage. Duplicate GPU detected", False),
        ("DataLoader timed out after 5 seconds", False),
        ("[Errno 104] Connection reset by peer", False),
    ],
)
def test_only_errors_about_peers_count_as_caused_by_another_rank(message, expected):
    assert _failures.is_secondary(RuntimeError(message)) is expected


def test_launcher_reports_invalid_arguments_and_missing_packages(capsys, monkeypatch):
    assert launch.main(["mpirun", "train.py"]) == launch.main(["torchrun", "-m"]) == launch.main([]) == 2
    assert launch.main(["deepspeed", "train.py"]) == 1
    assert "needs the package deepspeed; add it to requirements.txt" in capsys.readouterr().err
    monkeypatch.setenv("PET_NPROC_PER_NODE", "0")
    assert launch.main(["torchrun", "train.py"]) == 1
    assert "PET_NPROC_PER_NODE is '0'" in capsys.readouterr().err


def torchrun(script, inside, code, **variables):
    (script.folder / "worker.py").write_text(textwrap.dedent(code))
    arguments = ("engineersofai_platform.launch", "torchrun", "-m", "worker")
    return script.module(*arguments, PET_NPROC_PER_NODE=2, GLOO_SOCKET_IFNAME="lo", **inside, **variables)


@pytest.mark.system
@pytest.mark.parametrize(
    ("end", "code", "message"), [("sys.exit(7)", 7, "exited with code 7"), ("os.kill(os.getpid(), 9)", 137, "SIGKILL")]
)
def test_rank_that_exits_without_an_exception_is_recorded(script, inside, end, code, message):
    result = torchrun(script, inside, f"import os, signal, sys\n{end} if os.environ['RANK'] == '1' else signal.pause()")
    assert result.returncode == code, result.stderr
    (failure,) = failures(script)
    assert failure["rank"] == 1 and failure["message"].endswith(message)


@pytest.mark.system
def test_ranks_save_at_the_same_step_even_if_signalled_at_different_times(script, inside):
    code = """
        import os, signal, time
        import torch.distributed as dist
        import engineersofai_platform as platform

        dist.init_process_group("gloo")
        rank = dist.get_rank()
        signals = {(0, 2): signal.SIGUSR1, (1, 4): signal.SIGUSR1, (1, 6): signal.SIGTERM}
        with platform.training_run() as run:
            for step in range(10):
                if (rank, step) in signals:
                    signal.raise_signal(signals[rank, step])
                if run.should_checkpoint(all_ranks=True):
                    # Slow down the rank that has not received the stop signal.
                    time.sleep(0.5 * (1 - rank))
                    run.log_checkpoint(step=step)
                    os.write(1, f"{step}:{rank} ".encode())
        """
    result = torchrun(script, inside, code, PLATFORM_WARN_SIGNAL="SIGUSR1")
    assert sorted(result.stdout.split()) == ["2:0", "2:1", "6:0", "6:1"], result.stderr
    assert result.returncode == 128 + signal.SIGTERM
    assert failures(script) == []


def test_default_offline_mode_is_reported_once_when_wandb_is_imported(script, inside):
    (script.folder / "wandb.py").write_text("")
    assert script("import wandb", WANDB_MODE="offline", **inside) == ("", "")

    inside.update(WANDB_MODE="offline", _PLATFORM_DEFAULT_WANDB_MODE="offline")
    assert script("import os; os.environ['WANDB_MODE'] = 'online'; import wandb", **inside) == ("", "")
    assert "--env WANDB_MODE=online" in script("import wandb", **inside)[1]
    assert script("import wandb", **inside) == ("", "")


def test_default_number_of_workers_is_reported_for_a_bare_torchrun(script, inside):
    (script.folder / "torch/distributed").mkdir(parents=True)
    for file in ("__init__.py", "distributed/__init__.py", "distributed/run.py"):
        (script.folder / "torch" / file).write_text("")
    inside.update(PET_NPROC_PER_NODE=4, _PLATFORM_DEFAULT_PET_NPROC_PER_NODE=4)

    for command, is_reported in [("train.py", False), ("torchrun --nproc_per_node=4", False), ("bin/torchrun", True)]:
        _, errors = script(f"import sys; sys.argv = {command.split()}; import torch.distributed.run", **inside)
        assert ("one worker per GPU" in errors) == is_reported
