"""Which texts go through a network together.

A network computes every text of a batch as if it were as long as the longest. On a processor that padding takes
time, so texts of like length go together, as far as that saves more than another pass costs.
"""

from __future__ import annotations

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

# A pass reads all weights once, however little it computes. On a processor that takes as long as computing so many
# characters.
PASS_CHARACTERS = 60
# The same where the linear layers skip padding (`encoders`), which leaves a fifth of its cost.
PASS_CHARACTERS_OF_SKIPPED_PADDING = 5 * PASS_CHARACTERS


def groups(lengths: list[int], limit: int, pass_cost: int = PASS_CHARACTERS) -> list[list[int]]:
    """The positions of texts of these lengths in groups of at most `most`, at the least cost of all passes together."""
    order = sorted(range(len(lengths)), key=lengths.__getitem__)
    # For the first so many in that order: their least cost, and where the last of their groups begins.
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
    """The answers to texts in their order, asked for group by group."""
    predictions: list[Any] = [None] * len(texts)
    pass_cost = PASS_CHARACTERS_OF_SKIPPED_PADDING if skips_padding else PASS_CHARACTERS
    for group in groups([len(text) for text in texts], limit, pass_cost):
        for position, item in zip(group, result_for([texts[position] for position in group])):
            predictions[position] = item
    return predictions
