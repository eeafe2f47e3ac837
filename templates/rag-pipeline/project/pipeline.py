"""The steps from a question to an answer with its sources."""

from __future__ import annotations

import re
from typing import Any, NamedTuple

import numpy as np

UNKNOWN = "The documents do not say."
UNANSWERABLE = "unanswerable"
ROLE = "You answer each question in one sentence, from the text that comes with it."
INSTRUCTIONS = f'What does the text say about this question? If nothing, write "{UNANSWERABLE}".'


class Passage(NamedTuple):
    document: str  # its path in the folder of documents
    section: str  # headings above the passage, or the page of a PDF
    text: str


class Pipeline:
    """Finds the passages that fit a question, and has an LLM answer from them.

    Args:
        embedder: Has `embed(texts)`, which returns a vector of length 1 for each text.
        llm: Has `write(messages)`, which returns the next message of a conversation.
        passages: The corpus to search.
        count: Passages that the LLM gets with a question.
        least_similarity: Passages that are less similar to the question are left out.
    """

    def __init__(
        self,
        embedder: Any,
        llm: Any,
        passages: list[Passage],
        count: int = 2,
        least_similarity: float = 0.25,
    ) -> None:
        self.embedder = embedder
        self.llm = llm
        self.passages = passages
        self.count = count
        self.least_similarity = least_similarity
        self.vectors = embedder.embed([f"{one.section}\n{one.text}" for one in passages])

    def retrieve(self, question: str) -> list[Passage]:
        """Returns the passages most similar to the question, the best first."""
        similarities = self.vectors @ self.embedder.embed([question])[0]
        best = np.argsort(-similarities, kind="stable")[: self.count]
        return [self.passages[at] for at in best if similarities[at] >= self.least_similarity]

    def answer(self, question: str) -> dict[str, Any]:
        found = self.retrieve(question)
        text = self.llm.write(prompt(question, found)).strip() if found else UNANSWERABLE
        if not text or UNANSWERABLE in text.lower():
            return {"answer": UNKNOWN, "sources": []}
        text, found = complete(text, found)
        sources = [{"document": one.document, "section": one.section} for one in found]
        return {"answer": text, "sources": sources}


def prompt(question: str, passages: list[Passage]) -> list[dict[str, str]]:
    """Returns the conversation that the LLM continues."""
    texts = [f"{one.section}\n{one.text}" for one in passages]
    content = "\n\n".join([*texts, f"{INSTRUCTIONS} {question}"])
    return [{"role": "system", "content": ROLE}, {"role": "user", "content": content}]


def complete(text: str, passages: list[Passage]) -> tuple[str, list[Passage]]:
    """Returns the sentence and the passage that a text is from, if it is a quotation.

    Small LLMs quote a few words, such as "3 days", where a sentence was asked for.
    """
    quotation = re.compile(rf"(?<!\w){re.escape(text.rstrip('.'))}(?!\w)", re.IGNORECASE)
    for passage in passages:
        if quotation.search(" ".join(passage.text.split())):
            sentences = re.split(r"(?<=[.!?])\s+|\n\s*\n", passage.text)
            whole = (" ".join(sentence.split()) for sentence in sentences)
            return next(filter(quotation.search, whole), text), [passage]
    return text, passages
