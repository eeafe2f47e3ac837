"""Summarizes the distribution of each training column, as the reference for drift monitoring.

The summary is stored with the model. It contains no complete rows: only bin edges, frequent values, and a small sample
of each numeric column.
"""

from __future__ import annotations

import math
import random
import re
import zlib
from bisect import bisect_left, bisect_right
from collections import Counter

from .._errors import PlatformError, notify
from .signatures import to_jsonable

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable
    from typing import Any, Optional

FILE = "reference.json"
# Minimum rows of training data. Fewer would cause false drift alerts.
MIN_ROWS = 100
# Sample size, enough to estimate a proportion to within 0.5 %.
MAX_ROWS = 10_000
MAX_COLUMNS = 200
# Values stored per numeric column, for statistical tests that need samples instead of bins.
SAMPLE_VALUES = 1000
# Maximum categories tracked per column. With more, telling drift from noise would take more requests.
MAX_CATEGORIES = 10
CATEGORY_CHARACTERS = 100
# Categories that are not listed are counted in this many hash buckets.
BUCKETS = 10
# Matches dates, months and durations. New values of these appear every day, which is not drift.
_TIME = re.compile(r"(\d{1,4}[-/.]\d\d?[-/.]\d{1,4}|(19|20)\d\d(-\d\d|[01]\d[0-3]\d)|-?\d+ days)([ T].*)?")

ALLOWED = f"a DataFrame, an array of one or two dimensions or a list of rows, with at least {MIN_ROWS} rows"


def profile(reference: Any, predictions: Any = None, *, example: Any = None) -> dict[str, Any]:
    """Summarizes the input columns, in the model's order, and the predictions."""
    try:
        described: dict[str, Any] = {
            "rows": _length(reference, "reference"),
            "inputs": _described(reference, _input_names(reference, example), "reference"),
            "answers": [],
        }
        if predictions is not None:
            described["answers"] = _described(
                predictions, _names(predictions, "reference_answers"), "reference_answers"
            )
    except PlatformError:
        raise
    except Exception as error:  # an unusual array type may raise anything
        raise PlatformError(
            f"cannot read the reference= data ({type(error).__name__}: {error}); expected {ALLOWED}"
        ) from error
    unmonitored = [item["name"] for item in described["inputs"] if not is_monitored(item)]
    if unmonitored:
        notify(
            "these columns are not monitored for drift, because they hold dates or mostly unique values: "
            f"{', '.join(name or 'the input' for name in unmonitored)}"
        )
    return described


def predictions_of(model: Any, reference: Any, example: Any) -> Any:
    """Predicts on a sample of the reference. Returns None if the model cannot be called that way."""
    predict = getattr(model, "predict", None)
    if not callable(predict):
        return None
    try:
        rows = _select_rows(reference, _sample_indices(_length(reference, "reference"), SAMPLE_VALUES))
        predictions = to_jsonable(
            predict(rows[list(example.columns)] if _is_table(rows) and _is_table(example) else rows)
        )
    except Exception:  # `predict` may need other inputs; the input columns are still monitored
        return None
    return predictions if isinstance(predictions, list) and len(predictions) >= MIN_ROWS else None


def _is_table(value: Any) -> bool:
    return hasattr(value, "columns") and hasattr(value, "dtypes")


def _length(value: Any, what: str) -> int:
    shape = getattr(value, "shape", None)
    if shape is not None and 1 <= len(shape) <= 2:
        count = int(shape[0])
    elif isinstance(value, (list, tuple)):
        count = len(value)
    else:
        given = f"an array of shape {list(shape)}" if shape is not None else type(value).__name__
        raise PlatformError(f"{what} is {given}; expected {ALLOWED}")
    if count < MIN_ROWS:
        raise PlatformError(f"{what} has {count} rows; expected {ALLOWED}")
    return count


def _sample_indices(count: int, limit: int = MAX_ROWS) -> list[int]:
    """Returns the indices of a deterministic random sample."""
    return list(range(count)) if count <= limit else sorted(random.Random(0).sample(range(count), limit))


def _select_rows(value: Any, indices: list[int]) -> Any:
    if isinstance(value, (list, tuple)):
        return [value[index] for index in indices]
    return value.iloc[indices] if hasattr(value, "iloc") else value[indices]


