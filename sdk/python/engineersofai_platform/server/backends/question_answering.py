"""Extractive question answering. Replaces the pipeline that Transformers 5 removed."""

from __future__ import annotations

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

# Defaults of the Transformers 4 pipeline: window size, overlap and answer length in tokens; candidate span count.
MAX_TOKENS, OVERLAP, MAX_ANSWER_TOKENS, CANDIDATES = 384, 128, 15, 12


def make_answerer(model: Any, tokenizer: Any) -> Callable[..., dict[str, Any]]:
    """Returns a function that answers a question from a context."""

    def result_for(question: str, context: str) -> dict[str, Any]:
        import torch  # type: ignore[import-not-found, import-untyped, unused-ignore]

        is_question_first = tokenizer.padding_side == "right"
        limit = min(tokenizer.model_max_length, MAX_TOKENS)
        parts = tokenizer(
            *((question, context) if is_question_first else (context, question)),
            truncation="only_second" if is_question_first else "only_first",
            max_length=limit,
            stride=min(limit // 2, OVERLAP),
            return_overflowing_tokens=True,
        )
        side = 1 if is_question_first else 0
        found: dict[str, dict[str, Any]] = {}
        for at in range(len(parts["input_ids"])):
            requested = {
                name: torch.tensor([parts[name][at]], device=model.device) for name in tokenizer.model_input_names
            }
            with torch.inference_mode():
                output = model(**requested)
            # Allow only tokens of the context, and the CLS token, which some models use to mean "no answer".
            is_first = requested["input_ids"][0].cpu() == tokenizer.cls_token_id
            is_open = torch.tensor([item == side for item in parts.sequence_ids(at)]) | is_first
            begins, ends = (
                logits[0].float().cpu().masked_fill(~is_open, -10_000).softmax(0).masked_fill(is_first, 0)
                for logits in (output.start_logits, output.end_logits)
            )
            scores = torch.outer(begins, ends).triu().tril(MAX_ANSWER_TOKENS - 1)
            best = scores.flatten().topk(min(CANDIDATES, scores.numel()))
            for score, index in zip(best.values.tolist(), best.indices.tolist()):
                begin, end = divmod(index, scores.shape[1])
                if parts.sequence_ids(at)[begin] != side or parts.sequence_ids(at)[end] != side:
                    continue
                start, stop = _character_span(parts[at], begin, end, side)
                text = context[start:stop]
                known = found.setdefault(text.lower(), {"score": 0.0, "start": start, "end": stop, "answer": text})
                known["score"] += score
        return max(found.values(), key=lambda item: float(item["score"]))

    return result_for


def _character_span(encoding: Any, begin: int, end: int, side: int) -> tuple[int, int]:
    """Converts a token span to character offsets, extended to word boundaries if possible."""
    try:
        words = [encoding.word_to_chars(encoding.token_to_word(at), sequence_index=side) for at in (begin, end)]
        return words[0][0], words[1][1]
    except Exception:  # the tokenizer has no word boundaries
        return encoding.offsets[begin][0], encoding.offsets[end][1]
