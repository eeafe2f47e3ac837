"""Tests how documents are split, and that unreadable ones are skipped."""

import contextlib
import io
import tempfile
import unittest
from pathlib import Path

from ingest import DocumentError, read_passages, split
from pipeline import Passage


class IngestTest(unittest.TestCase):
    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder = Path(folder.name)

    def test_markdown_is_split_at_headings_outside_code(self) -> None:
        text = "# Shop\nintro\n## Fees\n36 euros\n```\n# no heading\n```\n# End\nbye\n"
        (self.folder / "a.md").write_text(text, encoding="utf-8-sig")
        expected = [
            Passage("a.md", "Shop", "intro"),
            Passage("a.md", "Shop > Fees", "36 euros\n```\n# no heading\n```"),
            Passage("a.md", "End", "bye"),
        ]
        self.assertEqual(read_passages(self.folder, 600), expected)

    def test_long_text_is_cut_after_a_sentence_and_nothing_is_lost(self) -> None:
        text = "One two three. Four five six. " * 20
        parts = list(split(text, 100))
        self.assertTrue(all(len(part) <= 100 and part.endswith(".") for part in parts))
        self.assertEqual(" ".join(parts), text.strip())

    def test_unreadable_documents_are_skipped_with_a_warning_that_names_them(self) -> None:
        (self.folder / "good.txt").write_text("text")
        (self.folder / "bad.txt").write_bytes(b"caf\xe9 au lait")
        (self.folder / "empty.md").write_text("# Only a heading\n")
        with contextlib.redirect_stderr(io.StringIO()) as stderr:
            passages = read_passages(self.folder, 600)
        self.assertEqual([passage.document for passage in passages], ["good.txt"])
        self.assertIn("skipped bad.txt", stderr.getvalue())
        self.assertIn("skipped empty.md", stderr.getvalue())

    def test_rejects_folder_without_documents(self) -> None:
        for folder, message in ((self.folder / "none", "no folder"), (self.folder, "contain text")):
            with self.subTest(message), self.assertRaisesRegex(DocumentError, message):
                read_passages(folder, 600)


if __name__ == "__main__":
    unittest.main()
