"""How far the values of a column have moved from those that a model was trained on.

Pure functions, of the standard library alone: a few thousand values each minute are no work for more.
"""

from __future__ import annotations

import math
from bisect import bisect_right
from collections import Counter

from ..._models import drift_reference

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence
    from typing import Any

# N. Siddiqi, Credit Risk Scorecards (2006): below 0.1 no change to speak of, above 0.25 a shift.
PSI_WARNING = 0.1
PSI_DRIFT = 0.25
# Tests of significance find any difference in many rows, however small: from here on its size is told.
MAX_TESTED_ROWS = 1000


def population_stability_index(expected: Sequence[float], actual: Sequence[float]) -> float:
    """Sum over the bins of (a - e) ln(a / e), where a and e are their shares of all that was counted.

    N. Siddiqi, Credit Risk Scorecards (2006), chapter 6. An empty bin counts as half a row, which says
    that it is rare and not that it is impossible; one that is empty in both says nothing.
    """
    expected_total, actual_total = sum(expected), sum(actual)
    index = 0.0
    for before, now in zip(expected, actual):
        if before == now == 0:
            continue
        before, now = max(before, 0.5) / expected_total, max(now, 0.5) / actual_total
        index += (now - before) * math.log(now / before)
    return index


def kolmogorov_smirnov(first: Sequence[float], second: Sequence[float]) -> tuple[float, float]:
    """The largest distance between two distributions, and how likely one as large is by chance alone.

    Both sorted. The likelihood is Kolmogorov's limit with M. A. Stephens' correction for few values
    (Journal of the Royal Statistical Society B 32, 1970). Where values repeat it is too large.
    """
    distance = max(abs(before - now) for _, _, before, now in _steps(first, second))
    size = math.sqrt(len(first) * len(second) / (len(first) + len(second)))
    scaled = (size + 0.12 + 0.11 / size) * distance
    if scaled < 0.2:
        # The series converges slowly here, and is 1 to ten digits.
        return distance, 1.0
    p_value = 2 * sum((-1) ** (term - 1) * math.exp(-2 * (term * scaled) ** 2) for term in range(1, 101))
    return distance, min(max(p_value, 0.0), 1.0)


def chi_squared(first: Sequence[float], second: Sequence[float]) -> tuple[float, float]:
    """K. Pearson's statistic for two rows of counts, and how likely one as large is by chance alone.

    Philosophical Magazine 50 (1900); a bin that is empty in both says nothing.
    """
    totals = sum(first), sum(second)
    columns = [counts for counts in zip(first, second) if sum(counts) > 0]
    statistic = 0.0
    for counts in columns:
        for count, total in zip(counts, totals):
            expected = sum(counts) * total / sum(totals)
            statistic += (count - expected) ** 2 / expected
    return statistic, _chi_squared_p_value(statistic, len(columns) - 1)


def _chi_squared_p_value(statistic: float, freedom: int) -> float:
    """The upper tail, as a finite sum: M. Abramowitz, I. Stegun, 26.4.4 and 26.4.5."""
    if freedom <= 0:
        return 1.0
    half = statistic / 2
    p_value = math.erfc(math.sqrt(half)) if freedom % 2 else 0.0
    power = 0.5 if freedom % 2 else 0.0
    while power < freedom / 2 and half > 0:
        p_value += math.exp(power * math.log(half) - half - math.lgamma(power + 1))
        power += 1
    return min(p_value, 1.0) if half > 0 else 1.0


def wasserstein(first: Sequence[float], second: Sequence[float]) -> float:
    """How far values have to go, on average, to turn one distribution into the other, in standard
    deviations of the first. Both sorted.

    L. N. Vaserstein (1969); on a line it is the area between the two distribution functions.
    """
    area = sum((high - low) * abs(before - now) for low, high, before, now in _steps(first, second))
    mean = math.fsum(first) / len(first)
    deviation = math.sqrt(math.fsum((value - mean) ** 2 for value in first) / len(first))
    return area / (deviation or abs(mean) or 1.0)


def jensen_shannon(first: Sequence[float], second: Sequence[float]) -> float:
    """Distance of two rows of counts, from 0 (the same shares) to 1 (nothing in common).

    The root of the divergence to base 2: J. Lin, IEEE Transactions on Information Theory 37 (1991); D. M.
    Endres, J. E. Schindelin, the same 49 (2003).
    """
    divergence = 0.0
    for item, other in zip(first, second):
        shares = item / sum(first), other / sum(second)
        middle = sum(shares) / 2
        divergence += sum(share * math.log2(share / middle) for share in shares if share > 0) / 2
    return math.sqrt(max(divergence, 0.0))


def _steps(first: Sequence[float], second: Sequence[float]) -> list[tuple[float, float, float, float]]:
    """Between each two neighbouring values of either: from where, to where, and the part of each that is
    not above it."""
    ends = sorted({*first, *second})
    return [
        (low, high, bisect_right(first, low) / len(first), bisect_right(second, low) / len(second))
        for low, high in zip(ends, [*ends[1:], ends[-1]])
    ]


class Comparison:
    """What became of one column: its stability index, the test that fits so many rows, and in words."""

    def __init__(self, index: float, test: str, score: float, description: str) -> None:
        self.index = index
        self.test = test
        self.score = score
        self.description = description


def compare(described: dict[str, Any], values: list[Any]) -> Comparison:
    """Values of a column against its part of a reference."""
    actual = drift_reference.counted(described, values)
    expected = [share * described["count"] for share in described["shares"]]
    index = population_stability_index(expected, actual)
    description = _describe_change(described, actual)
    if "tail" in described:
        # A second index, because one index over twice as many bins would be twice as high by chance.
        before, now = described["tail"]["counts"], drift_reference.tail_counts(described, values)
        tail_index = population_stability_index(before, now)
        if tail_index > index:
            description = description if index > PSI_DRIFT else _describe_tail(described, now, values)
            index, expected, actual = tail_index, before, now
    is_tested = len(values) <= MAX_TESTED_ROWS
    numbers = []
    if described["kind"] == "number":
        numbers = sorted(number for number in map(drift_reference.number_of, values) if number is not None)
    if numbers and described["sample"]:
        if is_tested:
            test, score = "kolmogorov_smirnov", kolmogorov_smirnov(described["sample"], numbers)[1]
        else:
            test, score = "wasserstein", wasserstein(described["sample"], numbers)
    elif is_tested:
        test, score = "chi_squared", chi_squared(expected, actual)[1]
    else:
        test, score = "jensen_shannon", jensen_shannon(expected, actual)
    return Comparison(index, test, score, description)


def _describe_tail(described: dict[str, Any], counts: list[int], values: list[Any]) -> str:
    """Describes a change among rare categories without writing a caller's value into the log."""
    rare = Counter(
        text for text in map(drift_reference.category_of, values) if text not in (None, *described["values"])
    )
    largest, new = max(rare.values(), default=0), counts[-2]
    if new >= largest:
        return f"{100 * new / len(values):.0f} % are new categories"
    return f"{100 * largest / len(values):.0f} % are one category that was rare in training"


def _describe_change(described: dict[str, Any], counts: list[int]) -> str:
    """The bin that has grown most."""
    changes = [
        (count / sum(counts) - share, name, share, count / sum(counts))
        for name, share, count in zip(drift_reference.bins(described), described["shares"], counts)
    ]
    _, name, before, now = max(changes)
    return f"{100 * now:.0f} % are {name} instead of {100 * before:.0f} %"
