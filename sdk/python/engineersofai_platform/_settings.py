"""Where things are: the spool, the server, and the platform run this process belongs to."""

from __future__ import annotations

import os

from ._errors import PlatformError, notify, reason

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Optional

# How long close() and the end of the process wait for records to reach the server.
DEFAULT_DRAIN_SECONDS = 5.0
DEFAULT_SYSTEM_METRICS_SECONDS = 10.0


def home() -> str:
    """`$PLATFORM_HOME`, or a folder of the user's."""
    return os.environ.get("PLATFORM_HOME") or os.path.join(os.path.expanduser("~"), ".engineersofai-platform")


def spool_folder() -> str:
    """Where journals are written, without looking whether it can be."""
    return os.environ.get("PLATFORM_SPOOL") or os.path.join(home(), "spool")


def usable_spool_folder() -> str:
    """The spool, or a folder under the temporary one where the home cannot be written."""
    spool = spool_folder()
    try:
        os.makedirs(spool, mode=0o700, exist_ok=True)
        return spool
    except OSError as error:
        import tempfile

        identity = os.getuid() if hasattr(os, "getuid") else "user"
        other = os.path.join(tempfile.gettempdir(), f"engineersofai-platform-{identity}", "spool")
        try:
            os.makedirs(other, mode=0o700, exist_ok=True)
        except OSError:
            return spool
        notify(
            f"cannot write to {spool} ({reason(error)}); recording to {other}; set PLATFORM_SPOOL to a writable folder",
            once="spool",
        )
        return other


def cache_folder() -> str:
    """Where what can be fetched again is kept. In the user's home, because each run has a `$PLATFORM_HOME` of its own,
    which goes with it."""
    caches = os.environ.get("XDG_CACHE_HOME") or os.path.join(os.path.expanduser("~"), ".cache")
    return os.path.join(caches, "engineersofai-platform")


class Server:
    """Addresses (with commas between) and token of the platform, and the authority that certifies it. In a container
    the connection is made through a unix socket of the node's agent."""

    def __init__(
        self, url: str, token: Optional[str], authority: Optional[str] = None, socket: Optional[str] = None
    ) -> None:
        self.url = url.rstrip("/")
        self.token = token
        self.authority = authority
        self.socket = socket


def server() -> Optional[Server]:
    """From `PLATFORM_URL` and `PLATFORM_TOKEN`, else from `client.json`; None: nothing configured."""
    url = os.environ.get("PLATFORM_URL")
    token = os.environ.get("PLATFORM_TOKEN")
    if url and token and not url.startswith("https:"):
        return Server(url, token)
    config: dict[str, object] = {}
    path = os.path.join(home(), "client.json")
    try:
        import json

        with open(path, encoding="utf-8") as file:
            content = json.load(file)
        if isinstance(content, dict):
            config = content
    except FileNotFoundError:
        pass
    except (OSError, ValueError) as error:
        notify(f"cannot read {path} ({reason(error)}); run `platform login` to write it again", once="client.json")
    config_url = config.get("url")
    config_token = config.get("token")
    # It is no secret, and certifies one cluster alone.
    authority = config.get("authority")
    authority = authority if isinstance(authority, str) else None
    if url:
        # A token is only ever sent to the server it was made for.
        if isinstance(config_url, str) and config_url.rstrip("/") == url.rstrip("/") and isinstance(config_token, str):
            return Server(url, token or config_token, authority)
        return Server(url, token, authority)
    if isinstance(config_url, str) and config_url:
        token = token or (config_token if isinstance(config_token, str) else None)
        socket = config.get("socket")
        return Server(config_url, token, authority, socket if isinstance(socket, str) else None)
    return None


def agent_sends() -> bool:
    """Inside a platform run the agent relays the journal and the SDK uses no network."""
    return os.environ.get("PLATFORM_SENDER") == "agent"


def platform_run() -> Optional[str]:
    """Id of the platform run this process is part of."""
    return os.environ.get("PLATFORM_RUN_ID") or None


def platform_tags() -> dict[str, str]:
    """Tags of the platform run."""
    text = os.environ.get("PLATFORM_TAGS")
    if not text:
        return {}
    import json

    try:
        tags = json.loads(text)
    except ValueError:
        return {}
    return {str(key): str(value) for key, value in tags.items()} if isinstance(tags, dict) else {}


def system_metrics_seconds(requested: Optional[float]) -> float:
    """Seconds between samples of system metrics; 0: none."""
    if requested is not None:
        return max(0.0, float(requested))
    text = os.environ.get("PLATFORM_SYSTEM_METRICS", "").strip().lower()
    if text in ("off", "false", "no", "0"):
        return 0.0
    try:
        return max(0.1, float(text))
    except ValueError:
        return DEFAULT_SYSTEM_METRICS_SECONDS


def drain_seconds() -> float:
    """How long the end of a run waits for its records to be delivered."""
    try:
        return max(0.0, float(os.environ["PLATFORM_DRAIN_SECONDS"]))
    except (KeyError, ValueError):
        return DEFAULT_DRAIN_SECONDS


_CROCKFORD = "0123456789abcdefghjkmnpqrstvwxyz"


def new_local_run() -> str:
    """An id for a run outside the platform: sortable by time, unique without asking anybody."""
    import time

    number = (time.time_ns() // 1_000_000 << 80) | int.from_bytes(os.urandom(10), "big")
    return "local-" + "".join(_CROCKFORD[(number >> shift) & 31] for shift in range(125, -1, -5))


def check_run(run: str) -> str:
    """Returns the id when it has the grammar of one: it names a folder of the spool."""
    import re

    if isinstance(run, str) and re.fullmatch(r"(run-\d+|dev-[0-9a-f]{8}|local-[0-9A-Za-z]{26})(\.[0-9a-f]{8})?", run):
        return run
    raise PlatformError(
        f"{run!r} is not a run id; expected an id from `platform runs list`, such as run-17, run-17.0a1b2c3d or local-…"
    )
