"""Tests that common CSV dialects are read, and that invalid files give clear errors."""

import tempfile
import unittest
from pathlib import Path

from dataset import read_interactions
from engineersofai_platform.tables import TableError

ROWS = [(f"u{number % 25}", number % 40, 1_700_000_000 - number) for number in range(250)]


class DatasetTest(unittest.TestCase):
    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.path = Path(folder.name) / "table.csv"

    def read(self, text: str, encoding: str = "utf-8") -> tuple:
        self.path.write_text(text, encoding=encoding)
        return read_interactions(self.path, "user", "item", "time")

    def test_reads_semicolons_and_a_byte_order_mark(self) -> None:
        lines = ["user;item;time", *(f"{user};{item};{time}" for user, item, time in ROWS)]
        users, items, times = self.read("\n".join(lines), encoding="utf-8-sig")
        self.assertEqual(users[0], ROWS[-1][0])
        self.assertEqual(items.dtype.kind, "i")
        self.assertTrue((times[1:] >= times[:-1]).all())

    def test_reads_leading_zeros_and_compact_dates(self) -> None:
        lines = ["user,item,time", *(f"{user},{item:04},20250131" for user, item, _ in ROWS)]
        _, items, times = self.read("\n".join(lines))
        self.assertEqual((items[1], str(times[1])), ("0001", "2025-01-31T00:00:00"))

    def test_rejects_invalid_files(self) -> None:
        good = "user,item,time\n" + "\n".join(f"{user},{item},2025-01-01" for user, item, _ in ROWS)
        cases = {
            "": "has no rows",
            good.replace("time", "day"): "its columns are user, item, day",
            "\n".join(good.splitlines()[:5]): "complete interactions; the minimum is 200",
            good.replace("2025-01-01", "soon", 1): "has 'soon', which must be a date",
        }
        for text, message in cases.items():
            with self.subTest(message), self.assertRaisesRegex(TableError, message):
                self.read(text)


if __name__ == "__main__":
    unittest.main()
