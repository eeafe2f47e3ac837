"""A keep-alive HTTP connection to the coordinator, with timeouts.

Imported on first use. Every request is safe to retry: blobs are content-addressed, and journal lines are numbered.
"""

from __future__ import annotations

import http.client
import os
import socket
import ssl
from urllib.parse import quote, urlsplit

from .._errors import reason
from .proxy import https_connection

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, BinaryIO, Optional, Protocol, Union

    from .._settings import Server

    class Sink(Protocol):
        def tell(self) -> int: ...
        def write(self, block: bytes) -> None: ...


# The TLS server name of all coordinators. Must match `SERVER_NAME` in the crate platform-transport.
SERVER_NAME = "coordinator.platform.internal"
CONNECT_SECONDS = 3.0
RESPONSE_TIMEOUT_SECONDS = 15.0
BLOCK_BYTES = 1024 * 1024


class Unreachable(Exception):
    """A retryable failure: no response, or a status such as 429 or 503."""

    # Describes the server in messages.
    condition = "is unreachable"

    def __init__(self, message: str, is_connect_error: bool = False) -> None:
        super().__init__(message)
        # True if no connection could be established, as opposed to a slow or failing server.
        self.is_connect_error = is_connect_error


class StorageFull(Unreachable):
    """The storage quota is used up. The upload can be repeated once there is room."""

    condition = "has no room"


class Rejected(Exception):
    """An error response that a retry would not change."""

    def __init__(self, status: int, message: str, body: dict[str, object]) -> None:
        super().__init__(message)
        self.status = status
        self.message = message
        self.body = body

    def with_allowed(self) -> str:
        """Returns the message, followed by the allowed values if the server sent any."""
        allowed = self.body.get("allowed")
        return self.message + (f"; allowed: {allowed}" if allowed else "")


def _address(url: str) -> tuple[bool, str, Optional[int], str]:
    """Parses a URL into (uses TLS, host, port, path)."""
    parts = urlsplit(url if "//" in url else "http://" + url)
    try:
        port = parts.port
    except ValueError:
        port, parts = None, urlsplit("")
    if parts.scheme not in ("http", "https") or not parts.hostname:
        raise Unreachable(f"{url!r} is not a valid URL; expected one such as http://127.0.0.1:7477")
    return parts.scheme == "https", parts.hostname, port, parts.path.rstrip("/")


class _ClusterSslContext(ssl.SSLContext):
    """Always sends `SERVER_NAME` as SNI. For other names a coordinator may present another CA's certificate."""

    def wrap_socket(self, *args: Any, **settings: Any) -> ssl.SSLSocket:
        return super().wrap_socket(*args, **{**settings, "server_hostname": SERVER_NAME})


def _ssl_context(authority: Optional[str]) -> ssl.SSLContext:
    """Trusts the cluster's CA if there is one, and otherwise the system's CAs.

    The cluster's CA issues server certificates only to coordinators, so host names need no check.
    """
    if not authority:
        return ssl.create_default_context()
    context = _ClusterSslContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(cadata=authority)
    context.check_hostname = False
    return context


