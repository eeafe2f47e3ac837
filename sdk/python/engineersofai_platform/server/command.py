"""The `platform-server` command: loads one model and serves it until it is stopped."""

from __future__ import annotations

import argparse
import faulthandler
import os
import socket
import stat
import sys
import threading

from .._errors import PlatformError, notify, reason
from .._version import __version__

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import NoReturn, Optional


# The size of `sun_path` on Linux, without the terminating NUL. Other systems allow less.
MAX_SOCKET_PATH_BYTES = 107
# Time for the gateways to learn that a replica is stopping.
PLATFORM_DRAIN_SECONDS = 5.0


def _count(text: str) -> int:
    if not text.isdecimal() or int(text) < 1:
        raise argparse.ArgumentTypeError(f"{text!r} is not a positive integer")
    return int(text)


def positive_number(text: str) -> float:
    """Parses a positive, finite command-line number."""
    try:
        number = float(text)
    except ValueError:
        number = 0.0
    if not 0 < number < float("inf"):
        raise argparse.ArgumentTypeError(f"{text!r} is not a positive number")
    return number


def listen(path: str) -> socket.socket:
    """Binds a Unix socket that only this user can open, replacing a stale one.

    The socket file is not removed on exit, because a successor may have bound the path by then.
    """
    size = len(os.fsencode(path))
    if size > MAX_SOCKET_PATH_BYTES:
        raise PlatformError(
            f"--socket {path} is {size} bytes long; expected at most {MAX_SOCKET_PATH_BYTES}: choose a shorter folder"
        )
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        _remove_stale(path)
        # Use umask instead of a later chmod, so that the socket is never accessible to others.
        before = os.umask(0o177)
        try:
            listener.bind(path)
        finally:
            os.umask(before)
    except OSError as error:
        listener.close()
        raise PlatformError(
            f"cannot listen on {path} ({reason(error)}); --socket takes a path in a writable folder"
        ) from error
    return listener


def _remove_stale(path: str) -> None:
    try:
        is_socket = stat.S_ISSOCK(os.lstat(path).st_mode)
    except FileNotFoundError:
        return
    if not is_socket:
        raise PlatformError(f"{path} exists and is not a socket; choose another path for --socket")
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as caller:
        if caller.connect_ex(path) == 0:
            raise PlatformError(
                f"another process is listening on {path}; choose another path for --socket, or stop that process"
            )
    os.unlink(path)


def main(arguments: Optional[list[str]] = None) -> NoReturn:
    """Serves until a stop signal arrives, then exits the process."""
    parser = argparse.ArgumentParser(prog="platform-server", description="Serve predictions from a saved model.")
    parser.add_argument("--version", action="version", version=__version__)
    parser.add_argument(
        "--model-path",
        default=os.environ.get("MODEL_PATH", "/model"),
        help="folder of the model, with its manifest.json [env: MODEL_PATH] (default: %(default)s)",
    )
    own_socket = os.environ.get("PLATFORM_SERVE_SOCKET") or None
    parser.add_argument(
        "--socket",
        metavar="PATH",
        default=own_socket,
        help="unix socket to listen on, instead of address and port [env: PLATFORM_SERVE_SOCKET]",
    )
    parser.add_argument("--host", default="127.0.0.1", help="address to listen on (default: %(default)s)")
    parser.add_argument("--port", type=int, default=8080, help="port to listen on (default: %(default)s)")
    parser.add_argument(
        "--concurrency",
        type=_count,
        default=1,
        help="number of concurrent model calls; above 1 the model must be thread-safe (default: %(default)s)",
    )
    parser.add_argument(
        "--largest-body-mib", type=int, default=16, help="maximum size of a request body (default: %(default)s)"
    )
    parser.add_argument(
        "--ready-within",
        metavar="SECONDS",
        type=positive_number,
        help="timeout for loading the model (default: the registered value, or 600)",
    )
    parser.add_argument(
        "--drain-seconds",
        type=float,
        default=PLATFORM_DRAIN_SECONDS if own_socket else 0.0,
        help="how long to keep serving after SIGTERM while reporting not ready (default: %(default)s; 5 on the "
        "platform's own socket)",
    )
    parser.add_argument(
        "--drift-seconds",
        type=float,
        default=60.0,
        help="interval between drift checks; 0 disables them (default: %(default)g)",
    )
    args = parser.parse_args(arguments)
    # Make idle OpenMP threads sleep: spinning threads starve each other when a replica may use only some of the
    # machine's cores. This must be set before the model's libraries load.
    os.environ.setdefault("OMP_WAIT_POLICY", "passive")
    try:
        import uvicorn

        from .api.application import application
        from .api.service import Service
    except ImportError as error:
        notify(
            f"error: platform-server needs {error.name}; install it with: pip install 'engineersofai-platform[server]'"
        )
        sys.exit(1)

    try:
        listener = listen(args.socket) if args.socket else None
    except PlatformError as error:
        notify(f"error: {error}")
        sys.exit(1)
    address = f"unix:{args.socket}" if args.socket else f"http://{args.host}:{args.port}"
    service = Service(args.concurrency, args.largest_body_mib << 20, args.drift_seconds)

    class Server(uvicorn.Server):
        """Drains on the first signal before closing the listener. A second signal exits at once."""

        def handle_exit(self, sig: int, frame: object) -> None:
            if service.is_draining or args.drain_seconds <= 0:
                self.force_exit = service.is_draining
                service.is_draining = True
                self.should_exit = True
                return
            service.is_draining = True
            timer = threading.Timer(args.drain_seconds, lambda: setattr(self, "should_exit", True))
            timer.daemon = True
            timer.start()

    server = Server(
        uvicorn.Config(
            application(service),
            host=args.host,
            port=args.port,
            log_level="warning",
            access_log=False,
            timeout_graceful_shutdown=30,
        )
    )

    def give_up(seconds: float) -> None:
        service.failure = f"the model was not ready within {seconds:g} s"
        faulthandler.dump_traceback()
        server.should_exit = True

    def load() -> None:
        from .loading import load as load_model
        from .loading import manifest_of, ready_within_seconds

        try:
            seconds = args.ready_within or ready_within_seconds(manifest_of(args.model_path))
            deadline = threading.Timer(seconds, give_up, [seconds])
            deadline.daemon = True
            deadline.start()
            # Use faulthandler as a watchdog: a Python timer cannot fire while native code holds the GIL.
            faulthandler.dump_traceback_later(seconds + 5, exit=True)
            service.serve(load_model(args.model_path))
            deadline.cancel()
            faulthandler.cancel_dump_traceback_later()
            notify(f"{service.title()} is ready on {address}")
        except PlatformError as error:
            service.failure = str(error)
        except BaseException as error:  # model code may raise anything, including SystemExit
            service.failure = f"the model cannot be loaded: {type(error).__name__}: {error}"
        if service.failure is not None:
            server.should_exit = True

    # Load in the background, so that liveness checks pass while a large model loads.
    threading.Thread(target=load, name="load", daemon=True).start()
    server.run(None if listener is None else [listener])
    if service.failure is not None:
        notify("error: " + service.failure)
    if service.watch is not None:
        service.watch.close()
    service.recording.close()
    sys.stdout.flush()
    sys.stderr.flush()
    # Use `os._exit`, because a normal exit would wait for abandoned predictions, which may never finish.
    os._exit(0 if service.failure is None and server.started else 1)
