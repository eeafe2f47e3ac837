"""Reads interactions from a CSV file, and checks that there are enough to learn from."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path

import numpy as np

from engineersofai_platform.tables import TableError, read_csv

MIN_INTERACTIONS = 200
MIN_DIFFERENT = 20
SECONDS_PER_DAY = 86_400


def read_interactions(
    path: Path,
    user: str,
    item: str,
    time: str,
    column_types: Mapping[str, str] | None = None,
    missing_values: Sequence[str] = (),
) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
    """Returns users, items and times of all complete rows, the oldest first."""
    table = read_csv(
        path,
        column_types={user: "id", item: "id", time: "date", **(column_types or {})},
        missing_values=missing_values,
        required=[user, item, time],
        only_required=True,
    )
    users, items, times = (np.array(table.columns[name]) for name in (user, item, time))
    if len(users) < MIN_INTERACTIONS:
        raise TableError(
            f"{path} has {len(users)} complete interactions; the minimum is {MIN_INTERACTIONS}"
        )
    for name in (user, item):
        count = len(set(table.columns[name]))
        if count < MIN_DIFFERENT:
            raise TableError(
                f"the column {name!r} has only {count} distinct values; "
                f"recommendations need at least {MIN_DIFFERENT}"
            )
    kind = table.formats[time].kind
    if kind == "number":
        times = (times * SECONDS_PER_DAY).astype("int64")
    elif kind != "date":
        raise TableError(f"column_types sets {time!r} to {kind}; expected a date or a number")
    # Sort the ISO 8601 dates before converting them to whole seconds, so that fractions count.
    order = np.argsort(times, kind="stable")
    return users[order], items[order], times[order].astype("datetime64[s]")
