"""The result of `register_model`. The server assigns the version number asynchronously."""

from __future__ import annotations

from ._errors import PlatformError

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any, Optional

# How long register_model waits for the version number.
VERSION_SECONDS = 10.0


class ModelVersion:
    """A registered model. `version` is None until the server has assigned it."""

    def __init__(self, name: str, run_id: str, look: Callable[[float], Optional[dict[str, Any]]]) -> None:
        self.name = name
        self.run_id = run_id
        self._look = look
        self._version: Optional[int] = None

    def wait(self, seconds: float = VERSION_SECONDS) -> Optional[int]:
        """Waits for the version number and returns it, or None on timeout."""
        if self._version is None:
            result_for = self._look(seconds)
            if result_for is not None:
                if result_for.get("error"):
                    raise PlatformError(f"model {self.name!r} was not registered: {result_for['error']}")
                version = result_for.get("version")
                self._version = int(version) if version is not None else None
        return self._version

    @property
    def version(self) -> Optional[int]:
        """The version number, from 1."""
        return self.wait(0.0)

    def __repr__(self) -> str:
        return f"ModelVersion(name={self.name!r}, version={self._version or 'pending'})"
