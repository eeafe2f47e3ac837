"""Reads the training data, and checks that a classifier can learn from it."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path

import pandas as pd

from engineersofai_platform.tables import Table, TableError, read_csv

MIN_ROWS_PER_CLASS = 10
MAX_CLASSES = 100


def read_dataset(
    path: Path,
    target: str,
    ignored: Sequence[str] = (),
    column_types: Mapping[str, str] | None = None,
    missing_values: Sequence[str] = (),
) -> tuple[Table, pd.Series]:
    """Returns the input columns and the target column, without rows that have no target."""
    table = read_csv(
        path,
        column_types={target: "id", **(column_types or {})},
        missing_values=missing_values,
        required=[target],
        ignored=ignored,
    )
    labels = pd.Series(table.columns.pop(target), name=target)
    check_labels(labels)
    if not table.columns:
        raise TableError(f"{path} has no feature columns, only the target {target!r}")
    return table, labels


def check_labels(labels: pd.Series) -> None:
    """Raises unless there are several classes with enough rows each."""
    counts = labels.value_counts()
    if len(counts) < 2:
        raise TableError(
            f"the target column {labels.name!r} has {len(counts)} different values; "
            "a classifier needs at least 2"
        )
    if len(counts) > MAX_CLASSES:
        raise TableError(
            f"the target column {labels.name!r} has {len(counts)} different values, but at most "
            f"{MAX_CLASSES} can be predicted; choose another column, or group its values"
        )
    rare = counts[counts < MIN_ROWS_PER_CLASS]
    if len(rare):
        raise TableError(
            f"the target column {labels.name!r} has fewer than {MIN_ROWS_PER_CLASS} rows labelled "
            f"{', '.join(map(repr, rare.index.tolist()))}; add rows, or merge these classes"
        )
    names = counts.index.astype(str)
    alike = names[names.str.casefold().duplicated(keep=False)]
    if len(alike):
        print(f"warning: these classes differ only in case: {', '.join(sorted(alike))}")
