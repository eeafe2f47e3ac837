"""Lets YAML libraries write the SDK's subclasses of `str` as plain strings. They select a writer by exact type."""

from __future__ import annotations

import contextlib
import functools
import importlib


@functools.cache
def register_with_yaml(kind: type) -> None:
    """Registers a subclass with each installed library. Imports them, because the script may do so only later."""
    for library in ("yaml", "ruamel.yaml"):
        with contextlib.suppress(ImportError, AttributeError):
            representers = [importlib.import_module(f"{library}.representer").SafeRepresenter]
            for representer in representers:
                representers.extend(representer.__subclasses__())
                representer.yaml_representers[kind] = lambda dumper, text: dumper.represent_data(str(text))
