"""The tensors of the Open Inference Protocol, version 2: named, typed, flat or nested.

https://github.com/kserve/open-inference-protocol
"""

from __future__ import annotations

import json

from ..._models.signatures import to_jsonable
from ..schema.inputs import InvalidRequest
from .bodies import parsed

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Optional

# Maps the protocol's datatypes to NumPy's.
DATATYPES = {
    "BOOL": "bool",
    "UINT8": "uint8",
    "UINT16": "uint16",
    "UINT32": "uint32",
    "UINT64": "uint64",
    "INT8": "int8",
    "INT16": "int16",
    "INT32": "int32",
    "INT64": "int64",
    "FP16": "float16",
    "FP32": "float32",
    "FP64": "float64",
    "BYTES": "object",
}


def datatype(dtype: str) -> str:
    """Returns the protocol's name for a NumPy dtype. Strings and unsupported types are `BYTES`."""
    return next((name for name, known in DATATYPES.items() if known == dtype), "BYTES")


# NumPy's limit on the number of array dimensions.
MAX_DIMENSIONS = 32


# The protocol extension for raw tensor data after the JSON, and the header with the JSON's length.
BINARY = "binary_tensor_data"
JSON_LENGTH = "inference-header-content-length"


class Request:
    """A parsed inference request: its rows and requested outputs."""

    def __init__(self, content: Any, json_length: Optional[str], side: Optional[dict[str, Any]]) -> None:
        tail = b""
        if json_length is not None:
            if not json_length.isdecimal() or int(json_length) > len(content):
                raise InvalidRequest(f"invalid {JSON_LENGTH} {json_length!r} for a body of {len(content)} bytes")
            content, tail = bytes(content[: int(json_length)]), bytes(content[int(json_length) :])
        body = parsed(content)
        given = body.get("inputs") if isinstance(body, dict) else None
        if not isinstance(given, list) or not given:
            raise InvalidRequest('the body has no inputs; give {"inputs": [{"name", "shape", "datatype", "data"}]}')
        self.rows = _rows_of(_with_data(given, tail), side)
        self.id = body.get("id")
        outputs = body.get("outputs") or []
        if not isinstance(outputs, list) or not all(isinstance(item, dict) and "name" in item for item in outputs):
            raise InvalidRequest('outputs must be a list of objects with a name: [{"name": "output"}]')
        self.is_binary = _parameter(body, "binary_data_output", False)
        # For each requested output, whether to return it as binary data.
        self.outputs = {str(item["name"]): _parameter(item, "binary_data", self.is_binary) for item in outputs}


def _parameter(holder: dict[str, Any], name: str, default: Any) -> Any:
    parameters = holder.get("parameters")
    return parameters.get(name, default) if isinstance(parameters, dict) else default


def _with_data(given: list[Any], tail: bytes) -> list[Any]:
    """Fills in the data of binary inputs from the bytes that follow the JSON."""
    tensors = []
    for tensor in given:
        size = _parameter(tensor, "binary_data_size", None) if isinstance(tensor, dict) else None
        if size is not None:
            if type(size) is not int or not 0 <= size <= len(tail):
                raise InvalidRequest(f"invalid binary_data_size {size!r}: {len(tail)} bytes of binary data remain")
            tensor, tail = {**tensor, "data": _unpacked(tail[:size], str(tensor.get("datatype")))}, tail[size:]
        tensors.append(tensor)
    if tail:
        raise InvalidRequest(f"{len(tail)} extra bytes after the JSON; check each input's binary_data_size")
    return tensors


