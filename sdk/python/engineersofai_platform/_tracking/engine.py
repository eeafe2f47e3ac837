"""The two background threads of a process: one writes journals, one sends them.

They are separate because a slow server must never delay writing, which is what frees memory. Both are
daemons started with the first run, and again in a forked child once it records something.
"""

from __future__ import annotations

import os
import threading
import time

from .. import _settings
from .._errors import notify, reason
from .recorder import Recorder

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any, Optional

    from .._settings import Server
    from .upload import Uploader

FLUSH_SECONDS = 0.5
# Minimum interval between uploads, so that points are batched.
SEND_SECONDS = 0.25
MAX_BACK_OFF_SECONDS = 30.0


class Sender:
    """Sends the journals of this process by HTTP, in its own thread."""

    def __init__(self, server: Server) -> None:
        self.server = server
        # The error that has permanently stopped uploads in this process.
        self.fatal_error: Optional[str] = None
        self._uploaders: dict[Recorder, Uploader] = {}
        self._changed = threading.Condition()
        self._wake = threading.Event()
        self._failures = 0
        self._succeeded = False
        self._is_connect_error = False
        # Number of callers that wait for delivery. While there are any, retry delays are short.
        self._waiting = 0
        self._flush_requested = threading.Event()
        self._thread: Optional[threading.Thread] = None

    def add(self, recorder: Recorder) -> None:
        """Sends this recorder's journal from now on."""
        with self._changed:
            if recorder not in self._uploaders and not recorder.delivered:
                from .upload import Uploader

                uploader = Uploader(recorder.journal.folder)
                uploader.results = recorder.results
                self._uploaders[recorder] = uploader
            # Check while holding the lock, or two runs that open at once would each start a sender.
            if self._thread is None:
                thread = threading.Thread(target=self._loop, name="platform-sender", daemon=True)
                try:
                    thread.start()
                    self._thread = thread
                except RuntimeError:
                    # The interpreter is shutting down. `sync` can upload the rest later.
                    self.fatal_error = "the process is exiting"

    def wake(self) -> None:
        """Signals that there are new records to send."""
        self._wake.set()

    def left(self, recorder: Recorder) -> int:
        """Returns the number of unacknowledged records of this recorder."""
        if recorder.delivered:
            return 0
        uploader = self._uploaders.get(recorder)
        return recorder.journal.sequence - (uploader.watermark if uploader is not None else 0)

    def wait(self, done: Callable[[], bool], seconds: float) -> bool:
        """Waits until `done()` is true. Returns False on timeout or if the server is known to be down."""
        if done():
            return True
        if self.fatal_error is not None:
            return False
        end = time.monotonic() + seconds
        before = self._failures
        with self._changed:
            self._waiting += 1
            self._flush_requested.set()
        self._wake.set()
        try:
            with self._changed:
                while not done():
                    remaining = end - time.monotonic()
                    if remaining <= 0 or self.fatal_error is not None:
                        return False
                    if self._is_connect_error and not self._succeeded and self._failures > before:
                        return False
                    self._changed.wait(min(remaining, 0.1))
                return True
        finally:
            with self._changed:
                self._waiting -= 1
                if self._waiting == 0:
                    self._flush_requested.clear()

    def _loop(self) -> None:
        from .._client.transport import Client, Rejected, Unreachable

        client: Optional[Client] = None
        while self.fatal_error is None:
            if self._failures == 0:
                self._wake.wait()
            pause = self._pause()
            if pause:
                # Back off. Only a caller that waits for delivery ends the pause early; new records do not.
                self._flush_requested.wait(pause)
            self._wake.clear()
            try:
                if client is None:
                    client = Client(self.server)
                self._send_all(client)
                self._failures = 0
                self._flush_requested.wait(SEND_SECONDS)
            except Unreachable as error:
                self._failures += 1
                self._is_connect_error = error.is_connect_error
                if self._failures == 1:
                    notify(
                        f"{self.server.url} {error.condition} ({error}); recording to {_settings.spool_folder()} "
                        "and retrying",
                        once="unreachable",
                    )
            except Rejected as rejection:
                self._give_up(rejection.status, rejection.message)
            except Exception as error:  # a sender that dies silently would look like a dead server
                self._give_up(0, f"{type(error).__name__}: {error}")
            with self._changed:
                self._changed.notify_all()

    def _give_up(self, status: int, message: str) -> None:
        if status == 401:
            notify(
                f"{self.server.url} rejected the token ({message}); recording offline; run `platform login`, then "
                "`platform sync`",
                once="refused",
            )
        else:
            notify(f"{self.server.url} rejected records ({message}); recording offline", once="refused")
        self.fatal_error = message

    def _pause(self) -> float:
        if self._failures == 0:
            return 0.0
        if self._flush_requested.is_set():
            # A caller is waiting with a short timeout: retry soon, but do not spin.
            time.sleep(0.1)
            return 0.0
        longest = min(MAX_BACK_OFF_SECONDS, 0.5 * 2.0 ** min(self._failures, 10))
        import random

        return longest * random.uniform(0.5, 1.0)

    def _send_all(self, client: Any) -> None:
        from .._client.transport import Rejected

        for recorder, uploader in list(self._uploaders.items()):
            if recorder.rejected:
                continue
            try:
                while uploader.step(client):
                    self._succeeded = True
                    with self._changed:
                        self._changed.notify_all()
            except Rejected as rejection:
                if rejection.status == 401:
                    raise
                # Give up on this run only: the server may still accept the process's other runs.
                recorder.rejected = True
                notify(f"run {recorder.run}: {self.server.url} rejected its records ({rejection.message})")
                continue
            if recorder.journal.closed and uploader.watermark >= recorder.journal.sequence:
                uploader.clear()
                with self._changed:
                    recorder.delivered = True
                    del self._uploaders[recorder]
                    self._changed.notify_all()


