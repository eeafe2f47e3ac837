"""Tests the data reader, and the trained model that `platform deploy` puts at MODEL_PATH."""

from __future__ import annotations

import os
import tempfile
import unittest
from pathlib import Path

from dataset import Row, read_rows, split
from engineersofai_platform.tables import TableError

ROWS = [Row("Where is my parcel; it is late?", "delivery"), Row("Züge, Busse", "other")]
FORMATS = {
    "csv": 'text,label\n"Where is my parcel; it is late?",delivery\n"Züge, Busse",other\n',
    "semicolons": '\ufefftext;label\n"Where is my parcel; it is late?";delivery\nZüge, Busse;other\n',
    "jsonl": '{"text": "Where is my parcel; it is late?", "label": "delivery"}\n'
    '{"text": "Züge, Busse", "label": "other"}\n',
}
FAULTS = {
    "": "has no rows",
    "message,label\nhello,other\n": "no column 'text'; its columns are message, label",
    '{"text": "hello", "label": "other"}\nhello\n': "line 2 .* is not a JSON object",
}


class DataTest(unittest.TestCase):
    def read(self, content: str) -> list[Row]:
        with tempfile.TemporaryDirectory() as folder:
            file = Path(folder) / "data"
            file.write_text(content, encoding="utf-8")
            return read_rows(file, "text", "label")

    def test_every_supported_file_format_gives_the_same_rows(self) -> None:
        for name, content in FORMATS.items():
            with self.subTest(name):
                self.assertEqual(self.read(content), ROWS)

    def test_reports_invalid_files(self) -> None:
        for content, message in FAULTS.items():
            with self.subTest(message), self.assertRaisesRegex(TableError, message):
                self.read(content)

    def test_split_keeps_the_share_of_each_label(self) -> None:
        rows = [Row(f"text {number}", "rare" if number < 10 else "common") for number in range(100)]
        train, test = split(rows, seed=1)
        self.assertEqual(sorted(train + test), sorted(rows))
        self.assertEqual([row.label for row in test].count("rare"), 2)
        self.assertEqual(len(test), 24)


@unittest.skipIf("MODEL_PATH" not in os.environ, "MODEL_PATH names no trained model")
class ModelTest(unittest.TestCase):
    def test_model_ignores_capitals_and_spaces(self) -> None:
        from transformers import pipeline

        classify = pipeline("text-classification", model=os.environ["MODEL_PATH"])
        text = "Where is my parcel? It should have arrived on Monday."
        self.assertEqual(classify(text.upper())[0]["label"], classify(f"  {text} ")[0]["label"])
