"""Tunnels HTTPS connections through the proxy that `HTTPS_PROXY` names, by the same rules as the command line."""

from __future__ import annotations

import base64
import http.client
import ipaddress
import os
import ssl
from urllib.parse import unquote, urlsplit

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Optional

BLOCK_BYTES = 256 * 1024


class _Tunnel(http.client.HTTPSConnection):
    """Names the proxy in its errors, which would otherwise seem to come from the server."""

    def connect(self) -> None:
        try:
            super().connect()
        except ssl.SSLError:
            raise
        except OSError as error:
            raise OSError(
                f"the proxy {self.host}:{self.port} from HTTPS_PROXY failed ({error}); "
                "to bypass it, add the host to NO_PROXY"
            ) from error


def _variable(name: str) -> str:
    return os.environ.get(name.lower(), os.environ.get(name, "")).strip()


def is_direct(host: str, no_proxy: str) -> bool:
    """Whether `host` is loopback or matches `no_proxy`. Unlike `urllib`, this understands CIDR ranges."""
    host = host.lower()
    entries = [entry.strip().lower() for entry in no_proxy.split(",") if entry.strip()]
    if host == "localhost" or "*" in entries:
        return True
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return any(f".{host}".endswith("." + entry.lstrip("*.")) for entry in entries)
    for entry in entries:
        try:
            if address in ipaddress.ip_network(entry.strip("[]"), strict=False):
                return True
        except ValueError:
            continue
    return address.is_loopback


def https_connection(
    host: str, port: Optional[int], timeout_seconds: float, context: ssl.SSLContext
) -> http.client.HTTPSConnection:
    """Returns a connection that is not yet open. Raises OSError if it needs a proxy whose URL is invalid."""
    url, port = _variable("HTTPS_PROXY"), port or 443
    if not url or is_direct(host, _variable("NO_PROXY")):
        return http.client.HTTPSConnection(host, port, timeout=timeout_seconds, blocksize=BLOCK_BYTES, context=context)
    try:
        proxy = urlsplit(url if "://" in url else "http://" + url)
        if proxy.scheme != "http" or not proxy.hostname:
            raise ValueError
        tunnel = _Tunnel(
            proxy.hostname, proxy.port or 80, timeout=timeout_seconds, blocksize=BLOCK_BYTES, context=context
        )
    except (ValueError, http.client.InvalidURL):
        # The value is not shown, because it may contain a password.
        raise OSError("HTTPS_PROXY must have the form http://[USER:PASSWORD@]HOST:PORT") from None
    headers = {}
    if proxy.username is not None:
        credentials = f"{unquote(proxy.username)}:{unquote(proxy.password or '')}"
        headers["Proxy-Authorization"] = "Basic " + base64.b64encode(credentials.encode()).decode()
    tunnel.set_tunnel(host, port, headers)
    return tunnel
