"""Decodes images and audio that are sent as base64 or as data URLs.

File paths and other URLs are rejected. The libraries would open them, which would give clients access to this machine's
files and network.
"""

from __future__ import annotations

import base64
import binascii
import io
import struct
import wave
import zlib

from .columns import InvalidRequest, kind_of

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

# Image size limit, so that a small compressed file cannot exhaust memory when it is decoded.
MAX_PIXELS = 100_000_000


def _bytes(value: Any, what: str) -> bytes:
    allowed = f'{what} as base64, such as "data:...;base64,..."'
    if not isinstance(value, str):
        raise InvalidRequest(f"a row is {kind_of(value)}; it must be {allowed}")
    text = value.partition(",")[2] if value.startswith("data:") else value
    try:
        return base64.b64decode(text, validate=True)
    except (binascii.Error, ValueError) as error:
        raise InvalidRequest(f"a row is {value[:40]!r}, which is not base64; it must be {allowed}") from error


def image(value: Any) -> Any:
    """Decodes base64 text or a data URL into a PIL image."""
    import PIL.Image  # type: ignore[import-not-found, import-untyped, unused-ignore]

    content = _bytes(value, "an image")
    try:
        found = PIL.Image.open(io.BytesIO(content))
        if found.width * found.height > MAX_PIXELS:
            raise InvalidRequest(
                f"an image has {found.width} x {found.height} pixels; the limit is {MAX_PIXELS} in total"
            )
        return found.convert("RGB")
    except (OSError, ValueError, SyntaxError) as error:
        raise InvalidRequest(f"cannot decode an image: {error}") from error


def audio(value: Any) -> Any:
    """Decodes a WAV file into mono samples and their sampling rate."""
    import numpy  # type: ignore[import-not-found, import-untyped, unused-ignore]

    content = _bytes(value, "a WAV file")
    try:
        with wave.open(io.BytesIO(content)) as file:
            types = {1: "uint8", 2: "<i2", 4: "<i4"}
            width, rate, channels = file.getsampwidth(), file.getframerate(), file.getnchannels()
            samples = numpy.frombuffer(file.readframes(file.getnframes()), types[width]).astype("float32")
    except (wave.Error, EOFError, KeyError) as error:
        raise InvalidRequest(
            f"cannot decode the audio: {error}; expected a WAV file with 8, 16 or 32 bits per sample"
        ) from error
    samples = samples / 128 - 1 if width == 1 else samples / float(1 << (8 * width - 1))
    return {"raw": samples.reshape(-1, channels).mean(axis=1), "sampling_rate": rate}


def encode_images(value: Any) -> Any:
    """Replaces the images in a prediction with data URLs."""
    if isinstance(value, dict):
        return {name: encode_images(item) for name, item in value.items()}
    if isinstance(value, (list, tuple)):
        return [encode_images(item) for item in value]
    if type(value).__module__.startswith("PIL."):
        packed = io.BytesIO()
        value.save(packed, "PNG")
        return "data:image/png;base64," + base64.b64encode(packed.getvalue()).decode()
    return value


def grey(shade: int, side: int = 64) -> str:
    """Returns a uniform grey PNG as a data URL. `shade` ranges from 0 to 255."""

    def part(name: bytes, content: bytes) -> bytes:
        return struct.pack(">I", len(content)) + name + content + struct.pack(">I", zlib.crc32(name + content))

    rows = zlib.compress((b"\0" + bytes([shade]) * side) * side)
    size = struct.pack(">IIBBBBB", side, side, 8, 0, 0, 0, 0)
    packed = b"\x89PNG\r\n\x1a\n" + part(b"IHDR", size) + part(b"IDAT", rows) + part(b"IEND", b"")
    return "data:image/png;base64," + base64.b64encode(packed).decode()


def _silence(rate: int) -> str:
    packed = io.BytesIO()
    with wave.open(packed, "wb") as file:
        file.setnchannels(1)
        file.setsampwidth(2)
        file.setframerate(rate)
        file.writeframes(bytes(2 * rate))
    return "data:audio/wav;base64," + base64.b64encode(packed.getvalue()).decode()


# Synthetic inputs for probing a model that has no example.
IMAGE = grey(128)
AUDIO = _silence(16_000)
