"""Carries a model's files inside a pickle, so that it loads without a server and names no internals of the SDK."""

from __future__ import annotations

import atexit
import hashlib
import os
import shutil
import tempfile
from pathlib import Path

from .. import _settings
from .._tracking.artifacts import clean_name


def cache_path(hashes: dict[str, str]) -> str:
    """Returns the cache folder of a model, given the SHA-256 of each of its files."""
    content = "\n".join(sorted(f"{sha256} {path}" for path, sha256 in hashes.items()))
    return os.path.join(_settings.cache_folder(), "models", hashlib.sha256(content.encode()).hexdigest()[:32])


def pack(folder: str) -> dict[str, bytes]:
    """Returns the content of each file by its relative path."""
    paths = [path for path in sorted(Path(folder).rglob("*")) if path.is_file() and path.parent.name != "__pycache__"]
    return {path.relative_to(folder).as_posix(): path.read_bytes() for path in paths}


def unpack(files: dict[str, bytes]) -> str:
    """Returns a folder with these files: in the model cache, or a temporary one if the cache is not writable."""
    folder = cache_path({path: hashlib.sha256(content).hexdigest() for path, content in files.items()})
    if os.path.isdir(folder):
        return folder

    incoming = f"{folder}.part-{os.urandom(4).hex()}"
    try:
        os.makedirs(incoming, mode=0o700)
        _write(files, incoming)
        os.rename(incoming, folder)
    except OSError:
        shutil.rmtree(incoming, ignore_errors=True)
        # Another process may have unpacked the same model first.
        if not os.path.isdir(folder):
            folder = tempfile.mkdtemp(prefix="platform-model-")
            atexit.register(shutil.rmtree, folder, ignore_errors=True)
            _write(files, folder)
    return folder


def _write(files: dict[str, bytes], folder: str) -> None:
    for name, content in files.items():
        path = Path(folder, clean_name(name))
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content)
