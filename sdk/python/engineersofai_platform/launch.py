"""Starts one worker per GPU on this node, for `platform run --launcher NAME`. Each node of the run executes it once.

The agent describes the run in torchrun's PET_* variables. All launchers end in torchrun's supervisor, inside this process,
so stops and failures take one path and no node needs ssh.
"""

from __future__ import annotations

import contextlib
import os
import shlex
import signal
import sys
from importlib import import_module
from importlib.util import find_spec
from typing import Any, NamedTuple, Optional

from ._distributed import failures
from ._errors import PlatformError, notify

USAGE = "usage: python -m engineersofai_platform.launch torchrun|accelerate|deepspeed (SCRIPT | -m MODULE) [ARGS]"
ACCELERATE_CONFIGS = ("accelerate_config.yaml", "accelerate.yaml", "default_config.yaml")


class Program(NamedTuple):
    """What each worker executes."""

    # `[SCRIPT]` or `["-m", MODULE]`, which Python and the launchers all accept.
    target: list[str]
    arguments: list[str]


class Topology(NamedTuple):
    """The size of the run, and this node's place in it."""

    nodes: int
    node_rank: int
    workers_per_node: int

    @property
    def workers(self) -> int:
        """The world size."""
        return self.nodes * self.workers_per_node


def _number(variable: str, default: int) -> int:
    value = os.environ.get(variable, str(default))
    if not value.isdecimal() or int(value) < default:
        raise PlatformError(f"{variable} is {value!r}; --launcher needs an integer of at least {default}")
    return int(value)


def _parse(parser: Any, options: list[str], program: Program) -> Any:
    parsed = parser.parse_args([*options, *program.target])
    # Add the script's arguments after parsing: argparse would reject `--log` as an ambiguous launcher option.
    parsed.training_script_args = program.arguments
    return parsed


def _torchrun(program: Program, _topology: Topology) -> None:
    torchrun = import_module("torch.distributed.run")
    torchrun.run(_parse(torchrun.get_args_parser(), [], program))


def _deepspeed(program: Program, topology: Topology) -> None:
    """Starts workers with the environment variables and argument that DeepSpeed's launcher would pass.

    That launcher is not used: it stops ranks and their data loaders one by one, so they could not save together.
    """
    os.environ.update(
        CROSS_RANK=str(topology.node_rank), CROSS_SIZE=str(topology.nodes), LOCAL_SIZE=str(topology.workers_per_node)
    )
    worker = f'exec {shlex.join([sys.executable, "-u", *program.target])} --local_rank="$LOCAL_RANK" "$@"'
    _torchrun(Program(["--no_python", "/bin/sh"], ["-c", worker, "sh", *program.arguments]), topology)


def _accelerate_config() -> Optional[str]:
    named = os.environ.get("ACCELERATE_CONFIG_FILE")
    if named and not os.path.isfile(named):
        raise PlatformError(f"ACCELERATE_CONFIG_FILE is set to {named!r}, which is not a file in the run's folder")
    return named or next(filter(os.path.isfile, ACCELERATE_CONFIGS), None)


def _accelerate(program: Program, topology: Topology) -> None:
    # These options override Accelerate's config file, which was written for another machine.
    options = [
        f"--num_processes={topology.workers}",
        f"--num_machines={topology.nodes}",
        f"--machine_rank={topology.node_rank}",
        f"--main_process_ip={os.environ.get('PET_MASTER_ADDR', '127.0.0.1')}",
        f"--main_process_port={os.environ.get('PET_MASTER_PORT', '29500')}",
        "--rdzv_backend=static",
        "--gpu_ids=all",
        "--deepspeed_multinode_launcher=standard",
    ]
    accelerate: Any = import_module("accelerate.commands.launch")
    config = _accelerate_config()
    if config:
        notify(f"using the Accelerate config file {config}")
        options.append(f"--config_file={config}")
    elif not os.path.isfile(accelerate.default_config_file):
        # Pass the defaults explicitly, because Accelerate warns about each option that is left unset.
        options += ["--mixed_precision=no", "--dynamo_backend=no"]

    def become_worker(parsed: Any) -> None:
        command, environment = accelerate.prepare_simple_launcher_cmd_env(parsed)
        os.execvpe(command[0], command, environment)

    # Replace `simple_launcher`, which starts one child regardless of --num_processes. Accelerate falls back on it
    # when the node has fewer than two GPUs or the config file does not enable distributed training.
    accelerate.simple_launcher = accelerate.multi_gpu_launcher if topology.workers > 1 else become_worker
    accelerate.launch_command(_parse(accelerate.launch_command_parser(), options, program))


LAUNCHERS = {"torchrun": _torchrun, "accelerate": _accelerate, "deepspeed": _deepspeed}


def _spare_data_loaders(handler: Any) -> None:
    """Makes torchrun send SIGTERM to a worker instead of its process group.

    A worker whose DataLoader processes are terminated raises an exception before it can save.
    """
    close_group = handler.close

    def close(self: Any, death_sig: Optional[int] = None) -> None:
        if death_sig in (None, signal.SIGTERM):
            self.proc.terminate()
        else:
            close_group(self, death_sig)

    handler.close = close


def _launch(name: str, program: Program) -> int:
    topology = Topology(_number("PET_NNODES", 1), _number("PET_NODE_RANK", 0), _number("PET_NPROC_PER_NODE", 1))
    for package in ["torch"] if name == "torchrun" else [name, "torch"]:
        if find_spec(package) is None:
            raise PlatformError(
                f"--launcher {name} needs the package {package}; add it to requirements.txt, or use an image that has it"
            )
    if topology.workers > 1 and import_module("torch").cuda.device_count() == 0:
        # Without this variable, Accelerate and the Trainer train a separate model in each worker.
        os.environ.setdefault("ACCELERATE_USE_CPU", "true")
    elastic = import_module("torch.distributed.elastic.multiprocessing.api")
    errors = import_module("torch.distributed.elastic.multiprocessing.errors")
    _spare_data_loaders(elastic.SubprocessHandler)
    try:
        LAUNCHERS[name](program, topology)
    except elastic.SignalException as stop:
        return 128 + int(stop.sigval)
    except errors.ChildFailedError as error:
        with contextlib.suppress(OSError):
            failures.record(error, None)
        # Omit torchrun's traceback, which distracts from the worker's. torchrun has logged which worker failed.
        code = int(error.get_first_failure()[1].exitcode)
        return code if code > 0 else 128 - code
    return 0


def main(arguments: list[str]) -> int:
    """Returns the exit code of the first worker that failed, as a shell reports it."""
    end = 3 if arguments[1:2] == ["-m"] else 2
    if len(arguments) < end or arguments[0] not in LAUNCHERS:
        print(USAGE, file=sys.stderr)
        return 2
    try:
        return _launch(arguments[0], Program(arguments[1:end], arguments[end:]))
    except PlatformError as error:
        print(f"error: {error}", file=sys.stderr)
        return 1


if __name__ == "__main__":
    # Keep the project off sys.path here: a project folder named `deepspeed` would be mistaken for the package.
    if sys.path[0] == os.getcwd():
        del sys.path[0]
    sys.exit(main(sys.argv[1:]))
