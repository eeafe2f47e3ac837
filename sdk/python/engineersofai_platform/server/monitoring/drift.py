"""Statistics that measure how far a column has drifted from the training data.

They use only the standard library, which is fast enough for a few thousand values per minute.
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

# PSI below 0.1 is negligible, and above 0.25 is a significant shift: N. Siddiqi, Credit Risk Scorecards (2006).
PSI_WARNING = 0.1
PSI_DRIFT = 0.25
# Above this many rows, significance tests flag even trivial differences, so a distance is reported instead.
MAX_TESTED_ROWS = 1000


def population_stability_index(expected: Sequence[float], actual: Sequence[float]) -> float:
    """Returns the sum of (a - e) ln(a / e) over all bins, where a and e are the bin's proportions.

    N. Siddiqi, Credit Risk Scorecards (2006), chapter 6. An empty bin is smoothed to half a row. Bins that are empty on
    both sides are skipped.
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
    """Returns the Kolmogorov-Smirnov statistic and p-value of two sorted samples.

    The p-value is asymptotic, with M. A. Stephens' small-sample correction (Journal of the Royal Statistical Society B
    32, 1970). It is conservative if there are ties.
    """
    distance = max(abs(before - now) for _, _, before, now in _steps(first, second))
    size = math.sqrt(len(first) * len(second) / (len(first) + len(second)))
    scaled = (size + 0.12 + 0.11 / size) * distance
    if scaled < 0.2:
        # Return a p-value of 1, which is exact to ten digits in this range, where the series converges slowly.
        return distance, 1.0
    p_value = 2 * sum((-1) ** (term - 1) * math.exp(-2 * (term * scaled) ** 2) for term in range(1, 101))
    return distance, min(max(p_value, 0.0), 1.0)


def chi_squared(first: Sequence[float], second: Sequence[float]) -> tuple[float, float]:
    """Returns the chi-squared statistic and p-value of two histograms.

    K. Pearson, Philosophical Magazine 50 (1900). Bins that are empty on both sides are skipped.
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
    """Returns the chi-squared upper tail probability as a finite sum: M. Abramowitz, I. Stegun, 26.4.4 and 26.4.5."""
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
    """Returns the Wasserstein distance of two sorted samples, in standard deviations of the first.

    L. N. Vaserstein (1969); on a line it is the area between the two distribution functions.
    """
    area = sum((high - low) * abs(before - now) for low, high, before, now in _steps(first, second))
    mean = math.fsum(first) / len(first)
    deviation = math.sqrt(math.fsum((value - mean) ** 2 for value in first) / len(first))
    return area / (deviation or abs(mean) or 1.0)


def jensen_shannon(first: Sequence[float], second: Sequence[float]) -> float:
    """Returns the Jensen-Shannon distance of two histograms, from 0 (identical) to 1 (disjoint).

    Square root of the base-2 divergence: J. Lin, IEEE Transactions on Information Theory 37 (1991); D. M.
    Endres, J. E. Schindelin, same journal, 49 (2003).
    """
    divergence = 0.0
    for item, other in zip(first, second):
        shares = item / sum(first), other / sum(second)
        middle = sum(shares) / 2
        divergence += sum(share * math.log2(share / middle) for share in shares if share > 0) / 2
    return math.sqrt(max(divergence, 0.0))


def _steps(first: Sequence[float], second: Sequence[float]) -> list[tuple[float, float, float, float]]:
    """Returns (start, end, first CDF, second CDF) for each interval between adjacent sample values."""
    ends = sorted({*first, *second})
    return [
        (low, high, bisect_right(first, low) / len(first), bisect_right(second, low) / len(second))
        for low, high in zip(ends, [*ends[1:], ends[-1]])
    ]


class Comparison:
    """The drift of one column: its PSI, the name and score of a statistical test, and a description."""

    def __init__(self, index: float, test: str, score: float, description: str) -> None:
        self.index = index
        self.test = test
        self.score = score
        self.description = description


def compare(described: dict[str, Any], values: list[Any]) -> Comparison:
    """Compares a column's values with its reference distribution."""
    actual = drift_reference.bin_counts(described, values)
    expected = [share * described["count"] for share in described["shares"]]
    index = population_stability_index(expected, actual)
    description = _describe_change(described, actual)
    if "tail" in described:
        # Compute a separate PSI for rare categories, because one PSI over twice as many bins has twice the noise.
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
        return f"{100 * new / len(values):.0f} % of values are new categories"
    return f"{100 * largest / len(values):.0f} % of values are in one category that was rare in training"


def _describe_change(described: dict[str, Any], counts: list[int]) -> str:
    """Describes the bin whose share has grown most."""
    changes = [
        (count / sum(counts) - share, name, share, count / sum(counts))
        for name, share, count in zip(drift_reference.bins(described), described["shares"], counts)
    ]
    _, name, before, now = max(changes)
    return f"{100 * now:.0f} % are {name}, compared with {100 * before:.0f} % in training"
