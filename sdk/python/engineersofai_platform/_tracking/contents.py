"""Serializes images, figures, tables and text to artifact files. Imported on first use.

Objects are accessed by duck typing, so no library is imported that the script has not imported itself. The exceptions
are PyYAML and Pillow, which are optional.
"""

from __future__ import annotations

import io
import json
import os
import struct
import sys
import zlib

from .._errors import PlatformError
from .._models.signatures import to_jsonable
from .artifacts import clean_name
from .journal import store_file
from .recorder import TEXT_CHARACTERS

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Optional

# PNG colour type by number of channels.
_COLOUR_TYPES = {1: 0, 2: 4, 3: 2, 4: 6}


def write(kind: str, value: Any, name: str, step: Optional[int], files_folder: str) -> dict[str, Any]:
    """Serializes `value` to a file in `files_folder`, and returns the fields of its journal record."""
    name = clean_name(os.fspath(name))
    extension = os.path.splitext(name)[1].lower()
    if not extension:
        extension = {"text": ".txt", "image": ".png", "figure": ".png"}.get(kind, ".json")
        name += extension
    if step is not None:
        # Zero-padded, so that the names sort by step.
        name = f"{os.path.splitext(name)[0]}/{int(step):06d}{extension}"
    content = _WRITERS[kind](value, extension)
    os.makedirs(files_folder, mode=0o700, exist_ok=True)
    if not isinstance(content, bytes):
        address, size = store_file(files_folder, content)
        return {"path": name, "sha256": address, "size_bytes": size}
    made = os.path.join(files_folder, ".made-" + os.urandom(8).hex())
    try:
        with open(made, "wb") as file:
            file.write(content)
        address, size = store_file(files_folder, made, move=True)
    finally:
        if os.path.exists(made):
            os.unlink(made)
    return {"path": name, "sha256": address, "size_bytes": size}


def with_note(notes: str, text: str, at_seconds: int) -> str:
    """Appends a timestamped line, and drops the oldest lines if the tag would be too long."""
    import time

    lines = [*notes.splitlines(), f"{time.strftime('%Y-%m-%d %H:%M', time.gmtime(at_seconds))} UTC: {text}"]
    while len(lines) > 1 and len("\n".join(lines)) > TEXT_CHARACTERS:
        del lines[0]
    return "\n".join(lines)


def _text(value: Any, extension: str) -> bytes:
    return str(value).encode("utf-8", "replace")


def _dict(value: Any, extension: str) -> bytes:
    if extension not in (".yaml", ".yml"):
        return _json(to_jsonable(value), indent=2)
    try:
        import yaml  # type: ignore[import-not-found, import-untyped, unused-ignore]
    except ImportError:
        raise PlatformError("YAML needs PyYAML: pip install pyyaml, or give a name that ends with .json") from None
    return str(yaml.safe_dump(to_jsonable(value), sort_keys=False, allow_unicode=True)).encode("utf-8", "replace")


def _json(value: Any, indent: Optional[int] = None) -> bytes:
    return json.dumps(value, ensure_ascii=False, allow_nan=False, indent=indent).encode("utf-8", "replace")


def _table(value: Any, extension: str) -> bytes:
    """Encodes a table as CSV, or as JSON in MLflow's layout."""
    if extension not in (".json", ".csv"):
        raise PlatformError(f"cannot write a table as {extension}; use a name that ends with .json or .csv")
    columns, rows = _columns_and_rows(value)
    if extension == ".json":
        return _json({"columns": columns, "data": rows})
    import csv

    written = io.StringIO()
    csv.writer(written, lineterminator="\n").writerows([columns, *rows])
    return written.getvalue().encode("utf-8", "replace")


def _columns_and_rows(value: Any) -> tuple[list[str], list[list[Any]]]:
    if hasattr(value, "itertuples"):
        return [str(name) for name in value.columns], to_jsonable(list(value.itertuples(index=False, name=None)))
    if hasattr(value, "columns") and hasattr(value, "rows"):
        return [str(name) for name in value.columns], to_jsonable(value.rows())
    if isinstance(value, dict):
        given = [to_jsonable(column) for column in value.values()]
        if not all(isinstance(column, list) for column in given) or len({len(column) for column in given}) > 1:
            raise PlatformError("the columns must be lists of equal length")
        return [str(name) for name in value], [list(row) for row in zip(*given)]
    rows = list(value)
    if not all(isinstance(row, dict) for row in rows):
        raise PlatformError("the table must be a DataFrame, a list of dictionaries, or a dictionary of columns")
    # Columns are ordered by first appearance.
    columns = list(dict.fromkeys(name for row in rows for name in row))
    return [str(name) for name in columns], [[to_jsonable(row.get(name)) for name in columns] for row in rows]


