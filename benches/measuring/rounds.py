"""Sums up the rounds of a measurement."""

from collections.abc import Iterable, Sequence
from statistics import median


def medians(rounds: Iterable[Sequence[float]]) -> list[float]:
    """The median of each column."""
    return [median(column) for column in zip(*rounds, strict=True)]


def median_ratio(these: Sequence[float], those: Sequence[float]) -> float:
    """Figures are paired by round, because the machine may be slower in one round than in another."""
    return median(this / that for this, that in zip(these, those, strict=True))
