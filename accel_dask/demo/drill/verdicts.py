"""Check the measurements of a drill against its limits."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Final

from accel_dask.demo.drill.clients import LoadResult
from accel_dask.demo.drill.run_delay import Waits
from accel_dask.demo.drill.workload import Attack

MAX_UNRELATED_CORES: Final = 0.25
"""If unrelated processes use more than this many cores, the drill's results are unreliable."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Limits:
    """The limits that a drill must meet."""

    ratio: float | None = 1.3
    """The limit on the measured tenant's slowdown, or None for no limit.

    The slowdown is the p99 latency under overload, divided by the p99 latency without overload.
    """
    throughput_ratio: float = 0.8
    """The noisy tenant's minimum throughput while both tenants run.

    The value is a fraction of its throughput when it runs alone.
    """


@dataclass(frozen=True, slots=True, kw_only=True)
class Measurement:
    """The results of one step of the drill. `attack` is None for the step without overload."""

    attack: Attack | None
    victim: LoadResult
    alone: LoadResult
    """The victim's queries without overload, before and after this step."""
    waits: Waits | None = None
    noisy: LoadResult | None = None
    noisy_alone: LoadResult | None = None
    refreshes: int = 0

    @property
    def name(self) -> str:
        return str(self.attack) if self.attack else "alone"

    @property
    def ratio(self) -> float:
        """The measured p99 latency, divided by the p99 latency without overload."""
        return self.victim.percentile(0.99) / max(self.alone.percentile(0.99), 0.001)

    @property
    def throughput_ratio(self) -> float | None:
        """The noisy tenant's throughput in this step, divided by its throughput when it runs alone.

        None if the noisy tenant was not measured alone.
        """
        if self.noisy is None or self.noisy_alone is None:
            return None
        return self.noisy.per_second / max(self.noisy_alone.per_second, 0.001)


@dataclass(frozen=True, slots=True)
class Verdict:
    """The result of checking one limit."""

    attack: Attack
    has_passed: bool
    text: str

    def __str__(self) -> str:
        return f"{'passed' if self.has_passed else 'FAILED'}: {self.text}"


def noise_warning(measured: Iterable[Measurement]) -> str:
    """Return a warning if other processes used too much CPU, and an empty string otherwise."""
    others = max((step.waits.others_cores for step in measured if step.waits), default=0.0)
    if others <= MAX_UNRELATED_CORES:
        return ""
    return (
        f"The results are unreliable, because unrelated processes used up to {others:.2f} cores "
        f"(limit {MAX_UNRELATED_CORES:g}). Repeat the drill when the machine is idle."
    )


def verdicts(measured: Iterable[Measurement], limits: Limits) -> Iterator[Verdict]:
    """Check each measurement against `limits`, and yield the result of every check."""
    for step in measured:
        if step.attack is None:
            continue
        yield from _verdicts_of(step, step.attack, limits)


def _verdicts_of(step: Measurement, attack: Attack, limits: Limits) -> Iterator[Verdict]:
    if limits.ratio is not None:
        text = (
            f"during {attack}, the victim's p99 is {step.ratio:.2f} x baseline (<= "
            f"{limits.ratio} x)"
        )
        yield Verdict(attack, step.victim.succeeded > 0 and step.ratio <= limits.ratio, text)
    if step.victim.failures:
        failures = "; ".join(f"{count} x {text}" for text, count in step.victim.failures.items())
        yield Verdict(attack, False, f"during {attack}, queries of the victim failed: {failures}")
    if limits.ratio is not None and step.throughput_ratio is not None:
        text = (
            f"during {attack}, the noisy tenant keeps {step.throughput_ratio:.0%} of its "
            f"throughput (>= {limits.throughput_ratio:.0%})"
        )
        yield Verdict(attack, step.throughput_ratio >= limits.throughput_ratio, text)