class Client:
    """An HTTP client for one cluster. Not thread-safe."""

    def __init__(self, server: Server, timeout_seconds: float = RESPONSE_TIMEOUT_SECONDS) -> None:
        self.url = server.url
        self._timeout_seconds = timeout_seconds
        # Any coordinator can handle a request. The one that responded last is tried first.
        self._addresses = [_address(url.strip()) for url in server.url.split(",")]
        self._prefix = self._addresses[0][3]
        self._authority = server.authority
        self._token = server.token
        self._socket = server.socket
        self._connection: Optional[http.client.HTTPConnection] = None

    def _connect(self) -> http.client.HTTPConnection:
        failure: Optional[OSError] = None
        for address in list(self._addresses):
            secure, host, port, self._prefix = address
            if secure and self._socket is None:
                context = _ssl_context(self._authority)
                connection: http.client.HTTPConnection = https_connection(host, port, CONNECT_SECONDS, context)
            else:
                connection = http.client.HTTPConnection(host, port, timeout=CONNECT_SECONDS, blocksize=256 * 1024)
            try:
                if self._socket is None:
                    connection.connect()
                else:
                    connection.sock = self._through_agent(self._socket, secure)
            except OSError as error:
                # An untrusted certificate explains more than another address that is down.
                if not isinstance(failure, ssl.SSLCertVerificationError):
                    failure = error
                self._addresses.remove(address)
                self._addresses.append(address)
                continue
            connection.sock.settimeout(self._timeout_seconds)
            return connection
        if isinstance(failure, ssl.SSLCertVerificationError):
            raise Unreachable(self._untrusted(failure.verify_message), is_connect_error=True)
        raise failure or OSError("no address to connect to")

    def _untrusted(self, cause: str) -> str:
        login = f"`platform login --url {self.url} --ca-fingerprint FINGERPRINT`"
        if self._authority:
            return (
                f"the certificate authority saved at your login does not accept the server's certificate ({cause}); "
                "if the cluster was restored or its CA rotated, get the new fingerprint from an administrator and "
                f"log in again with {login}"
            )
        return (
            f"this machine does not trust the server's certificate ({cause}); for a cluster's own CA run {login}, "
            "and for a company CA set SSL_CERT_FILE"
        )

    def _through_agent(self, path: str, secure: bool) -> socket.socket:
        sock = socket.socket(socket.AF_UNIX)
        try:
            sock.settimeout(CONNECT_SECONDS)
            sock.connect(path)
            return _ssl_context(self._authority).wrap_socket(sock, server_hostname=SERVER_NAME) if secure else sock
        except OSError:
            sock.close()
            raise

    def fail_over(self) -> None:
        """Switches to the next coordinator. Even a reachable coordinator may be cut off from its peers."""
        self.close()
        self._addresses.append(self._addresses.pop(0))

    def close(self) -> None:
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    def call(
        self,
        method: str,
        path: str,
        body: Union[bytes, BinaryIO, None] = None,
        length: Optional[int] = None,
        kind: str = "application/json",
        into: Optional[Sink] = None,
        key: Optional[str] = None,
    ) -> tuple[int, bytes]:
        """Returns the status and body of the response. Raises Unreachable if there is no response.

        With `into`, the part of a successful body that it lacks is appended to it. `key` is the idempotency key.
        """
        headers = {"Accept": "application/json"}
        if self._token:
            headers["Authorization"] = "Bearer " + self._token
        if method not in ("GET", "HEAD"):
            headers["Content-Type"] = kind
            headers["Idempotency-Key"] = key or os.urandom(16).hex()
            headers["Content-Length"] = str(len(body) if isinstance(body, bytes) else length or 0)
        while True:
            if into is not None and into.tell():
                headers["Range"] = f"bytes={into.tell()}-"
            reused = connected = self._connection is not None
            try:
                connection = self._connection or self._connect()
                self._connection = connection
                connected = True
                try:
                    connection.request(method, self._prefix + path, body=body, headers=headers)
                except (BrokenPipeError, ConnectionResetError):
                    # The server may reject the request and close before the body is sent. Try to read its response.
                    if reused:
                        raise
                result_for = connection.getresponse()
                if into is not None and result_for.status in (200, 206):
                    _copy(result_for, into)
                content = result_for.read()
                if result_for.will_close:
                    self.close()
                return result_for.status, content
            except (OSError, http.client.HTTPException, ValueError) as error:
                timed_out = isinstance(error, TimeoutError) or "timed out" in str(error)
                self.close()
                # The server may have closed an idle connection, so retry once on a new one.
                if not reused or timed_out:
                    raise Unreachable(
                        "timed out" if timed_out else reason(error), is_connect_error=not connected
                    ) from None
                if body is not None and not isinstance(body, bytes):
                    body.seek(0)

    def expect(
        self,
        method: str,
        path: str,
        body: Union[bytes, BinaryIO, None] = None,
        length: Optional[int] = None,
        kind: str = "application/json",
        key: Optional[str] = None,
    ) -> dict[str, object]:
        """Returns the JSON of a successful response. Otherwise raises Rejected or Unreachable."""
        status, content = self.call(method, path, body, length, kind, key=key)
        result_for = _object(content)
        if 200 <= status < 300:
            return result_for
        raise _failure(status, result_for)

    def fetch(self, path: str, into: Optional[Sink] = None) -> bytes:
        """Returns the body of a successful response, or appends the rest of it to `into`."""
        status, content = self.call("GET", path, into=into)
        if 200 <= status < 300:
            return content
        raise _failure(status, _object(content))


def _object(content: bytes) -> dict[str, object]:
    import json

    try:
        parsed = json.loads(content) if content else {}
    except ValueError:
        parsed = {}
    return parsed if isinstance(parsed, dict) else {}


def _failure(status: int, result_for: dict[str, object]) -> Exception:
    message = str(result_for.get("message") or f"status {status}")
    if result_for.get("hint"):
        message += f"; {result_for['hint']}"
    if status == 507:
        return StorageFull(message)
    if status in (408, 425, 429) or status >= 500:
        return Unreachable(message)
    return Rejected(status, message, result_for)


def _copy(response: http.client.HTTPResponse, into: Sink) -> None:
    # An older server ignores `Range`, and sends everything again.
    duplicate = into.tell() if response.status == 200 else 0
    while block := response.read(BLOCK_BYTES):
        into.write(block[duplicate:])
        duplicate = max(0, duplicate - len(block))
    if response.length:
        raise http.client.HTTPException("the response was interrupted")


def quoted(part: str) -> str:
    """Percent-encodes one path segment."""
    return quote(part, safe="")
