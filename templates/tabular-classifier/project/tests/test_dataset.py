"""Tests that common CSV dialects are read, and that invalid files give clear errors."""

import tempfile
import unittest
from pathlib import Path

from dataset import read_dataset
from engineersofai_platform.tables import TableError

ROWS = [("1.5", "red", "yes"), ("2", "blue", "no")] * 10


class DatasetTest(unittest.TestCase):
    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.path = Path(folder.name) / "table.csv"

    def write(self, text: str, encoding: str = "utf-8") -> None:
        self.path.write_text(text, encoding=encoding)

    def test_reads_semicolons_decimal_commas_and_a_byte_order_mark(self) -> None:
        lines = [";".join(row).replace(".", ",") for row in [("size", "color", "sold"), *ROWS]]
        self.write("\n".join(lines), encoding="utf-8-sig")
        rows, labels = read_dataset(self.path, "sold")
        self.assertEqual(list(rows.columns), ["size", "color"])
        self.assertEqual(sum(rows.columns["size"]), 35.0)
        self.assertEqual(set(labels), {"yes", "no"})

    def test_rows_without_a_target_are_left_out(self) -> None:
        self.write("size,sold\n" + "1,1\n2,0\n3,\n" * 10)
        rows, labels = read_dataset(self.path, "sold")
        self.assertEqual(len(rows.to_pandas()), 20)
        self.assertEqual(labels.tolist()[:2], [1, 0])
        self.assertEqual(labels.dtype.kind, "i")

    def test_label_none_is_a_class_not_a_missing_value(self) -> None:
        self.write("speed,injury\n" + "1,None\n2,Severe\n" * 10)
        _, labels = read_dataset(self.path, "injury")
        self.assertEqual(labels.tolist(), ["None", "Severe"] * 10)

    def test_rejects_invalid_files(self) -> None:
        good = "size,sold\n" + "1,yes\n2,no\n" * 10
        cases = {
            "": "has no rows",
            "size,sold\n": "has no rows",
            good.replace("sold", "bought"): "its columns are size, bought",
            good.replace("no", "yes"): "needs at least 2",
            good + "3,maybe\n": "fewer than 10 rows labelled 'maybe'",
            "sold\n" + "yes\nno\n" * 10: "only the target 'sold'",
        }
        for text, message in cases.items():
            with self.subTest(message):
                self.write(text)
                with self.assertRaisesRegex(TableError, message):
                    read_dataset(self.path, "sold")
        with self.assertRaisesRegex(TableError, "no such file"):
            read_dataset(self.path.with_name("other.csv"), "sold")


if __name__ == "__main__":
    unittest.main()