def _names(value: Any, what: str) -> list[str]:
    """Returns the column names. Arrays use their indices, and one-dimensional data has the empty name."""
    if _is_table(value):
        names = [str(name) for name in value.columns]
        twice = [name for name, times in Counter(names).items() if times > 1]
        if twice:
            raise PlatformError(f"{what} has several columns named {twice[0]!r}; give each a unique name")
        return names
    shape = getattr(value, "shape", None)
    if shape is not None:
        return [str(index) for index in range(shape[1])] if len(shape) == 2 else [""]
    first = to_jsonable(value[0]) if isinstance(value, (list, tuple)) and value else None
    if isinstance(first, dict):
        return list(first)
    return [str(index) for index in range(len(first))] if isinstance(first, list) else [""]


def _input_names(reference: Any, example: Any) -> list[str]:
    """Returns the model's input columns in order. The training table often has additional ones."""
    given = _names(reference, "reference")
    if example is None:
        return given
    wanted = _names(example, "example")
    if _is_table(reference) and _is_table(example):
        missing = [name for name in wanted if name not in given]
        if missing:
            raise PlatformError(
                f"reference= is missing {', '.join(missing)}; expected a table with the columns of the example: "
                + ", ".join(wanted)
            )
        return wanted
    if len(wanted) != len(given):
        raise PlatformError(
            f"each row of the reference has {len(given)} values, but the example has {len(wanted)}; pass only the "
            "model's inputs, without the target"
        )
    return given


def _described(value: Any, names: list[str], what: str) -> list[dict[str, Any]]:
    if len(names) > MAX_COLUMNS:
        notify(f"only the first {MAX_COLUMNS} of {len(names)} columns of {what} are monitored for drift")
        names = names[:MAX_COLUMNS]
    rows_sample = _select_rows(value, _sample_indices(_length(value, what)))
    if _is_table(value):
        by_name = {str(name): name for name in value.columns}
        columns = [rows_sample[by_name[name]] for name in names]
        return [column(name, [_cell(cell) for cell in item.to_list()]) for name, item in zip(names, columns)]
    if len(getattr(rows_sample, "shape", ())) == 2:
        rows_sample = rows_sample[:, :MAX_COLUMNS]
    # Convert a sparse matrix to a dense array first, because sparse matrices have no `tolist`.
    rows = to_jsonable(rows_sample.toarray() if hasattr(rows_sample, "toarray") else rows_sample)
    return [column(name, [value_of(row, name, index) for row in rows]) for index, name in enumerate(names)]


def _cell(value: Any) -> Any:
    return to_jsonable(float(value) if type(value).__name__ == "Decimal" else value)


def value_of(row: Any, name: str, index: int) -> Any:
    """Returns a column's value from a dict, list or scalar row, or None if it is absent."""
    if isinstance(row, dict):
        return row.get(name)
    if isinstance(row, list):
        return row[index] if index < len(row) else None
    return row if index == 0 else None


def is_monitored(described: dict[str, Any]) -> bool:
    """Whether drift can be detected in this column. It cannot for unique values such as names and free text."""
    return (
        described["kind"] == "number" or bool(described["values"]) or "tail" in described or described["shares"][-1] > 0
    )


def column(name: str, values: list[Any]) -> dict[str, Any]:
    """Builds the histogram of a column. The last bin counts missing values.

    Numeric bins include their upper edge, and the second-to-last is unbounded. For categories, the second-to-last bin
    counts all unlisted values.
    """
    present = [value for value in values if value is not None]
    described: dict[str, Any] = {"name": name, "count": len(values)}
    if present and all(type(value) in (int, float) or value in ("inf", "-inf") for value in present):
        numbers = sorted(number for number in map(number_of, present) if number is not None)
        described.update(kind="number", edges=_edges(numbers))
        described["sample"] = sorted(random.Random(0).sample(numbers, min(len(numbers), SAMPLE_VALUES)))
    else:
        frequencies = Counter(category_of(value) or "" for value in present)
        common = frequencies.most_common(MAX_CATEGORIES)
        # Rare values are not stored, because they could identify a person.
        retained = [text for text, times in common if times > 1 and times * 100 >= len(values)]
        described.update(kind="category", values=retained)
        tail = _tail({text: times for text, times in frequencies.items() if text not in retained})
        if tail is not None:
            described["tail"] = tail
            tail["counts"] = tail_counts(described, values)
    counts = bin_counts(described, values)
    described["shares"] = [round(count / len(values), 6) for count in counts]
    return described


