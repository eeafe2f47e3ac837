"""Reads labelled texts from a CSV or JSONL file, and splits them."""

from __future__ import annotations

import json
import random
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

from engineersofai_platform.tables import TableError, read_csv
from engineersofai_platform.tables.files import decode

TEST_SHARE = 0.25


class Row(NamedTuple):
    text: str
    label: str


def read_rows(path: Path, text_column: str, label_column: str) -> list[Row]:
    """Returns each text once, without rows that lack a text or a label."""
    if not path.is_file():
        raise TableError(f"file {path} not found; correct dataset_path in config.yaml")
    content = decode(path.read_bytes(), str(path))
    if content.lstrip()[:1] in ("{", "["):
        records = _read_jsonl(content, path)
    else:
        names = [text_column, label_column]
        types = dict.fromkeys(names, "text")
        columns = read_csv(path, column_types=types, required=names, only_required=True).columns
        records = (dict(zip(columns, row)) for row in zip(*columns.values()))
    labels: dict[str, str] = {}
    count = 0
    for count, record in enumerate(records, start=1):
        for setting, column in (("text_column", text_column), ("label_column", label_column)):
            if column not in record:
                keys = ", ".join(map(str, record))
                raise TableError(
                    f"row {count} of {path} has no column {column!r}, only {keys}; "
                    f"correct {setting} in config.yaml"
                )
        text, label = (_as_text(record[column]) for column in (text_column, label_column))
        if text and label:
            labels.setdefault(text, label)
    if not labels:
        raise TableError(f"{path} needs rows with both a text and a label")
    if len(labels) < count:
        print(f"skipped {count - len(labels)} of {count} rows (duplicate, or no text or label)")
    return [Row(text, label) for text, label in labels.items()]


def split(rows: list[Row], seed: int) -> tuple[list[Row], list[Row]]:
    """Returns rows for training and for testing, with the same share of each label in both."""
    by_label: dict[str, list[Row]] = defaultdict(list)
    for row in rows:
        by_label[row.label].append(row)
    shuffled = random.Random(seed)
    train, test = [], []
    for label in sorted(by_label):
        group = by_label[label]
        shuffled.shuffle(group)
        size = round(len(group) * TEST_SHARE)
        test += group[:size]
        train += group[size:]
    if not test:
        raise TableError(f"too few rows to test the model ({len(rows)}); add rows for each label")
    return train, test


def _read_jsonl(content: str, path: Path) -> Iterator[dict[str, Any]]:
    for number, line in enumerate(content.split("\n"), start=1):
        if not line.strip():
            continue
        try:
            record = json.loads(line)
        except ValueError:
            record = None
        if not isinstance(record, dict):
            raise TableError(f"line {number} of {path} is not a JSON object; expected one per line")
        yield record


def _as_text(value: Any) -> str:
    return "" if value is None else str(value).strip()
