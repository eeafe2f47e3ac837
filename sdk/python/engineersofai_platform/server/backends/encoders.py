"""Speeds up text classifiers by skipping the tokens that do not affect the result.

On a CPU, a transformer spends nearly all its time in linear layers, which process each token independently. Padding is
wasted work, and so are all tokens but the first in the last layers, because encoders such as BERT classify from the
first. No architecture is assumed: the optimization is kept only if a probe at load time gives the same scores.
"""

from __future__ import annotations

import functools
import math
import threading
from collections import defaultdict

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any, Optional

# Test inputs. Their lengths differ, and the token count exceeds the text count so the two axes can be told apart.
PROBE_TEXTS = ["a", "a good day to go out, and a bad day to stay in", "who is it"]
# Allowed difference between scores, relative to the largest score.
ROUNDING = 1e-5


def optimize(model: Any, tokenizer: Any) -> bool:
    """Makes a sequence classifier skip unused tokens. Returns False if the model is left unchanged."""
    import torch  # type: ignore[import-not-found, import-untyped, unused-ignore]

    if isinstance(getattr(model.forward, "shortcut", None), _TokenSkipper):
        return True
    shortcut = _TokenSkipper(model)
    try:
        with torch.inference_mode():
            holds = shortcut.warm_up(tokenizer(PROBE_TEXTS, padding=True, return_tensors="pt"))
    except Exception:  # a tokenizer that cannot pad, or a network that takes other inputs
        holds = False
    if not holds:
        shortcut.remove()
    return holds


class _TokenSkipper:
    """Replaces the `forward` methods of a network and of its linear layers."""

    def __init__(self, model: Any) -> None:
        self._model = model
        self._replaced: list[tuple[Any, Optional[Callable[..., Any]]]] = []
        # Layers whose output matters only for the first token.
        self._first_only: set[Any] = set()
        # The output value for skipped tokens.
        self._filler = 0.0
        # Per thread: the current call's shape, and the positions of its non-padding and first tokens.
        self._call = threading.local()

    def warm_up(self, probe: Any) -> bool:
        """Installs the optimization, and returns whether the probe's scores are unchanged."""
        expected, layers = _scores_and_layers(self._model, probe)
        self._replace(self._model, self._network)
        self._model.forward.shortcut = self
        for layer in layers:
            self._replace(layer, functools.partial(self._linear, layer))
        for layer in reversed(layers):
            self._first_only.add(layer)
            if not self._ignores_skipped(probe):
                self._first_only.remove(layer)
                break
        if not self._first_only:
            return False
        found = self._model(**probe).logits
        return bool((found - expected).abs().max() <= ROUNDING * expected.abs().max())

    def remove(self) -> None:
        """Restores the original `forward` methods."""
        for module, own in self._replaced:
            del module.forward
            if own is not None:
                module.forward = own

    def _ignores_skipped(self, probe: Any) -> bool:
        """Fills skipped tokens with NaN: if the scores stay finite, they do not depend on those tokens.

        The mask is all ones here, because NaN in padding would reach the scores even through a weight of zero.
        """
        self._filler = math.nan
        try:
            unpadded = {**probe, "attention_mask": probe["attention_mask"].new_ones(probe["attention_mask"].shape)}
            return bool(self._model(**unpadded).logits.isfinite().all())
        finally:
            self._filler = 0.0

    def _replace(self, module: Any, by: Callable[..., Any]) -> None:
        self._replaced.append((module, vars(module).get("forward")))
        # Preserve the signature of `forward`, which Transformers pipelines inspect.
        module.forward = functools.wraps(module.forward)(functools.partial(by, module.forward))

    def _network(self, original: Callable[..., Any], *arguments: Any, **named: Any) -> Any:
        mask = named.get("attention_mask")
        # Run the unoptimized model if the mask hides a first token, because the classifier still reads that token.
        if mask is None or mask.ndim != 2 or not mask[:, 0].all():
            return original(*arguments, **named)
        import torch  # type: ignore[import-not-found, import-untyped, unused-ignore]

        first = torch.arange(0, mask.numel(), mask.shape[1])
        self._call.positions = (mask.shape, mask.flatten().nonzero()[:, 0], first)
        try:
            return original(*arguments, **named)
        finally:
            self._call.positions = None

    def _linear(self, layer: Any, original: Callable[[Any], Any], states: Any) -> Any:
        positions = getattr(self._call, "positions", None)
        if positions is None or states.shape[:-1] != positions[0]:
            return original(states)
        shape, real, first = positions
        used = first if layer in self._first_only else real
        if len(used) == shape.numel():
            return original(states)
        computed = original(states.flatten(0, 1).index_select(0, used))
        result = computed.new_full((shape.numel(), computed.shape[1]), self._filler)
        return result.index_copy_(0, used, computed).view(*shape, -1)


def _scores_and_layers(model: Any, probe: Any) -> tuple[Any, list[Any]]:
    """Runs the probe. Returns the scores and, in order, the linear layers whose input had one row per token."""
    import torch  # type: ignore[import-not-found, import-untyped, unused-ignore]

    shapes: dict[Any, set[Any]] = defaultdict(set)
    hooks = [
        module.register_forward_pre_hook(lambda layer, given: shapes[layer].add(given[0].shape[:-1]))
        for module in model.modules()
        if type(module) is torch.nn.Linear
    ]
    try:
        scores = model(**probe).logits
    finally:
        for hook in hooks:
            hook.remove()
    return scores, [layer for layer, seen in shapes.items() if seen == {probe["attention_mask"].shape}]