def _unpacked(data: bytes, kind: str) -> list[Any]:
    import numpy  # type: ignore[import-not-found, import-untyped, unused-ignore]

    if kind != "BYTES":
        dtype = numpy.dtype(DATATYPES.get(kind, "uint8")).newbyteorder("<")
        if len(data) % dtype.itemsize:
            raise InvalidRequest(f"the input's length of {len(data)} bytes is not a multiple of the size of {kind}")
        return numpy.frombuffer(data, dtype).tolist()  # type: ignore[no-any-return]
    # Each string has a 4-byte length prefix.
    texts, index = [], 0
    while index < len(data):
        end = index + 4 + int.from_bytes(data[index : index + 4], "little")
        if end > len(data):
            raise InvalidRequest("the data of a BYTES input ends in the middle of a string")
        try:
            texts.append(data[index + 4 : end].decode())
        except UnicodeDecodeError as error:
            raise InvalidRequest(f"the data of a BYTES input is not UTF-8: {error}") from error
        index = end
    return texts


def _rows_of(given: list[Any], side: Optional[dict[str, Any]]) -> list[Any]:
    """Converts named tensors to records. A single tensor that is not a column is split along its first axis."""
    tensors = {}
    for tensor in given:
        if not isinstance(tensor, dict) or not {"name", "shape", "datatype", "data"} <= set(tensor):
            raise InvalidRequest("each input needs name, shape, datatype and data")
        if tensor["datatype"] not in DATATYPES:
            raise InvalidRequest(f"datatype {tensor['datatype']!r} is unknown; expected one of {', '.join(DATATYPES)}")
        tensors[str(tensor["name"])] = _nested(tensor)
    if len({len(rows) for rows in tensors.values()}) > 1:
        raise InvalidRequest("all inputs must have the same number of rows (the size of their first axis)")
    side = _record_signature(side)
    names = {str(item["name"]) for item in side.get("columns", [])} or set(side.get("fields", []))
    if len(tensors) == 1 and set(tensors) != names:
        rows = next(iter(tensors.values()))
        # If the model takes one value per row, flatten the shape (n, 1), which some clients send.
        takes_values = (side.get("items") or {}).get("kind") == "scalar" or side.get("shape") == [-1]
        return _without_second_axis(rows) if takes_values else rows
    # Likewise, flatten table columns that were sent with the shape (n, 1).
    tensors = {name: _without_second_axis(rows) if _is_flat(side, name) else rows for name, rows in tensors.items()}
    return [dict(zip(tensors, row)) for row in zip(*tensors.values())]


def input_metadata(side: Optional[dict[str, Any]]) -> list[dict[str, Any]]:
    """Describes a signature's input tensors. Each field of a record is one tensor."""
    return described(_record_signature(side), "input")


def _record_signature(side: Optional[dict[str, Any]]) -> dict[str, Any]:
    """Unwraps the signature of a list of records to that of one record."""
    items = (side or {}).get("items") or {}
    return items if items.get("kind") == "mapping" else side or {}


def _is_flat(side: dict[str, Any], name: str) -> bool:
    """Whether this input has one scalar per row."""
    field = (side.get("fields") or {}).get(name) or {}
    return side.get("kind") == "table" or field.get("kind") == "scalar" or field.get("shape") == [-1]


def _without_second_axis(rows: list[Any]) -> list[Any]:
    is_column = all(isinstance(row, list) and len(row) == 1 for row in rows)
    return [row[0] for row in rows] if is_column else rows


def _nested(tensor: dict[str, Any]) -> list[Any]:
    """Validates a tensor's data against its shape, and returns it as nested lists."""
    shape, data = tensor["shape"], tensor["data"]
    is_shape = isinstance(shape, list) and 0 < len(shape) <= MAX_DIMENSIONS
    if not is_shape or not all(type(size) is int and size > 0 for size in shape):
        raise InvalidRequest(f"the shape of {tensor['name']} must be a list of 1 to {MAX_DIMENSIONS} sizes above 0")
    if not isinstance(data, list):
        raise InvalidRequest(f"the data of {tensor['name']} must be a list")
    flat = data
    # The data must be either flat or fully nested.
    for _ in shape[1:] if data and isinstance(data[0], list) else []:
        if not all(isinstance(part, list) for part in flat):
            raise InvalidRequest(f"the nested lists of {tensor['name']} do not match its shape")
        flat = [value for part in flat for value in part]
    if any(isinstance(value, (list, dict)) for value in flat):
        raise InvalidRequest(f"the data of {tensor['name']} has more dimensions than its shape")
    count = 1
    for size in shape:
        count *= size
    if len(flat) != count:
        raise InvalidRequest(f"{tensor['name']} has {len(flat)} values, but its shape {shape} requires {count}")
    for size in reversed(shape[1:]):
        flat = [flat[at : at + size] for at in range(0, len(flat), size)]
    return flat