class Engine:
    """The recorders of this process and the threads that serve them."""

    def __init__(self) -> None:
        self.spool = _settings.usable_spool_folder()
        self.recorders: list[Recorder] = []
        self.samplers: list[Callable[[float], None]] = []
        # Closed recorders that `wait_for_delivery` has not handled yet.
        self._closed: list[Recorder] = []
        self.sender: Optional[Sender] = None
        self._agent_sends = _settings.agent_sends()
        self._server_resolved = False
        self._wake = threading.Event()
        self._thread: Optional[threading.Thread] = None
        self._lock = threading.Lock()

    def after_fork(self) -> None:
        """Resets the state in a forked child, which has no threads and must not share connections."""
        self.sender = None
        self._server_resolved = False
        self._wake = threading.Event()
        self._thread = None
        self._lock = threading.Lock()
        # Leave system metrics to the parent: a forked child is often only a data loader.
        self.samplers = []
        self._closed = []

    def add(self, recorder: Recorder) -> None:
        """Starts flushing a recorder."""
        with self._lock:
            self.recorders.append(recorder)
        self.start()

    def remove(self, recorder: Recorder) -> None:
        """Stops flushing a closed recorder. Its pending records are still uploaded."""
        with self._lock:
            if recorder in self.recorders:
                self.recorders.remove(recorder)
                self._closed.append(recorder)

    def wake(self) -> None:
        """Requests an early flush."""
        if self._thread is None:
            self.start()
        self._wake.set()

    def start(self) -> None:
        """Creates the sender and starts the flusher thread, if needed."""
        with self._lock:
            if not self._agent_sends and not self._server_resolved:
                self._server_resolved = True
                server = _settings.server()
                if server is None:
                    notify(
                        f"no server configured; recording offline to {self.spool}; run `platform login`, then "
                        "`platform sync`",
                        once="unconfigured",
                    )
                else:
                    self.sender = Sender(server)
            if self._thread is None:
                thread = threading.Thread(target=self._loop, name="platform-flusher", daemon=True)
                try:
                    thread.start()
                    self._thread = thread
                except RuntimeError:
                    # The interpreter is shutting down. Closing the run writes the remaining records.
                    pass

    def deliver(self, recorder: Recorder) -> None:
        """Notifies the sender that this recorder may have new records."""
        if self.sender is not None and recorder.journal.sequence:
            self.sender.add(recorder)
            self.sender.wake()

    def _loop(self) -> None:
        while True:
            self._wake.wait(FLUSH_SECONDS)
            self._wake.clear()
            now = time.monotonic()
            for sampler in tuple(self.samplers):
                try:
                    sampler(now)
                except Exception as error:
                    self.samplers.remove(sampler)
                    notify(f"system metrics stopped: {reason(error)}", once="sampler")
            for recorder in tuple(self.recorders):
                try:
                    before = recorder.journal.sequence
                    recorder.drain()
                    if recorder.journal.sequence != before:
                        self.deliver(recorder)
                except Exception as error:
                    notify(f"run {recorder.run}: {type(error).__name__}: {error}", once=("drain", recorder.run))

    def wait_for_delivery(self, seconds: float) -> None:
        """Waits up to `seconds` for closed journals to be uploaded, and reports those that were not."""
        with self._lock:
            closed, self._closed = self._closed, []
        if self._agent_sends:
            return
        end = time.monotonic() + seconds
        sender = self.sender
        for recorder in closed:
            left = recorder.journal.sequence
            if sender is not None and left:
                if not sender.wait(_is_settled(recorder), end - time.monotonic()):
                    # After one failure, do not wait for the remaining journals.
                    end = 0.0
                left = sender.left(recorder)
            if left > 0:
                # Suggest the CLI for `platform run --dev`, whose user may not have the SDK installed.
                is_dev_run = recorder.run.startswith("dev-")
                sync = "platform sync" if is_dev_run else "python -m engineersofai_platform sync"
                notify(
                    f"run {recorder.run}: {left} unsent records are in {recorder.journal.run_folder}; send them with "
                    f"`{sync}`"
                )

    def result_for(self, recorder: Recorder, sequence: int) -> Optional[dict[str, Any]]:
        """Returns the server's result for a record, or None if it has not arrived."""
        if not self._agent_sends:
            return recorder.results.get(sequence)
        import json

        try:
            with open(os.path.join(recorder.journal.folder, "results.ndjson"), encoding="utf-8") as file:
                for line in file:
                    if line.endswith("\n"):
                        result = json.loads(line)
                        if result.get("sequence") == sequence:
                            return dict(result)
        except (OSError, ValueError):
            pass
        return None

    def wait_for_result(self, recorder: Recorder, sequence: int, seconds: float) -> Optional[dict[str, Any]]:
        """Waits for the server's result for a record. Returns None on timeout."""
        if self.sender is not None:
            self.deliver(recorder)
            self.sender.wait(lambda: recorder.rejected or self.result_for(recorder, sequence) is not None, seconds)
            return self.result_for(recorder, sequence)
        if not self._agent_sends:
            return None
        end = time.monotonic() + seconds
        while True:
            found = self.result_for(recorder, sequence)
            if found is not None or time.monotonic() >= end:
                return found
            time.sleep(0.02)


def _is_settled(recorder: Recorder) -> Callable[[], bool]:
    return lambda: recorder.delivered or recorder.rejected
