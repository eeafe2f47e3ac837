"""Blocking API requests, for reading runs and models and for deploying.

A rejected request raises `PlatformError` with the server's message and the allowed values.
"""

from __future__ import annotations

import json

from .. import _settings
from .._errors import PlatformError
from . import blobs, transport

TYPE_CHECKING = False
if TYPE_CHECKING:
    from types import TracebackType
    from typing import Any, BinaryIO, Optional

    from .._settings import Server


class Unavailable(PlatformError):
    """The platform cannot be reached."""


class NotFound(PlatformError):
    """The platform does not have what was requested."""


class ApiClient:
    """A context manager that reuses one connection for several requests. They act in `tenant`, if it is given."""

    def __init__(self, tenant: Optional[str] = None) -> None:
        server = _settings.server()
        if server is None:
            raise PlatformError("no server configured; run `platform login --url URL`")
        if tenant and server.token:
            credential = f"{server.token.partition('@')[0]}@{tenant}"
            server = _settings.Server(server.url, credential, server.authority, server.socket)
        self._server: Server = server
        self._client = _client(server)

    def __enter__(self) -> ApiClient:
        return self

    def __exit__(
        self, kind: Optional[type[BaseException]], error: Optional[BaseException], trace: Optional[TracebackType]
    ) -> None:
        self._client.close()

    def request(self, method: str, path: str, body: Optional[dict[str, Any]] = None) -> dict[str, Any]:
        """Sends a request and returns the JSON response."""
        try:
            return self._client.expect(method, path, None if body is None else json.dumps(body).encode())
        except (transport.Unreachable, transport.Rejected) as error:
            raise self._to_platform_error(error) from None

    def find(self, path: str) -> Optional[dict[str, Any]]:
        """Returns the JSON response to a GET request, or None on 404."""
        try:
            return self.request("GET", path)
        except NotFound:
            return None

    def fail_over(self) -> None:
        """Sends the next request to another coordinator."""
        self._client.fail_over()

    def download(self, sha256: str, size: int, file: BinaryIO, name: str) -> bool:
        """Completes the download of a blob to `file`. Returns whether the checksum matches."""
        try:
            return blobs.download(self._client, sha256, size, file, name)
        except (transport.Unreachable, transport.Rejected) as error:
            raise self._to_platform_error(error) from None

    def fetch(self, path: str) -> bytes:
        """Returns the body of the response to a GET request."""
        try:
            return self._client.fetch(path)
        except (transport.Unreachable, transport.Rejected) as error:
            raise self._to_platform_error(error) from None

    def _to_platform_error(self, error: Exception) -> PlatformError:
        if not isinstance(error, transport.Rejected):
            return Unavailable(f"no response from the platform at {self._server.url}: {error}")
        return (NotFound if error.status == 404 else PlatformError)(error.with_allowed())


def _client(server: Server) -> transport.Client:
    try:
        return transport.Client(server)
    except transport.Unreachable as error:
        raise Unavailable(str(error)) from None


def acting_tenant(tenant: Optional[str]) -> Optional[str]:
    """Returns `tenant` if the user can switch to it. Administrators reach other tenants without switching."""
    memberships = request("GET", "/v1/whoami").get("memberships", []) if tenant else []
    return tenant if any(membership["tenant"] == tenant for membership in memberships) else None


def request(
    method: str, path: str, body: Optional[dict[str, Any]] = None, *, tenant: Optional[str] = None
) -> dict[str, Any]:
    """Sends one request on a new connection."""
    with ApiClient(tenant) as api_client:
        return api_client.request(method, path, body)
