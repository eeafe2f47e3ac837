"""Reads the documents and splits them into passages."""

from __future__ import annotations

import re
import sys
from collections.abc import Iterator
from pathlib import Path

from pipeline import Passage

KINDS = (".md", ".pdf", ".txt")


class DocumentError(Exception):
    """The documents cannot be used; the message says what to do."""


def read_passages(folder: Path, limit: int) -> list[Passage]:
    """Returns passages of at most `limit` characters from all documents in and below a folder."""
    if not folder.is_dir():
        raise DocumentError(f"there is no folder {folder}; correct document_source in config.yaml")
    passages = []
    for path in sorted(path for path in folder.rglob("*") if path.suffix.lower() in KINDS):
        name = path.relative_to(folder).as_posix()
        try:
            sections = list(read_sections(path))
        except (
            Exception
        ) as error:  # pypdf raises many kinds, and one bad file must not stop the rest
            print(f"left out {name}: {error}", file=sys.stderr)
            continue
        found = [
            Passage(name, title, part) for title, text in sections for part in split(text, limit)
        ]
        if not found:
            print(f"skipped {name}: the file has no text", file=sys.stderr)
        passages += found
    if not passages:
        raise DocumentError(f"{folder} has no {', '.join(KINDS)} files that contain text")
    return passages


def read_sections(path: Path) -> Iterator[tuple[str, str]]:
    """Yields title and text of each section of a document, or of each page of a PDF."""
    if path.suffix.lower() == ".pdf":
        from pypdf import PdfReader

        for number, page in enumerate(PdfReader(path).pages, start=1):
            yield f"page {number}", page.extract_text()
        return
    text = path.read_text(encoding="utf-8-sig")
    if path.suffix.lower() == ".txt":
        yield path.stem, text
        return
    headings: list[str] = []
    lines: list[str] = []
    is_code = False
    for line in text.splitlines():
        is_code ^= line.lstrip().startswith("```")
        heading = None if is_code else re.match(r"(#{1,6})\s+(.+)", line)
        if heading:
            yield " > ".join(headings), "\n".join(lines)
            headings[len(heading[1]) - 1 :] = [heading[2].strip(" #")]
            lines = []
        else:
            lines.append(line)
    yield " > ".join(headings), "\n".join(lines)


def split(text: str, limit: int) -> Iterator[str]:
    """Yields parts of at most `limit` characters, cut between paragraphs, sentences or words."""
    text = text.strip()
    while len(text) > limit:
        ends = (text.rfind(mark, 0, limit) + len(mark) for mark in ("\n\n", ". ", "\n", " "))
        end = next((end for end in ends if end > limit // 2), limit)
        yield text[:end].strip()
        text = text[end:].strip()
    if text:
        yield text
