"""Reads the secrets of a run, such as tokens and keys."""

from __future__ import annotations

import os

from ._errors import PlatformError, reason


def secret(name: str) -> str:
    """Returns a secret that this run requested with `--secret NAME`.

    Outside the platform, and with `platform run --dev`, it is the environment variable of that name. Raises
    PlatformError when there is none.
    """
    folder = os.environ.get("PLATFORM_SECRETS")
    if not folder:
        value = os.environ.get(name)
        if value is None:
            raise PlatformError(
                f"secret {name!r} is not set; request it with `platform run --secret {name}`, or set an environment "
                "variable of that name when running locally"
            )
        return value
    try:
        if os.path.basename(name) != name:
            raise FileNotFoundError
        with open(os.path.join(folder, name), encoding="utf-8", newline="") as file:
            return file.read()
    except FileNotFoundError:
        known = ", ".join(sorted(os.listdir(folder))) if os.path.isdir(folder) else ""
        raise PlatformError(
            f"this run did not request the secret {name!r}; it requested {known or 'none'}: add `--secret {name}`"
        ) from None
    except OSError as error:
        raise PlatformError(f"secret {name!r} cannot be read: {reason(error)}") from error