def _figure(value: Any, extension: str) -> bytes:
    if hasattr(value, "to_plotly_json"):
        if extension == ".html":
            # Embed plotly.js, so that the file opens offline.
            return str(value.to_html(include_plotlyjs=True)).encode()
        if extension == ".json":
            return str(value.to_json()).encode()
        try:
            return bytes(value.to_image(format=extension[1:]))
        except Exception as error:  # the renderer is a separate package with its own exceptions
            message = str(error).strip().partition("\n")[0]
            raise PlatformError(
                f"plotly could not write {extension} ({message}); use .html or .json, which need no extra package"
            ) from None
    if not hasattr(value, "savefig"):
        # Accept a matplotlib Axes, which pandas and seaborn return, by using the figure that contains it.
        value = getattr(value, "figure", value)
    if not hasattr(value, "savefig"):
        raise PlatformError(f"{type(value).__name__} is not a figure; pass a matplotlib or plotly figure")
    written = io.BytesIO()
    value.savefig(written, format=extension[1:], bbox_inches="tight")
    return written.getvalue()


def _image(value: Any, extension: str) -> Any:
    if isinstance(value, (str, os.PathLike)):
        if not os.path.isfile(value):
            raise PlatformError(f"no file {os.fspath(value)!r} in {os.getcwd()}")
        return os.fspath(value)
    if not hasattr(value, "save"):
        value = _pixels(value)
        if extension == ".png":
            return _png(value)
        try:
            from PIL import Image  # type: ignore[import-not-found, import-untyped, unused-ignore]
        except ImportError:
            raise PlatformError(f"{extension} needs Pillow: pip install pillow, or use a .png file name") from None
        value = Image.fromarray(value[:, :, 0] if value.shape[2] == 1 else value)
    written = io.BytesIO()
    value.save(written, format={".jpg": "JPEG", ".tif": "TIFF"}.get(extension, extension[1:].upper()))
    return written.getvalue()


def _pixels(value: Any) -> Any:
    """Converts an image to a uint8 array of shape (height, width, channels)."""
    if hasattr(value, "detach"):
        value = value.detach().cpu()
    if "numpy" not in sys.modules and not hasattr(value, "__array__"):
        raise PlatformError(f"{type(value).__name__} is not an image; pass an array, a PIL image or a path")
    import numpy  # type: ignore[import-not-found, import-untyped, unused-ignore]

    pixels = numpy.asarray(value)
    if pixels.ndim == 2:
        pixels = pixels[:, :, None]
    if pixels.ndim == 3 and pixels.shape[2] not in _COLOUR_TYPES and pixels.shape[0] in _COLOUR_TYPES:
        # Convert PyTorch's (channels, height, width) order to (height, width, channels).
        pixels = pixels.transpose(1, 2, 0)
    if pixels.ndim != 3 or pixels.shape[2] not in _COLOUR_TYPES or 0 in pixels.shape:
        raise PlatformError(
            f"an array of shape {tuple(numpy.shape(value))} is not an image; expected (height, width) or (height, "
            "width, channels) with 1, 3 or 4 channels"
        )
    if pixels.dtype.kind in "fb":
        pixels = numpy.nan_to_num(pixels.astype("float64")) * 255
    return numpy.clip(numpy.rint(pixels), 0, 255).astype("uint8") if pixels.dtype != "uint8" else pixels


def _png(pixels: Any) -> bytes:
    height, width, channels = pixels.shape
    header = struct.pack(">IIBBBBB", width, height, 8, _COLOUR_TYPES[channels], 0, 0, 0)
    # Each scanline starts with its filter type. 0 means no filter.
    rows = b"".join(b"\0" + row.tobytes() for row in pixels)
    chunks = ((b"IHDR", header), (b"IDAT", zlib.compress(rows, 6)), (b"IEND", b""))
    parts = [struct.pack(">I", len(data)) + kind + data + _check(kind + data) for kind, data in chunks]
    return b"\x89PNG\r\n\x1a\n" + b"".join(parts)


def _check(data: bytes) -> bytes:
    return struct.pack(">I", zlib.crc32(data))


_WRITERS = {"text": _text, "dict": _dict, "table": _table, "figure": _figure, "image": _image}
