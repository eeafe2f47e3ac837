"""The `Run` API, and the list of open runs, which are closed when the process exits.

Nothing here uses the network. Methods that the training loop calls often never raise or block. Methods that are called
rarely, for artifacts and models, raise clear errors.
"""

from __future__ import annotations

import atexit
import os
import sys
import threading
import time

from . import _process, _settings
from ._distributed import stopping
from ._errors import PlatformError, notify, reason

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from types import TracebackType
    from typing import Any, Callable, Optional, TypeVar, Union

    from ._checkpoints import Checkpoint
    from ._registered import ModelVersion
    from ._tracking.engine import Engine
    from ._tracking.recorder import Recorder

    T = TypeVar("T")

# Maximum traceback length. A longer traceback loses its start, because the cause is at the end.
TRACEBACK_CHARACTERS = 64 * 1024

lock = threading.RLock()
open_runs: list[Run] = []
_engine: Optional[Engine] = None
_exit_hook_registered = False


class Run:
    """One tracked run. Made by `training_run`; usable in a `with` block or until `close`."""

    def __init__(
        self,
        engine: Engine,
        identity: str,
        name: str,
        parent: Optional[str],
        system_metrics_seconds: float,
    ) -> None:
        from ._tracking.recorder import Recorder

        self.id = identity
        self.name = name
        self.parent = parent
        self._engine = engine
        self._recorder: Recorder = Recorder(engine.spool, identity, engine.wake)
        self._closed = False
        # True while a pipeline step uses this run. The step's code must not close it.
        self._is_step_run = False
        self._params: dict[str, Any] = {}
        self._process = os.getpid()
        self._thread = threading.get_ident()
        # The thread that is in this run's `with` block.
        self._block: Optional[int] = None
        self._notes = ""
        self._last_error = getattr(sys, "last_value", None)
        self._sample_seconds = system_metrics_seconds
        self._next_sample = 0.0
        self._system: Any = None
        self._artifacts_waiting: list[tuple[str, str]] = []
        self._save: Optional[Callable[[], object]] = None
        self._checkpoint: Optional[Checkpoint] = None
        # Called with the model that this run registers, or the value that its step returns. Set by `autolog`.
        self._on_result: Callable[[Run, Any], None] = lambda run, result: None

    # Metrics. This is the hot path.

    def log_metrics(self, metrics: Mapping[str, Any], step: Optional[int] = None) -> None:
        """Logs metric values at `step`. If `step` is omitted, each metric counts its own steps from 0.

        Never blocks or raises. Non-numeric values are skipped with one warning per key.
        """
        try:
            for value in metrics.values():
                if value.__class__ is not float:
                    numbers = _clean_metrics(metrics)
                    break
            else:
                numbers = dict(metrics)
            if step is not None and step.__class__ is not int:
                step = _clean_step(step)
            if self._closed:
                self._warn_closed()
                return
            recorder = self._recorder
            buffer = recorder.buffer
            buffer.append((_now_ns(), step, numbers))
            if len(buffer) > recorder.wake_entries:
                recorder.on_buffer_full()
            if stopping.save_requested:
                self._save_before_stop()
        except Exception as error:
            notify(
                f"log_metrics ignored the given {type(metrics).__name__}: {error}; pass a mapping of names to numbers",
                once="log_metrics",
            )

    def log_metric(self, key: str, value: Any, step: Optional[int] = None) -> None:
        """Logs one number."""
        self.log_metrics({key: value}, step)

    def log_progress(self, done: int, total: int) -> None:
        """Reports that `done` of `total` units of work are complete."""
        try:
            if not self._closed:
                self._recorder.record("progress", done=_count(done), total=_count(total))
                if stopping.save_requested:
                    self._save_before_stop()
        except Exception as error:
            notify(f"log_progress skipped done={done!r}, total={total!r}: {error}", once="log_progress")

    def log_checkpoint(
        self,
        path: Union[str, os.PathLike[str], Sequence[Union[str, os.PathLike[str]]], None] = None,
        step: Optional[int] = None,
        *,
        shards: Optional[int] = None,
        artifact: bool = True,
    ) -> None:
        """Records a file, a folder or a list of them as a checkpoint. Call it once they are completely written.

        It waits for a local copy, not for the upload. On the platform, a later attempt finds the newest complete
        checkpoint at the same path. A checkpoint in your own storage needs no `path`.

        `shards` is the number of ranks that log a part of this step; by default it is inferred. The files are also
        artifacts, unless `artifact` is false.
        """
        from . import _checkpoints

        saved_us = _now_ns() // 1000
        if self._closed:
            self._warn_closed()
            return
        if shards is not None and (not isinstance(shards, int) or shards < 1):
            raise PlatformError(f"shards={shards!r} is invalid; pass the number of ranks, at least 1")
        if step is not None:
            step = _clean_step(step)
        paths = [os.fspath(item) for item in ([path] if isinstance(path, (str, os.PathLike)) else path or ())]
        is_restorable = _settings.agent_sends()
        try:
            files = _checkpoints.snapshot(
                paths if artifact or is_restorable else [], self._recorder.journal.files_folder
            )
            for file in (file for file in files if artifact and not file.link):
                self._recorder.record("artifact", path=file.name, sha256=file.sha256, size_bytes=file.size_bytes)
            fields: dict[str, Any] = {}
            if is_restorable:
                if paths and not 0 < len(files) <= _checkpoints.MAX_FILES:
                    raise OSError(f"it has {len(files)} files; expected 1 to {_checkpoints.MAX_FILES}")
                fields["shard"] = _checkpoints.sequence.shard(paths, files, step, shards, saved_us)
                fields["shard"]["next_steps"] = self._recorder.next_steps()
            self._record_now("checkpoint", at_us=saved_us, step=step, **fields)
            self._checkpoint = _checkpoints.Checkpoint(os.path.abspath(paths[0]) if paths else None, step)
        except OSError as error:
            # Only warn, so that training continues. The previous checkpoint stays valid.
            notify(f"checkpoint {', '.join(paths)} was not saved: {reason(error)}")
        if stopping.save_requested and (shards is not None or not _checkpoints.sequence.expects_more()):
            stopping.saved()

    def latest_checkpoint(self) -> Optional[Checkpoint]:
        """Returns `path` and `step` of the last logged checkpoint, or else of the restored checkpoint, or None."""
        from . import _checkpoints

        return self._checkpoint or _checkpoints.restored()

    def should_checkpoint(self, *, all_ranks: bool = False) -> bool:
        """Whether to save a checkpoint now, because the run is about to be stopped.

        Call it between training steps. After the first call, a stop waits up to 30 seconds for `log_checkpoint`.
        `--warn-before` gives up to five minutes of notice. Training continues after a time-limit warning.

        With `all_ranks`, every rank of torch.distributed must call it at the same step, and all get the same
        result. A stop then ends the ranks together at the next call, so any of them may save in between.
        """
        if all_ranks:
            return stopping.wanted_by_any_rank()
        stopping.listen()
        return stopping.save_requested

    def before_stop(self, save: Callable[[], object]) -> None:
        """Registers `save` to be called when the run is about to be stopped.

        The next `log_metrics` or `log_progress` calls it, so it never runs in the middle of a step.
        """
        self._save = save
        stopping.listen()

    def _save_before_stop(self) -> None:
        save = self._save
        if save is None:
            return
        # Clear the flag first, so that logging inside `save` neither calls `save` again nor stops the process.
        stopping.save_requested = False
        begun_us = _now_ns() // 1000
        try:
            save()
            self._record_now("checkpoint", at_us=begun_us, step=None)
        except Exception as error:
            notify(f"the before_stop callback failed: {type(error).__name__}: {error}")
        stopping.saved()

    def log_params(self, params: Mapping[str, Any]) -> None:
        """Logs parameters. Values other than strings, numbers, booleans and None are converted to strings."""
        from ._tracking.recorder import batches, clean_key, clean_param

        try:
            cleaned = {clean_key(key): clean_param(value) for key, value in params.items()}
        except Exception as error:
            notify(f"log_params ignored the given {type(params).__name__}: {error}; pass a mapping", once="log_params")
            return
        self._params.update(cleaned)
        for part in batches(cleaned):
            self._record_now("params", params=part)

    def log_param(self, key: str, value: Any) -> None:
        """Logs one parameter."""
        self.log_params({key: value})

    def set_tags(self, tags: Mapping[str, Any]) -> None:
        """Adds or changes tags."""
        from ._tracking.recorder import batches

        try:
            cleaned = _clean_tags(tags)
        except Exception as error:
            notify(f"set_tags ignored the given {type(tags).__name__}: {error}; pass a mapping", once="set_tags")
            return
        for part in batches(cleaned):
            self._record_now("tags", tags=part)

    def log_artifact(self, path: Union[str, os.PathLike[str]], name: Optional[str] = None) -> None:
        """Logs a snapshot of a file, or of every file in a folder.

        `name` is its path among the artifacts of the run; by default the last part of `path`.
        """
        from ._tracking import artifacts

        if self._closed:
            self._warn_closed()
            return
        for relative, file in artifacts.files_of(path, name):
            if not self._store_artifact(relative, file):
                # The disk may be full. Queue the file for the background thread to retry while training continues.
                self._artifacts_waiting.append((relative, file))

    def log_text(self, text: str, name: str) -> None:
        """Logs text as an artifact: `run.log_text(report, "report.txt")`."""
        self._log_content("text", text, name)

    def log_dict(self, content: Any, name: str) -> None:
        """Logs a dictionary or list as JSON, or as YAML if `name` ends with .yaml or .yml."""
        self._log_content("dict", content, name)

    def log_table(self, table: Any, name: str) -> None:
        """Logs a DataFrame, a list of dictionaries or a dictionary of columns as JSON: `{"columns": …, "data": …}`."""
        self._log_content("table", table, name)

    def log_image(self, image: Any, name: str, step: Optional[int] = None) -> None:
        """Logs an image, given as an array, a PIL image or a file path.

        An array has the shape (height, width) or (height, width, channels) with 1, 3 or 4 channels. Floats range from 0
        to 1. With `step=7`, `samples.png` is stored as `samples/000007.png`, so steps do not overwrite each other.
        """
        self._log_content("image", image, name, step)

    def log_figure(self, figure: Any, name: str) -> None:
        """Logs a matplotlib figure (`.png`, `.svg`, `.pdf`) or a plotly figure (`.html`, `.json`)."""
        self._log_content("figure", figure, name)

    def _log_content(self, kind: str, value: Any, name: str, step: Optional[int] = None) -> None:
        """Logs an in-memory object as an artifact. Never raises, so that a bad plot cannot abort training."""
        if self._closed:
            self._warn_closed()
            return
        try:
            from ._tracking import contents

            path = contents.write(kind, value, name, step, self._recorder.journal.files_folder)
            self._record_now("artifact", **path)
        except Exception as error:
            notify(f"log_{kind} skipped {name!r}: {_describe_error(error)}", once=(kind, type(error)))

    def log_note(self, text: str) -> None:
        """Appends a timestamped line to the run's `note` tag."""
        try:
            from ._tracking import contents

            self._notes = contents.with_note(self._notes, str(text), _now_ns() // 10**9)
        except Exception as error:
            notify(f"log_note skipped {type(text).__name__}: {_describe_error(error)}", once="log_note")
            return
        self.set_tags({"note": self._notes})

    def _store_artifact(self, relative: str, file: str) -> bool:
        from ._tracking.journal import store_file

        try:
            address, size = store_file(self._recorder.journal.files_folder, file)
        except OSError as error:
            notify(
                f"artifact {relative!r} will be retried: cannot copy {file} to {self._engine.spool} "
                f"({reason(error)}); free some space",
                once=("artifact", relative),
            )
            return False
        self._record_now("artifact", path=relative, sha256=address, size_bytes=size)
        return True

    def _retry_artifacts(self) -> None:
        waiting, self._artifacts_waiting = self._artifacts_waiting, []
        for relative, file in waiting:
            if not self._store_artifact(relative, file):
                self._artifacts_waiting.append((relative, file))

    def register_model(
        self,
        model: Any,
        name: str,
        *,
        signature: Any = None,
        example: Any = None,
        framework: Optional[str] = None,
        tokenizer: Any = None,
        requirements: Optional[list[str]] = None,
        reference: Any = None,
        reference_answers: Any = None,
        ready_within_seconds: Optional[float] = None,
        wait_seconds: float = 10.0,
    ) -> ModelVersion:
        """Saves the model in its framework's own format and registers it as the next version.

        `signature` describes the inputs and outputs, and is inferred from `example` by default. Any picklable object
        can be registered with `framework="pickle"`, or if its class is marked with `@platform.model`.

        Pass the training inputs as `reference` to enable drift monitoring. Only their distribution is stored, not the
        rows. Predictions are monitored too; pass them as `reference_answers` if the model has no `predict`.

        A server that has not loaded the model within `ready_within_seconds` (default 600) is stopped.
        """
        from ._models import saving
        from ._registered import ModelVersion

        if self._closed:
            raise PlatformError(f"run {self.id} is closed; register models before the end of the run")
        saved = saving.save(
            model,
            name,
            self._recorder.journal.files_folder,
            run=self.id,
            signature=signature,
            example=example,
            framework=framework,
            tokenizer=tokenizer,
            requirements=requirements,
            reference=reference,
            reference_answers=reference_answers,
            ready_within_seconds=ready_within_seconds,
        )
        self._on_result(self, model)
        sequence = self._record_now(
            "model", name=name, framework=saved.framework, manifest=saved.manifest, files=saved.files
        )
        recorder, engine = self._recorder, self._engine

        def get_result(seconds: float) -> Optional[dict[str, Any]]:
            if sequence is None:
                return None
            if seconds <= 0:
                return engine.result_for(recorder, sequence)
            return engine.wait_for_result(recorder, sequence, seconds)

        registered = ModelVersion(name, self.id, get_result)
        if registered.wait(wait_seconds) is None:
            notify(f"model {name!r} is saved; it gets a version number when run {self.id} is synced")
        return registered

    def _record_now(self, kind: str, **fields: object) -> Optional[int]:
        if self._closed:
            self._warn_closed()
            return None
        sequence = self._recorder.record_now(kind, **fields)
        self._engine.deliver(self._recorder)
        return sequence

    def _warn_closed(self) -> None:
        notify(f"run {self.id} is closed; further logging is ignored", once=("closed", self.id))

    # Lifecycle.

    def _open(self, tags: Mapping[str, Any], swept: Mapping[str, Any], params: Optional[Mapping[str, Any]]) -> None:
        from ._tracking import provenance

        self._recorder.record_now(
            "open",
            name=self.name,
            tags=_clean_tags(tags),
            parent=self.parent,
            started_us=_now_ns() // 1000,
            context=provenance.context(),
            provenance=None if self.parent else provenance.collect(),
        )
        for given in (swept, params):
            if given:
                self.log_params(given)
        self._engine.add(self._recorder)
        self._engine.samplers.append(self._tick)
        self._engine.deliver(self._recorder)

    def _tick(self, now: float) -> None:
        """Samples system metrics and retries failed artifact copies. Called by the flusher."""
        if self._artifacts_waiting:
            self._retry_artifacts()
        if self._sample_seconds <= 0:
            return
        if self._system is None:
            from ._tracking.system_metrics import FIRST_SAMPLE_SECONDS, System

            self._system = System()
            self._next_sample = now + min(FIRST_SAMPLE_SECONDS, self._sample_seconds)
        elif now >= self._next_sample and not self._closed:
            self._next_sample = now + self._sample_seconds
            if sample := self._system.sample():
                # Bypass `log_metrics`, which could run `before_stop` in this thread, in the middle of a step.
                self._recorder.buffer.append((_now_ns(), None, sample))

    def _after_fork(self) -> None:
        self._recorder.after_fork()
        self._artifacts_waiting = []

    def close(self, status: str = "finished", error: Optional[str] = None) -> None:
        """Ends the run as `finished` or `failed`, and waits a bounded time for delivery."""
        if status not in ("finished", "failed"):
            raise PlatformError(f"{status!r} is not a status; expected finished or failed")
        with lock:
            if self._closed or self._is_step_run:
                return
            if self._artifacts_waiting:
                self._retry_artifacts()
            for relative, file in self._artifacts_waiting:
                notify(f"artifact {relative!r} is lost: {file} could not be copied to {self._engine.spool}")
            self._closed = True
            if self in open_runs:
                open_runs.remove(self)
        recorder, engine = self._recorder, self._engine
        if self._tick in engine.samplers:
            engine.samplers.remove(self._tick)
        if self._process == os.getpid():
            if error is not None and len(error) > TRACEBACK_CHARACTERS:
                error = "...\n" + error[-TRACEBACK_CHARACTERS:]
            recorder.record_now("close", status=status, error=error, ended_us=_now_ns() // 1000)
        recorder.finish()
        engine.remove(recorder)
        engine.deliver(recorder)
        # Wait for the upload only when the last run closes. Until then, uploading continues in the background.
        if not open_runs:
            engine.wait_for_delivery(_settings.drain_seconds())

    def __enter__(self) -> Run:
        self._block = threading.get_ident()
        return self

    def __exit__(
        self,
        kind: Optional[type[BaseException]],
        error: Optional[BaseException],
        trace: Optional[TracebackType],
    ) -> None:
        if error is None or _process.is_clean_exit(error):
            self.close()
        else:
            self.close("failed", _process.traceback_of(error))

    def __repr__(self) -> str:
        return f"Run(id={self.id!r}, name={self.name!r}, {'closed' if self._closed else 'open'})"

    def _repr_html_(self) -> str:
        from ._display import markup

        state = "closed" if self._closed else "running"
        return markup.card(self.id, self.name, state, {"parameters": markup.pairs(self._params)})


def current_run() -> Optional[Run]:
    """Returns the most recently opened run that is still open, or None if no run is open."""
    with lock:
        return open_runs[-1] if open_runs else None


def enclosing_run() -> Optional[str]:
    """Returns the parent for a nested run: this thread's newest open run, or else the newest of any thread."""
    here = threading.get_ident()
    for run in reversed(open_runs):
        if run._thread == here:
            return run.id
    return open_runs[-1].id if open_runs else None


def run_of_current_block() -> Optional[str]:
    """Returns the id of the run whose `with` block this thread is in."""
    here = threading.get_ident()
    return next((run.id for run in reversed(open_runs) if run._block == here), None)


def get_engine() -> Engine:
    """Returns this process's `Engine`, which writes and uploads journals. Creates it on first use."""
    global _engine
    if _engine is None:
        from ._tracking.engine import Engine

        _engine = Engine()
        if hasattr(os, "register_at_fork"):
            os.register_at_fork(after_in_child=_after_fork)
        _register_exit_hook()
    return _engine


def _register_exit_hook() -> None:
    """Arranges for open runs to be closed when the process exits."""
    global _exit_hook_registered
    if not _exit_hook_registered:
        atexit.register(_at_exit)
        _exit_hook_registered = True
    processes = sys.modules.get("multiprocessing.process")
    if processes is not None and processes.parent_process() is not None:
        # Register a finalizer too, because multiprocessing's child processes skip atexit handlers.
        from multiprocessing.util import Finalize

        Finalize(None, _at_exit, exitpriority=100)


def _after_fork() -> None:
    global lock
    lock = threading.RLock()
    if _engine is not None:
        _engine.after_fork()
        wake = _engine.wake

        def first_record() -> None:
            _register_exit_hook()
            wake()

        for run in open_runs:
            run._after_fork()
            run._recorder.wake_with(first_record)


def _at_exit() -> None:
    """Closes the runs that are still open. After an uncaught exception they are marked as failed."""
    for run in reversed(list(open_runs)):
        error = getattr(sys, "last_value", None)
        # Do not mark the run as failed in IPython, where the last error may come from an unrelated cell.
        if error is None or error is run._last_error or "IPython" in sys.modules or _process.is_clean_exit(error):
            run.close()
        else:
            run.close("failed", _process.traceback_of(error))


def model(kind: T) -> T:
    """Marks a class, or an object, as a model that may be registered by pickling it."""
    kind.__engineersofai_platform_model__ = True  # type: ignore[attr-defined]
    return kind


def _describe_error(error: Exception) -> str:
    return str(error) if isinstance(error, PlatformError) else f"{type(error).__name__}: {reason(error)}"


def _clean_metrics(metrics: Mapping[Any, Any]) -> dict[str, float]:
    from ._tracking.recorder import clean_metrics

    return clean_metrics(metrics)


def _clean_tags(tags: Mapping[Any, Any]) -> dict[str, str]:
    from ._tracking.recorder import clean_key, clean_text

    return {clean_key(key): clean_text(str(value)) for key, value in tags.items()}


def _clean_step(step: Any) -> Optional[int]:
    from ._tracking.recorder import clean_step

    cleaned = clean_step(step)
    if cleaned is None:
        notify(f"step {step!r} is not an integer; using each metric's next step instead", once="step")
    return cleaned


_now_ns = time.time_ns


def _count(number: Any) -> int:
    return min(max(0, int(number)), 2**63 - 1)


if not TYPE_CHECKING:

    def __getattr__(name: str) -> Any:
        """Resolves public names that pickles of earlier releases look up in this module."""
        if name in ("ModelVersion", "training_run"):
            return getattr(sys.modules[__package__], name)
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
