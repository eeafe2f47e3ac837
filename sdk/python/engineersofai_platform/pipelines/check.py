"""Entry point of a schedule's data check. Records the data's fingerprint as a run tag."""

from __future__ import annotations

import sys

from .._errors import PlatformError
from .._starting import training_run
from . import script
from .caching.fingerprints import digest, fingerprint, shown
from .values import Encoder, to_json

# Must match `FINGERPRINT_TAG` in the coordinator.
TAG = "data.fingerprint"


def hash_function_result(path: str, name: str) -> str:
    """The hash of what a function returns, such as a table's number of rows and time of last change."""
    module = script.as_main(path, [])
    script.define(module)
    if not callable(getattr(module, name, None)):
        raise PlatformError(f"{path} has no function {name!r}")
    value = getattr(module, name)()
    if value is None:
        raise PlatformError(f"{name} returned None; it must return a value that changes when the data changes")
    return digest(to_json(_AsText(None).encode(value)))


class _AsText(Encoder):
    """Encodes objects such as database rows by `repr`. Tables are written in full, since `repr` omits rows."""

    def store(self, value: object) -> str:
        if hasattr(value, "to_csv"):
            return str(value.to_csv())
        if hasattr(value, "tolist"):
            return repr(value.tolist())
        if " at 0x" in repr(value):
            raise PlatformError(f"cannot detect changes in {value!r}; return numbers, strings, dates or rows of them")
        return repr(value)


def main(address: str) -> None:
    """Takes the fingerprint of a path, a URL, or `FILE.py:FUNCTION`."""
    path, _, name = address.rpartition(":")
    with training_run(system_metrics_seconds=0) as run:
        found = hash_function_result(path, name) if path.endswith(".py") else fingerprint(address)
        run.set_tags({TAG: found})
        print(f"{shown(address)} has the fingerprint {found}")


if __name__ == "__main__":
    try:
        main(sys.argv[1])
    except PlatformError as error:
        sys.exit(f"error: {error}")