def described(side: Optional[dict[str, Any]], name: str) -> list[dict[str, Any]]:
    """The tensors of a signature, for the model's metadata."""
    side = side or {}
    kind = side.get("kind")
    if kind == "table":
        return [
            {"name": item["name"], "datatype": datatype(item["dtype"].lower()), "shape": [-1]}
            for item in side["columns"]
        ]
    if kind == "mapping":
        return [tensor for field, inner in side["fields"].items() for tensor in described(inner, field)]
    if kind == "tensor":
        return [{"name": name, "datatype": datatype(side["dtype"]), "shape": side["shape"] or [-1]}]
    shape = [-1]
    while kind == "list" and (side.get("items") or {}).get("kind") == "list":
        side = side["items"]
        shape.append(-1)
    if kind not in ("list", "scalar"):
        return []
    leaf = (side.get("items") or {}) if kind == "list" else side
    types = {"int": "INT64", "float": "FP64", "bool": "BOOL"}
    return [{"name": name, "datatype": types.get(str(leaf.get("dtype")), "BYTES"), "shape": shape}]


def outputs(result_for: Any, name: str) -> list[dict[str, Any]]:
    """Converts a prediction to one tensor, or to one per field if it has named fields."""
    if isinstance(result_for, dict) and result_for or hasattr(result_for, "columns"):
        return [_output(item, str(field)) for field, item in result_for.items()]
    return [_output(result_for, name)]


def _output(result_for: Any, name: str) -> dict[str, Any]:
    """Converts a prediction to a tensor of the same dtype."""
    import numpy  # type: ignore[import-not-found, import-untyped, unused-ignore]

    if hasattr(result_for, "detach"):
        result_for = result_for.detach().cpu()
        if str(result_for.dtype) == "torch.bfloat16":
            # Convert to float32, because NumPy has no bfloat16 type.
            result_for = result_for.float()
    if hasattr(result_for, "toarray"):
        result_for = result_for.toarray()
    try:
        array = numpy.asarray(result_for)
    except ValueError:
        # The rows differ in length, so store each row as one object.
        array = numpy.empty(len(result_for), dtype=object)
        array[:] = result_for
    kind = datatype(str(array.dtype))
    data = to_jsonable(array.ravel())
    if kind == "BYTES":
        data = [value if isinstance(value, str) else json.dumps(value) for value in data]
    return {"name": name, "shape": list(array.shape) or [1], "datatype": kind, "data": data}


def packed(response: dict[str, Any], wanted: dict[str, bool], is_default: bool) -> tuple[bytes, Optional[int]]:
    """Encodes a response. Returns the body, and the JSON's length if binary data follows it."""
    import numpy  # type: ignore[import-not-found, import-untyped, unused-ignore]

    tail = []
    for tensor in response["outputs"]:
        if not wanted.get(tensor["name"], is_default):
            continue
        data, kind = tensor.pop("data"), tensor["datatype"]
        if kind == "BYTES":
            texts = [value.encode() for value in data]
            content = b"".join(len(text).to_bytes(4, "little") + text for text in texts)
        else:
            values = [float("nan") if value is None else value for value in data]
            content = numpy.array(values, dtype=numpy.dtype(DATATYPES[kind]).newbyteorder("<")).tobytes()
        tensor["parameters"] = {"binary_data_size": len(content)}
        tail.append(content)
    head = json.dumps(response, ensure_ascii=False, allow_nan=False, separators=(",", ":")).encode()
    return b"".join([head, *tail]), len(head) if tail else None
