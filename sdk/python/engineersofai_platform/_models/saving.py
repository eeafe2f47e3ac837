"""Saves a model in its framework's native format, with a manifest that describes how to load it.

The framework is detected from the module names of the model's classes, which needs no imports. Formats that cannot run
code are preferred: safetensors, skops, ONNX and JSON. The manifest records when pickle was necessary.
"""

from __future__ import annotations

import json
import os
import shutil
import sys
import time

from .._errors import PlatformError, notify, reason
from .._tracking.journal import store_file
from .._version import __version__
from . import bundling, drift_reference, frameworks, huggingface, introspection, signatures
from .names import check_name

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Optional

MANIFEST = "manifest.json"
EXAMPLE = "example.json"


class Saved:
    """A model on disk, ready to be recorded."""

    def __init__(self, framework: str, manifest: dict[str, Any], files: list[dict[str, Any]]) -> None:
        self.framework = framework
        self.manifest = manifest
        self.files = files


def save(
    model: Any,
    name: str,
    files_folder: str,
    *,
    run: str,
    signature: Any = None,
    example: Any = None,
    framework: Optional[str] = None,
    tokenizer: Any = None,
    requirements: Optional[list[str]] = None,
    reference: Any = None,
    reference_answers: Any = None,
    ready_within_seconds: Optional[float] = None,
) -> Saved:
    """Writes model, example, reference and manifest into `files_folder` under their hashes."""
    check_name(name)
    if ready_within_seconds is not None and not 0 < ready_within_seconds < float("inf"):
        raise PlatformError(f"ready_within_seconds={ready_within_seconds!r} must be a positive number of seconds")
    chosen = frameworks.choose(model, framework)
    if chosen.name == "transformers" and not isinstance(model, (str, os.PathLike)):
        model, tokenizer = huggingface.unwrapped(model, tokenizer)
    profile = None
    if reference is not None:
        if reference_answers is None:
            reference_answers = drift_reference.predictions_of(model, reference, example)
        profile = drift_reference.profile(reference, reference_answers, example=example)
    elif reference_answers is not None:
        raise PlatformError("reference_answers needs the training inputs; pass them as reference=")
    staging = os.path.join(files_folder, ".model-" + os.urandom(8).hex())
    try:
        os.makedirs(staging, mode=0o700)
        written = chosen.save(model, staging)
        if tokenizer is not None:
            if not hasattr(tokenizer, "save_pretrained"):
                raise PlatformError(f"tokenizer={type(tokenizer).__name__} has no save_pretrained; pass a tokenizer")
            tokenizer.save_pretrained(staging)
        is_file = isinstance(model, (str, os.PathLike))
        code = bundling.Code() if is_file else bundling.code_of(model, traverse=chosen.names_classes)
        rows = signatures.sample(example) if example is not None else None
        if signature is not None:
            signature = signatures.to_jsonable(signature)
        elif example is not None:
            signature, rows = _inferred(model, name, example, rows)
        elif not is_file:
            signature, rows = introspection.signature_of(model, name)
        if signature is None and rows is None and chosen is frameworks.PICKLE and not is_file:
            notify(
                f"model {name!r} has no example, and the inputs of {type(model).__name__} cannot be inferred: it can "
                "be deployed only if it accepts a synthetic row; register it with example=, a few rows of its input"
            )
        takes_table = signatures.is_table(example) or _takes_table(signature)
        versions, needed = frameworks.requirements_of(chosen, code, written.pop("needs", ()), takes_table)
        manifest: dict[str, Any] = {
            "manifest_version": 1,
            # Unique per registration, even if the model's bytes are identical.
            "id": os.urandom(16).hex(),
            "name": name,
            "run": run,
            "framework": chosen.name,
            "class": frameworks.class_name(model),
            "format": written.pop("format"),
            "python": ".".join(str(part) for part in sys.version_info[:3]),
            "versions": versions,
            "requirements": sorted(set(requirements)) if requirements is not None else needed,
            "signature": signature,
            "example": None,
            "created_us": time.time_ns() // 1000,
            "sdk": __version__,
        }
        manifest.update(written)
        if ready_within_seconds is not None:
            manifest["ready_within_seconds"] = float(ready_within_seconds)
        sources = code.copy_to(staging)
        if sources:
            manifest["sources"] = sources
        if rows is not None:
            manifest["example"] = EXAMPLE
            with open(os.path.join(staging, EXAMPLE), "w", encoding="utf-8") as file:
                json.dump(rows, file, allow_nan=False, default=str)
        if profile is not None:
            manifest["reference"] = drift_reference.FILE
            with open(os.path.join(staging, drift_reference.FILE), "w", encoding="utf-8") as file:
                json.dump(profile, file, allow_nan=False, separators=(",", ":"))
        with open(os.path.join(staging, MANIFEST), "w", encoding="utf-8") as file:
            json.dump(manifest, file, allow_nan=False, indent=2, sort_keys=True, default=str)
        # Read the manifest back, so that the journal record matches the file exactly.
        with open(os.path.join(staging, MANIFEST), encoding="utf-8") as file:
            manifest = json.load(file)
        return Saved(chosen.name, manifest, _store(staging, files_folder))
    except OSError as error:
        raise PlatformError(
            f"cannot save model {name!r} under {files_folder} ({reason(error)}); free some space or set "
            "PLATFORM_SPOOL to another disk, and register it again"
        ) from error
    finally:
        shutil.rmtree(staging, ignore_errors=True)


def _store(staging: str, files_folder: str) -> list[dict[str, Any]]:
    files = []
    for folder, _, names in os.walk(staging):
        for file in names:
            path = os.path.join(folder, file)
            relative = os.path.relpath(path, staging).replace(os.sep, "/")
            address, size = store_file(files_folder, path, move=True)
            files.append({"path": relative, "sha256": address, "size_bytes": size})
    return sorted(files, key=lambda entry: str(entry["path"]))


def _takes_table(signature: Any) -> bool:
    inputs = signature.get("inputs") if isinstance(signature, dict) else None
    return isinstance(inputs, dict) and inputs.get("kind") == "table"


def _inferred(model: Any, name: str, example: Any, rows: Any) -> tuple[Any, Any]:
    """Infers the signature from the example, and returns it with the example rows.

    If the model rejects the example, such as a single row instead of a batch, infers the signature from the model.
    """
    try:
        described: dict[str, Any] = {"inputs": signatures.describe(example)}
    except Exception as error:  # an unusual example must not fail the registration
        notify(f"cannot infer a signature from the example ({type(error).__name__}: {error})")
        return None, rows
    predict = getattr(model, "predict", None)
    if not callable(predict):
        return described, rows
    try:
        described["outputs"] = signatures.describe(predict(example))
    except Exception as error:  # a model may raise anything on unexpected input
        message = f"model {name!r} fails on its example ({type(error).__name__}: {error})".partition("\n")[0]
        learned, others = introspection.signature_of(model, name, is_quiet=True)
        if learned is not None:
            notify(f"{message}; its signature was inferred from the model instead")
            return learned, others
        # Do not warn for frameworks that need tensors: only the server converts rows to tensors.
        if introspection.is_safe_to_probe(model) or getattr(model, frameworks.MARK, False):
            notify(f"{message}, so it cannot be served; register it with an example that its predict method accepts")
    return described, rows