def _tail(frequencies: dict[str, int]) -> Optional[dict[str, Any]]:
    """Returns the settings for monitoring rare categories. Returns None for ids, free text and dates."""
    rows = sum(frequencies.values())
    if 2 * sum(times for text, times in frequencies.items() if times == 1 or _TIME.fullmatch(text)) >= rows:
        return None
    # Store no list of known categories if over 5 % of rows have a rare one: new categories are then not drift.
    if 20 * sum(times for times in frequencies.values() if times <= 2) > rows:
        return {}
    return {"known": sorted({_checksum(text) for text, times in frequencies.items() if times > 1})}


def _checksum(text: str) -> int:
    """Returns a 16-bit hash, too short to reveal the value. `1` and `1.0` hash equally, as JSON writers vary."""
    return zlib.crc32(text.removesuffix(".0").encode(errors="replace")) & 0xFFFF


def tail_counts(described: dict[str, Any], values: Iterable[Any]) -> list[int]:
    """Counts rare categories by hash bucket, with one extra bin for new and one for frequent or missing values."""
    listed, known = set(described["values"]), set(described["tail"].get("known", ()))
    counts = [0] * (BUCKETS + 2)
    for text in map(category_of, values):
        if text is None or text in listed:
            counts[-1] += 1
        else:
            checksum = _checksum(text)
            counts[-2 if known and checksum not in known else checksum % BUCKETS] += 1
    return counts


def _edges(numbers: list[float]) -> list[float]:
    """Returns the deciles as bin edges. A value that spans several deciles, such as 0, gets its own bin."""
    if not numbers:
        return []
    # Shift the edges so that values that differ only by rounding error fall into the same bin.
    error = rounding_error(numbers)
    exact = (numbers[math.ceil(len(numbers) * part / 10) - 1] for part in range(1, 10))
    deciles = Counter(numbers[bisect_right(numbers, value + error) - 1] for value in exact)
    shared = [numbers[bisect_left(numbers, value - error)] for value, times in deciles.items() if times > 1]
    return sorted({*deciles, *(math.nextafter(value, -math.inf) for value in shared)})


def rounding_error(numbers: list[float]) -> float:
    """Estimates the float32 rounding error of these sorted numbers, including those near zero."""
    if all(float(number).is_integer() for number in numbers):
        return 0.0
    return 1e-6 * (numbers[len(numbers) * 9 // 10] - numbers[len(numbers) // 10])


def number_of(value: Any) -> Optional[float]:
    """Returns a finite number as a float, and None for any other value."""
    if type(value) not in (int, float):
        return None
    try:
        number = float(value)
    except OverflowError:
        return None
    return number if math.isfinite(number) else None


def category_of(value: Any) -> Optional[str]:
    """Converts a value to a category name of bounded length."""
    if value is None or isinstance(value, str):
        return value if value is None else value[:CATEGORY_CHARACTERS]
    # Use only the type name of a container, which may be as large as the request.
    return str(value)[:CATEGORY_CHARACTERS] if isinstance(value, (bool, int, float)) else type(value).__name__


def bin_counts(described: dict[str, Any], values: Iterable[Any]) -> list[int]:
    """Counts the values in each bin of a column."""
    if described["kind"] == "number":
        edges = described["edges"]
        counts = [0] * (len(edges) + 2)
        for value in values:
            number = number_of(value)
            counts[-1 if number is None else bisect_left(edges, number)] += 1
        return counts
    indices = {text: index for index, text in enumerate(described["values"])}
    counts = [0] * (len(indices) + 2)
    for value in values:
        text = category_of(value)
        counts[-1 if text is None else indices.get(text, len(indices))] += 1
    return counts


def bins(described: dict[str, Any]) -> list[str]:
    """Returns a readable label for each bin."""
    if described["kind"] == "category":
        return [*(repr(text) for text in described["values"]), "other values", "missing values"]
    edges = [-math.inf, *described["edges"], math.inf]
    words = []
    for index, (low, high) in enumerate(zip(edges, edges[1:])):
        if math.nextafter(low, math.inf) == high:
            words.append(f"{high:.6g}")
            continue
        above = f" above {low:.6g}" if index else ""
        is_below = index + 2 < len(edges) and math.nextafter(high, math.inf) == edges[index + 2]
        limit = f" below {edges[index + 2]:.6g}" if is_below else f" up to {high:.6g}"
        words.append("values" + above + (limit if high < math.inf else ""))
    return [*words, "missing values"]
