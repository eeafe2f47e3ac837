"""Finds the artifacts of an MLflow store that was moved or copied.

MLflow records absolute paths, and lists a missing folder as an empty one. It also creates no folder for a run without
artifacts, so a missing folder counts as empty only if the artifact root above it is found.
"""

from __future__ import annotations

import re
from itertools import chain
from pathlib import Path
from typing import Optional
from urllib.parse import unquote, urlsplit

_ID = re.compile(r"(m-)?[0-9a-f]{32}")
_DEFAULT_ROOTS = ("mlruns", "mlartifacts")


def _has_files(path: Path) -> bool:
    try:
        return any(path.iterdir())
    except (FileNotFoundError, NotADirectoryError):
        return False


class Locations:
    """Maps the artifact URIs that an MLflow store recorded to their current locations."""

    def __init__(self, store: Optional[str]) -> None:
        """`store` is the folder or SQLite file; None for a server."""
        self._store = Path(store).absolute() if store else None
        self._bases: list[Path] = []
        if self._store:
            parent = self._store.parent
            self._bases = [self._store, parent, *(parent / name for name in _DEFAULT_ROOTS)]
        self._found_roots: dict[Path, bool] = {}

    def resolve(self, uri: str) -> str:
        """The URI at which these artifacts are now. Raises OSError if they cannot be found."""
        path = self._path(uri)
        if path is None:
            return uri
        recorded = path.as_uri() if uri.startswith("mlflow-artifacts:") else uri
        ids = [at for at, part in enumerate(path.parts) if _ID.fullmatch(part)]
        # Every candidate path contains the run's or model's id, so it cannot lead to unrelated files.
        tails = [path.parts[start:] for start in range(ids[-1] + 1)] if ids else []
        moved = [base.joinpath(*tail) for base in self._bases for tail in tails if tail[0] != path.anchor]
        # Prefer files in the store that the user named: those at the recorded path may be outdated.
        found = next(filter(_has_files, moved), None)
        if found:
            return recorded if found == path else found.as_uri()
        if path.is_dir():
            return recorded
        root = self._root(path) if ids and path.parts[ids[-1] + 1 :] == ("artifacts",) else None
        if root is not None:
            if root not in self._found_roots:
                self._found_roots[root] = self._is_found(root)
            if self._found_roots[root]:
                return recorded
        raise FileNotFoundError(f"no such folder; copy or link the files to {root or path}, and import again")

    def _path(self, uri: str) -> Optional[Path]:
        """The recorded path of local artifacts; None for remote ones."""
        parts = urlsplit(uri)
        if parts.scheme == "file":
            return Path(unquote(parts.path).replace("\\", "/"))
        if parts.scheme == "mlflow-artifacts" and self._store:
            # Look in `mlartifacts`, where `mlflow server` stores artifacts by default.
            served = self._store.parent / "mlartifacts"
            return served / unquote(parts.path).lstrip("/") if served.is_dir() else None
        # Treat a one-letter scheme as a Windows drive letter, and so as a local path.
        return Path(uri.replace("\\", "/")) if len(parts.scheme) <= 1 else None

    @staticmethod
    def _root(artifacts: Path) -> Path:
        """Extracts ROOT from `ROOT/[EXPERIMENT/][models/]ID/artifacts`."""
        folder = artifacts.parents[2 if artifacts.parent.name.startswith("m-") else 1]
        return folder.parent if folder.name.isdigit() else folder

    def _is_found(self, root: Path) -> bool:
        store = self._store
        if root.is_dir():
            return True
        if store is None:
            return False
        if root == store.parent / "mlruns" or (store.parent / root.name).is_dir():
            return True
        if root.name == "mlruns":
            return store.is_dir()
        # The store is the renamed artifact root if it holds the files of an experiment that recorded that root.
        for meta in store.glob("*/meta.yaml"):
            folder = meta.parent
            files = chain(folder.glob("*/artifacts/*"), folder.glob("models/*/artifacts/*"))
            if str(root / folder.name) in unquote(meta.read_text("utf-8")) and any(files):
                return True
        return False
