"""Finds texts that are longer than a model's context. Tokenizers truncate them without a warning."""

from __future__ import annotations

import copy
from typing import Any, Optional

# Upper bound on the tokens that a tokenizer adds to a text.
MAX_SPECIAL_TOKENS = 8


class TokenLimit:
    """The number of tokens that a model reads of each text or pair of texts."""

    def __init__(self, tokenizer: Any, max_tokens: Optional[int] = None, prompt: str = "") -> None:
        # Copy the tokenizer: its truncation setting is mutable, so it cannot be shared with the model's thread.
        self._tokenizer = copy.deepcopy(tokenizer)
        self.max_tokens: int = max_tokens or tokenizer.model_max_length
        self._prompt = prompt
        # The first call resets the truncation setting, so make that call before threads share the copy.
        self._count("a")

    def _count(self, text: str, *pair: str) -> int:
        return len(self._tokenizer(self._prompt + text, *pair, truncation=False, verbose=False)["input_ids"])

    def used(self, texts: list[str]) -> int:
        """Counts the tokens of these texts after truncation."""
        return sum(min(self._count(text), self.max_tokens) for text in texts)

    def excess(self, rows: Any) -> Optional[str]:
        """Describes the rows that are too long; None if all fit."""
        found = []
        for number, row in enumerate(rows, 1):
            texts = row if isinstance(row, (list, tuple)) and len(row) == 2 else [row]
            if not all(isinstance(text, str) for text in texts):
                continue
            # Skip tokenizing short ASCII texts: at one token per character or fewer, they cannot exceed the limit.
            joined = self._prompt + "".join(texts)
            if joined.isascii() and len(joined) + MAX_SPECIAL_TOKENS <= self.max_tokens:
                continue
            count = self._count(*texts)
            if count > self.max_tokens:
                found.append(f"text {number} has {count} tokens")
        if not found:
            return None
        more = f" ({len(found)} texts are too long)" if len(found) > 3 else ""
        return f"{', '.join(found[:3])}{more}, but the model's maximum context length is {self.max_tokens} tokens"
