"""Text generation with causal language models, with continuous batching."""

from __future__ import annotations

import copy
import time
from collections import deque

from ..schema.inputs import InvalidRequest
from .detokenizer import Detokenizer

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any, Optional

    from .detokenizer import Generation

# Default limit on generated tokens.
MAX_TOKENS = 1024
# Maximum batch size. A decoding step takes little longer for a batch than for one text.
MAX_BATCH_TEXTS = 32
# Tolerance between batched and unbatched logits, relative to their range. bfloat16 has eight bits of precision, while a
# model that mishandles padding is off by half the range.
ROUNDING = 0.02

# Options for greedy decoding.
GREEDY = {"do_sample": False, "temperature": None, "top_p": None, "top_k": None}

# Adding a text restarts `generate`, which repeats the prefill but works with every cache type and Transformers version.
# Each call first decodes for this multiple of its prefill time, so restarts waste at most a fifth of the time.
DECODE_TO_PREFILL_RATIO = 4
# Generation settings measured from the start of a `generate` call. A call that uses any of them is never restarted.
COUNTED_BY_CALL = (
    "min_new_tokens",
    "begin_suppress_tokens",
    "exponential_decay_length_penalty",
    "forced_eos_token_id",
    "max_time",
)


class TextGenerator:
    """A causal language model with its tokenizer."""

    def __init__(self, model: Any, tokenizer: Any, config: Any) -> None:
        self._model = model
        self._tokenizer = tokenizer
        # The default generation settings.
        self._config = config
        # Set by `probe_batching` during warm-up.
        self.can_batch = False

    def tokens_of(self, text: str) -> list[int]:
        """Tokenizes a prompt."""
        return list(self._tokenizer(text)["input_ids"])

    def tokens_of_chat(self, messages: list[dict[str, str]]) -> list[int]:
        """Tokenizes a conversation with the chat template, including the generation prompt."""
        if not getattr(self._tokenizer, "chat_template", None):
            raise InvalidRequest(
                "the model's tokenizer has no chat template; call /v1/completions with a prompt instead"
            )
        try:
            text = self._tokenizer.apply_chat_template(messages, tokenize=False, add_generation_prompt=True)
        except Exception as error:  # a template may raise anything for an unknown role
            raise InvalidRequest(f"the model's chat template rejected these messages: {error}") from error
        return list(self._tokenizer(text, add_special_tokens=False)["input_ids"])

    def token_budget(self, prompt: list[int], wanted: Optional[int]) -> int:
        """Returns how many tokens can be generated. Rejects a prompt that fills the context."""
        context = self._context()
        left = context - len(prompt) if context is not None else MAX_TOKENS if wanted is None else wanted
        if not prompt or left <= 0:
            what = "is empty" if not prompt else f"has {len(prompt)} tokens; it must have fewer than {context}"
            raise InvalidRequest(f"the prompt {what}")
        return int(min(left, MAX_TOKENS if wanted is None else wanted))

    def can_join(self, texts: list[Generation], more: list[Generation]) -> bool:
        """Whether these texts can share a batch without needing more memory than one full context."""
        if not self.can_batch:
            return False
        every = [*texts, *more]
        if self._counts_all_tokens() and len({item.length() for item in every}) > 1:
            return False
        longest = max(item.length() for item in every) + max(item.tokens_left() for item in every)
        return len(every) <= MAX_BATCH_TEXTS and len(every) * longest <= (self._context() or MAX_TOKENS)

    def max_batch_size(self, rows: list[Any]) -> int:
        """Returns the batch size for prompts like these, at the default output length."""
        if not self.can_batch or self._counts_all_tokens():
            return 1
        requested = [self.tokens_of(row) if isinstance(row, str) else self.tokens_of_chat(row) for row in rows]
        usual = getattr(self._config, "max_new_tokens", None) or MAX_TOKENS
        fits = (self._context() or MAX_TOKENS) // (max(map(len, requested)) + usual)
        return max(1, min(MAX_BATCH_TEXTS, fits))

    def _counts_all_tokens(self) -> bool:
        """Whether a generation setting counts padding tokens, so that padding would change the output."""
        penalty, minimum = (getattr(self._config, name, None) for name in ("repetition_penalty", "min_length"))
        return penalty not in (None, 1.0) or bool(minimum)

    def probe_batching(self) -> None:
        """Tests whether batching preserves the logits. Some models count left padding in their positions."""
        prompts = [self.tokens_of(text) for text in ("a", "a good day to go out, and", "who is it")]
        if not all(prompts) or len({len(prompt) for prompt in prompts}) < 2:
            return
        try:
            together = self._scores(prompts)
            alone = [self._scores([prompt])[0] for prompt in prompts]
        except Exception:  # older versions return no logits, and some models cannot batch
            return
        self.can_batch = all(
            float((item - other).abs().max()) <= ROUNDING * float(item.max() - item.min())
            for item, other in zip(alone, together)
        )

    def _scores(self, prompts: list[list[int]]) -> Any:
        """Returns the next-token logits of each prompt."""
        output = self._generate(prompts, 1, {**GREEDY, "output_logits": True, "return_dict_in_generate": True})
        return output.logits[0].float()

    def write(
        self,
        texts: list[Generation],
        options: dict[str, Any],
        more: Callable[[list[Generation]], list[Generation]],
        stepped: Callable[[], None],
    ) -> None:
        """Generates the texts in batches that are as large as possible.

        Calls `stepped` after each token, and may call `more` for new texts to add to the batch.
        """
        options = dict(options)
        seed = options.pop("seed", None)
        if seed is not None:
            import torch  # type: ignore[import-not-found, import-untyped, unused-ignore]

            torch.manual_seed(seed)
        # No text may join a seeded batch: joining depends on timing, so the output would not be reproducible.
        is_open = seed is None and not any(getattr(self._config, name, None) for name in COUNTED_BY_CALL)
        waiting = deque(_incomplete(texts))
        batch: list[Generation] = []
        ends = self._ends()

        def next_joins(active: list[Generation]) -> bool:
            if is_open and not waiting:
                waiting.extend(more(active))
            return bool(waiting) and self.can_join(active, [waiting[0]])

        def should_restart() -> bool:
            active = _incomplete(batch)
            return is_open and bool(active) and next_joins(active)

        while waiting or batch:
            while not batch or next_joins(batch):
                batch.append(waiting.popleft())
            call = _Call([Detokenizer(self._tokenizer, text, ends) for text in batch], stepped, should_restart)
            prompts = [text.prompt + text.tokens for text in batch]
            self._generate(prompts, max(text.tokens_left() for text in batch), options, call, call.is_done)
            batch = _incomplete(batch)

    def _generate(
        self,
        prompts: list[list[int]],
        max_tokens: int,
        options: dict[str, Any],
        streamer: Any = None,
        is_done: Optional[Callable[[], list[bool]]] = None,
    ) -> Any:
        import torch  # type: ignore[import-not-found, import-untyped, unused-ignore]

        pad = self._tokenizer.pad_token_id
        pad = pad if pad is not None else self._tokenizer.eos_token_id or 0
        width = max(map(len, prompts))
        ids = [[pad] * (width - len(prompt)) + prompt for prompt in prompts]
        mask = [[0] * (width - len(prompt)) + [1] * len(prompt) for prompt in prompts]
        criteria = [lambda ids, scores, **_: torch.tensor(is_done(), device=ids.device)] if is_done else []
        config = copy.deepcopy(self._config)
        alone = {"num_beams": 1, "num_return_sequences": 1, "max_length": None, "pad_token_id": pad}
        config.update(**alone, max_new_tokens=max_tokens, **options)
        with torch.inference_mode():
            return self._model.generate(
                input_ids=torch.tensor(ids, device=self._model.device),
                attention_mask=torch.tensor(mask, device=self._model.device),
                generation_config=config,
                streamer=streamer,
                stopping_criteria=criteria,
            )

    def _context(self) -> Optional[int]:
        """Returns the model's context length in tokens."""
        config = self._model.config
        if hasattr(config, "get_text_config"):
            # A multimodal model has a separate config for its text decoder.
            config = config.get_text_config()
        found = getattr(config, "max_position_embeddings", None) or getattr(config, "n_positions", None)
        return found if isinstance(found, int) else None

    def _ends(self) -> set[Any]:
        """Returns the end-of-sequence token ids."""
        found = getattr(self._config, "eos_token_id", None)
        return set(found) if isinstance(found, list) else {found}


