"""A text that a language model is writing: its tokens so far, and the pieces of it that are certain."""

from __future__ import annotations

TYPE_CHECKING = False
if TYPE_CHECKING:
    import threading
    from collections.abc import Callable
    from typing import Any, Optional

# Tokens of the prompt that are decoded with those of the answer.
TOKENS_BEFORE = 8


class Completion:
    """What a model wrote."""

    def __init__(self, text: str, tokens: int, reason: str) -> None:
        self.text = text
        self.tokens = tokens
        # `stop` at an end of its own or at a stop word, `length` at the limit.
        self.reason = reason


class Generation:
    """One text to write: after which tokens, how many more at most, and until which words."""

    def __init__(
        self,
        prompt: list[int],
        max_tokens: int,
        stops: list[str],
        emit: Callable[[str], None],
        ended: threading.Event,
    ) -> None:
        self.prompt = prompt
        self.max_tokens = max_tokens
        self.stops = stops
        # Gets each piece once it is certain.
        self.emit = emit
        # Set when nobody wants the rest.
        self.ended = ended
        # What has been written, and how many of its letters have gone out. A later call of the model goes on from here.
        self.tokens: list[int] = []
        self.emitted = 0
        # Present once it is complete.
        self.written: Optional[Completion] = None

    def length(self) -> int:
        """Tokens that the model has to read before it can go on."""
        return len(self.prompt) + len(self.tokens)

    def tokens_left(self) -> int:
        """How many more it may get."""
        return self.max_tokens - len(self.tokens)


class Detokenizer:
    """Makes text of tokens as they come. Holds back what may still become a stop word or another letter."""

    def __init__(self, tokenizer: Any, text: Generation, ends: set[Any]) -> None:
        self._tokenizer = tokenizer
        # Whether a text begins with a space is only seen behind another one.
        self._before = text.prompt[-TOKENS_BEFORE:]
        self._skipped = len(self._decoded([]))
        self._generation = text
        self._ends = ends
        self._text = self._decoded(text.tokens)[self._skipped :]

    def _decoded(self, tokens: list[int]) -> str:
        return str(self._tokenizer.decode(self._before + tokens, skip_special_tokens=True))

    def is_done(self) -> bool:
        """Whether nothing more is wanted. What others are written with goes on meanwhile."""
        return self._generation.written is not None or self._generation.ended.is_set()

    def put(self, token: int) -> None:
        """The next token."""
        if self.is_done():
            self.end()
            return
        self._generation.tokens.append(token)
        self._text = self._decoded(self._generation.tokens)[self._skipped :]
        stops = self._generation.stops
        found = [index for index in (self._text.find(stop) for stop in stops) if index >= 0]
        if found:
            self._text = self._text[: min(found)]
        if found or token in self._ends:
            self.end()
        elif not self._generation.tokens_left():
            self.end("length")
        # Half of a letter is decoded as this.
        elif not self._text.endswith("\ufffd"):
            self._emit_until(len(self._text) - max((len(stop) - 1 for stop in stops), default=0))

    def end(self, reason: str = "stop") -> None:
        """Completes the text, unless it is complete."""
        if self._generation.written is None:
            self._emit_until(len(self._text))
            self._generation.written = Completion(self._text, len(self._generation.tokens), reason)

    def _emit_until(self, index: int) -> None:
        if index > self._generation.emitted:
            self._generation.emit(self._text[self._generation.emitted : index])
            self._generation.emitted = index
