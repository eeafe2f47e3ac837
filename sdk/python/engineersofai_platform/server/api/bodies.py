"""Decompresses and parses request bodies."""

from __future__ import annotations

import json
import zlib

from ..schema.inputs import InvalidRequest

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Union


class TooLarge(Exception):
    """The body exceeds the size limit."""

    def __init__(self, max_bytes: int) -> None:
        super().__init__(f"the body is larger than {max_bytes >> 20} MiB; send fewer rows at once")


class UnknownEncoding(Exception):
    """The body has an unsupported Content-Encoding."""


def unpacked(content: bytearray, encoding: str, max_bytes: int) -> Union[bytes, bytearray]:
    """Decompresses the body. The limit applies to the decompressed size, to stop decompression bombs."""
    for name in reversed([item.strip().lower() for item in encoding.split(",")]):
        if name in ("", "identity"):
            continue
        if name not in ("gzip", "x-gzip", "deflate"):
            raise UnknownEncoding(f"the body's content-encoding is {name!r}; expected gzip, deflate or identity")
        content = _inflated(content, name, max_bytes)
    return content


def _inflated(content: bytearray, name: str, max_bytes: int) -> bytearray:
    found, left = bytearray(), bytes(content)
    try:
        # Loop, because the body may consist of several concatenated gzip streams.
        while left:
            # wbits=47 detects the gzip or zlib header automatically.
            reader = zlib.decompressobj(wbits=47)
            found += reader.decompress(left, max_bytes + 1 - len(found))
            if len(found) > max_bytes:
                raise TooLarge(max_bytes)
            if not reader.eof:
                raise InvalidRequest(f"the {name} body is truncated; send the complete body")
            left = reader.unused_data
    except zlib.error as error:
        raise InvalidRequest(f"the body is not valid {name}: {error}") from error
    return found


def parsed(content: Union[bytes, bytearray]) -> Any:
    """Parses a JSON body."""
    try:
        return json.loads(content)
    except (ValueError, RecursionError) as error:
        raise InvalidRequest(f"the body is not JSON: {error}") from error
