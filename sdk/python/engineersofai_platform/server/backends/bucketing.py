"""Groups texts of similar length into batches.

Every text is padded to the longest in its batch, which costs time on a CPU. A batch is split when that saves more than
an extra forward pass costs.
"""

from __future__ import annotations

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

# The fixed cost of a forward pass on a CPU, which reads all weights, as an equivalent number of characters.
PASS_CHARACTERS = 60
# `PASS_CHARACTERS` for a model optimized by `encoders`. Five times higher, because padding costs a fifth as much.
PASS_CHARACTERS_OF_SKIPPED_PADDING = 5 * PASS_CHARACTERS


def groups(lengths: list[int], limit: int, pass_cost: int = PASS_CHARACTERS) -> list[list[int]]:
    """Partitions text indices into batches of at most `limit`, minimizing the total cost."""
    order = sorted(range(len(lengths)), key=lengths.__getitem__)
    # best[n] is the minimum cost of the n shortest texts, and the start of their last batch.
    best = [(0, 0)]
    for end, longest in enumerate(order, 1):
        starts = range(max(0, end - limit), end)
        best.append(min((best[start][0] + pass_cost + (end - start) * lengths[longest], start) for start in starts))
    found, end = [], len(order)
    while end:
        start = best[end][1]
        found.append(order[start:end])
        end = start
    return found


def by_length(
    texts: list[str], limit: int, result_for: Callable[[list[str]], Any], skips_padding: bool = False
) -> list[Any]:
    """Predicts batch by batch, and returns the results in input order."""
    predictions: list[Any] = [None] * len(texts)
    pass_cost = PASS_CHARACTERS_OF_SKIPPED_PADDING if skips_padding else PASS_CHARACTERS
    for group in groups([len(text) for text in texts], limit, pass_cost):
        for position, item in zip(group, result_for([texts[position] for position in group])):
            predictions[position] = item
    return predictions
