"""Prepares every Python process of a run for `platform runs stacks`, for reporting the first failure, and for W&B.

Nodes put this file on PYTHONPATH next to the SDK; pip does not install it. To keep start-up fast, it imports only
built-in modules until something fails. It must never raise or write to stdout, and any Python 3 must be able to
parse it.
"""

import os
import sys


def _rank() -> "int | None":
    """Returns the global rank according to the environment."""
    variables = os.environ
    try:
        if "LOCAL_RANK" in variables and "LOCAL_WORLD_SIZE" not in variables and "LOCAL_SIZE" not in variables:
            # Compute the rank from LOCAL_RANK, because workers that Lightning starts all inherit their node's RANK.
            first = int(variables.get("NODE_RANK", 0)) * int(variables.get("PET_NPROC_PER_NODE", 1))
            return first + int(variables["LOCAL_RANK"])
        return int(variables["RANK"])
    except (KeyError, ValueError):
        return None


def _register_stack_file(spool: str, rank: "int | None") -> None:
    """Makes SIGURG dump all threads to a file that `engineersofai_platform.stacks` reads.

    The process takes the first file that no other has locked. The kernel drops the lock at exit and at exec, so a lock
    proves that the process id in the file is current, and short-lived processes leave no pile of files.
    """
    import faulthandler

    slot = 0
    try:
        while True:
            file = os.open(os.path.join(spool, "stack-%d" % slot), os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
            try:
                os.lockf(file, os.F_TLOCK, 0)
                break
            except (BlockingIOError, PermissionError):
                os.close(file)
                slot += 1
        os.ftruncate(file, 0)
        # Dump stacks on SIGURG, which is harmless without a handler. Use `_signal`, as `signal` is slow to import.
        faulthandler.register(__import__("_signal").SIGURG, file)
        os.write(file, ("%d %s\n" % (os.getpid(), "-" if rank is None else rank)).encode())
    except (OSError, RuntimeError):
        pass


def _watch_failures() -> None:
    import atexit

    def record(error: "BaseException | None") -> None:
        # Ignore exceptions in interactive shells, where they do not end the process.
        if error is None or hasattr(sys, "ps1") or "ipykernel" in sys.modules:
            return
        try:
            from engineersofai_platform._distributed import failures

            failures.record(error, _rank())
        except Exception:
            pass

    def excepthook(kind, error, trace):  # type: ignore[no-untyped-def]
        record(error)
        previous(kind, error, trace)

    previous, sys.excepthook = sys.excepthook, excepthook
    # Also check at exit, because Rich, Typer and others replace `sys.excepthook` without calling ours.
    atexit.register(lambda: record(getattr(sys, "last_value", None)))


class _WandbKey:
    """An import hook that gives W&B the run's secret. Secrets are files, but W&B reads its key from the environment."""

    path = os.path.join(os.environ.get("PLATFORM_SECRETS", ""), "WANDB_API_KEY")

    def find_spec(self, name: str, path: object = None, target: object = None) -> None:
        if name != "wandb":
            return
        try:
            with open(self.path, encoding="utf-8") as file:
                os.environ.setdefault("WANDB_API_KEY", file.read().strip())
        except (OSError, ValueError):
            pass


class _DefaultNotices:
    """An import hook that reports, once per attempt, where a default of the node changes what a library does."""

    def __init__(self, spool: str) -> None:
        self.spool = spool

    def find_spec(self, name: str, path: object = None, target: object = None) -> None:
        if name == "wandb":
            from importlib.machinery import PathFinder

            # Libraries also probe for W&B where it is not installed.
            if PathFinder.find_spec(name) is not None:
                self.report(
                    "WANDB_MODE",
                    "nothing is sent to W&B's server, even after wandb.login(); to log there too, "
                    "add --secret WANDB_API_KEY, or --env WANDB_MODE=online if the script logs in",
                )
        elif name == "torch.distributed.run" and _is_bare_torchrun():
            self.report("PET_NPROC_PER_NODE", "torchrun starts one worker per GPU; --nproc-per-node sets the number")

    def report(self, variable: str, effect: str) -> None:
        default = os.environ.get("_PLATFORM_DEFAULT_" + variable)
        if default is None or os.environ.get(variable) != default:
            return
        try:
            os.close(os.open(os.path.join(self.spool, "reported-" + variable), os.O_CREAT | os.O_EXCL, 0o600))
            os.write(2, ("[platform: " + variable + "=" + default + " is the default, so " + effect + "]\n").encode())
        except OSError:
            pass


def _is_bare_torchrun() -> bool:
    # The program's name is "-m" while Python looks for the module to run.
    words = getattr(sys, "argv", None) or [""]
    is_torchrun = words[0] == "-m" or words[0].endswith(("torchrun", "torch/distributed/launch.py"))
    return is_torchrun and not any(word.startswith("--nproc") for word in words)


def _install() -> None:
    spool = os.environ.get("PLATFORM_SPOOL")
    # Skip programs started by `platform exec`: they inherit the run's environment but are not part of the run.
    if not spool or os.environ.get("PLATFORM_SENDER") != "agent" or "PLATFORM_VISIT" in os.environ:
        return
    _register_stack_file(spool, _rank())
    if os.environ.get("PLATFORM_SECRETS") and os.path.exists(_WandbKey.path):
        sys.meta_path.insert(0, _WandbKey())
    sys.meta_path.insert(0, _DefaultNotices(spool))
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(after_in_child=lambda: _register_stack_file(spool, None))
    if any(os.environ.get(name, "1") != "1" for name in ("WORLD_SIZE", "PET_NPROC_PER_NODE")):
        _watch_failures()


def _import_shadowed() -> None:
    """Imports the `sitecustomize` that Python would have found without this one."""
    folder = os.path.dirname(__file__)
    if folder not in sys.path:
        return
    position = sys.path.index(folder)
    del sys.path[position]
    this = sys.modules.pop(__name__)
    try:
        __import__(__name__)
    except ImportError as error:
        if error.name != __name__:
            raise
    finally:
        sys.path.insert(position, folder)
        sys.modules.setdefault(__name__, this)


_install()
_import_shadowed()
