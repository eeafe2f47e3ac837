"""Resolves the module names that stored pickles of SDK 0.1.0 refer to.

cloudpickle stored a loaded model's predict function by value, and the helpers that it calls by name. Those helpers must
keep their positional parameters.
"""

from __future__ import annotations

import importlib
import importlib.abc
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Optional

# For each former module of this package: its current module, and the current name for each former name.
MODULES = {
    "columns": ("schema.columns", {"Refused": "InvalidRequest", "kind_of": "kind_of"}),
    "formats": ("backends.loaders", {"_numbers": "_numbers"}),
    "huggingface": (
        "backends.huggingface",
        {"_at_once": "_batch_size", "_is_chat": "_is_chat", "classified": "classified"},
    ),
    "language": ("backends.generation", {"Language": "TextGenerator"}),
    "lengths": ("backends.bucketing", {"by_length": "by_length"}),
    "media": ("schema.media", {"picture": "image", "sound": "audio", "written": "encode_images"}),
    "questions": ("backends.question_answering", {"_place_of": "_character_span"}),
}


class Finder(importlib.abc.MetaPathFinder, importlib.abc.Loader):
    """Imports each former module as a set of aliases."""

    def find_spec(self, name: str, path: object, target: object = None) -> Optional[ModuleSpec]:
        """Called by `import` after all other finders have failed."""
        package, _, module = name.rpartition(".")
        return ModuleSpec(name, self) if package == __package__ and module in MODULES else None

    def exec_module(self, module: ModuleType) -> None:
        """Defines the aliases."""
        location, names = MODULES[module.__name__.rpartition(".")[2]]
        current = importlib.import_module(f".{location}", __package__)
        for former, name in names.items():
            setattr(module, former, getattr(current, name))