def _incomplete(texts: list[Generation]) -> list[Generation]:
    return [text for text in texts if text.written is None]


class _Call:
    """The streamer of one `generate` call. Routes tokens to their texts, and stops when a new text can join."""

    def __init__(
        self, detokenizers: list[Detokenizer], stepped: Callable[[], None], another_joins: Callable[[], bool]
    ) -> None:
        self._detokenizers = detokenizers
        self._stepped = stepped
        self._another_joins = another_joins
        self._started: Optional[float] = None
        self._open_from: Optional[float] = None
        self._is_interrupted = False

    def put(self, tokens: Any) -> None:
        """Called with the prompts first, then with one new token for each."""
        now = time.monotonic()
        if self._started is None:
            self._started = now
            return
        if self._is_interrupted:
            return
        if self._open_from is None:
            self._open_from = now + DECODE_TO_PREFILL_RATIO * (now - self._started)
        for detokenizer, token in zip(self._detokenizers, tokens.reshape(-1).tolist()):
            detokenizer.put(token)
        self._stepped()
        self._is_interrupted = now >= self._open_from and self._another_joins()

    def is_done(self) -> list[bool]:
        """Returns the stopping criterion for each text."""
        return [self._is_interrupted or detokenizer.is_done() for detokenizer in self._detokenizers]

    def end(self) -> None:
        """Called after the last token."""
        if not self._is_interrupted:
            for detokenizer in self._detokenizers:
                detokenizer.end()
            self._stepped()
