"""Tracks a text during generation, and decodes its tokens incrementally for streaming."""

from __future__ import annotations

TYPE_CHECKING = False
if TYPE_CHECKING:
    import threading
    from collections.abc import Callable
    from typing import Any, Optional

# Number of prompt tokens that are decoded as context for the output.
TOKENS_BEFORE = 8


class Completion:
    """A finished generation."""

    def __init__(self, text: str, tokens: int, reason: str) -> None:
        self.text = text
        self.tokens = tokens
        # `stop` after an end-of-sequence token or a stop string, and `length` at the token limit.
        self.reason = reason


class Generation:
    """One text being generated: its prompt, token limit, stop strings and progress."""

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
        # Called with each piece of text once it is final.
        self.emit = emit
        # Set when the request is cancelled.
        self.ended = ended
        # The generated tokens, and the number of characters emitted. A restarted `generate` call continues from here.
        self.tokens: list[int] = []
        self.emitted = 0
        # Set when the generation is finished.
        self.written: Optional[Completion] = None

    def length(self) -> int:
        """Returns the number of prompt tokens and generated tokens."""
        return len(self.prompt) + len(self.tokens)

    def tokens_left(self) -> int:
        return self.max_tokens - len(self.tokens)


class Detokenizer:
    """Decodes tokens incrementally. Holds back partial characters and possible prefixes of a stop string."""

    def __init__(self, tokenizer: Any, text: Generation, ends: set[Any]) -> None:
        self._tokenizer = tokenizer
        # Decode together with the prompt's last tokens, or the tokenizer would drop the output's leading space.
        self._before = text.prompt[-TOKENS_BEFORE:]
        self._skipped = len(self._decoded([]))
        self._generation = text
        self._ends = ends
        self._text = self._decoded(text.tokens)[self._skipped :]

    def _decoded(self, tokens: list[int]) -> str:
        return str(self._tokenizer.decode(self._before + tokens, skip_special_tokens=True))

    def is_done(self) -> bool:
        """Whether this text is finished or cancelled. The rest of its batch may continue."""
        return self._generation.written is not None or self._generation.ended.is_set()

    def put(self, token: int) -> None:
        """Appends a generated token."""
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
        # Hold back text that ends in U+FFFD: it may be a partial UTF-8 character that the next token completes.
        elif not self._text.endswith("\ufffd"):
            self._emit_until(len(self._text) - max((len(stop) - 1 for stop in stops), default=0))

    def end(self, reason: str = "stop") -> None:
        """Emits the remaining text and records the completion. Idempotent."""
        if self._generation.written is None:
            self._emit_until(len(self._text))
            self._generation.written = Completion(self._text, len(self._generation.tokens), reason)

    def _emit_until(self, index: int) -> None:
        if index > self._generation.emitted:
            self._generation.emit(self._text[self._generation.emitted : index])
            self._generation.emitted = index
