"""What a drill is held to, and whether it held. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Final

from accel_dask.demo.drill.clients import Seen
from accel_dask.demo.drill.run_delay import Waits
from accel_dask.demo.drill.workload import Attack

MOST_OTHER_CORES: Final = 0.25
"""Cores that work from outside the drill may take before it can no longer be judged."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Limits:
    """What the drill is held to."""

    ratio: float | None = 1.3
    """The victim's 99th percentile beside an attack, against alone; None: no limit."""
    kept: float = 0.8
    """The least part of its throughput without the victim that the noisy tenant must keep."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Measured:
    """The victim beside one attack, or alone."""

    attack: Attack | None
    victim: Seen
    alone: Seen
    waits: Waits | None = None
    noisy: Seen | None = None
    noisy_alone: Seen | None = None
    refreshes: int = 0

    @property
    def name(self) -> str:
        return str(self.attack) if self.attack else "alone"

    @property
    def ratio(self) -> float:
        """The victim's 99th percentile against alone."""
        return self.victim.percentile(0.99) / max(self.alone.percentile(0.99), 0.001)

    @property
    def kept(self) -> float | None:
        """The part of its throughput without the victim that the noisy tenant keeps; None: not
        measured."""
        if self.noisy is None or self.noisy_alone is None:
            return None
        return self.noisy.per_second / max(self.noisy_alone.per_second, 0.001)


@dataclass(frozen=True, slots=True)
class Verdict:
    """One limit, and whether it held."""

    attack: Attack
    has_held: bool
    text: str

    def __str__(self) -> str:
        return f"{'held' if self.has_held else 'NOT HELD'}: {self.text}"


def disturbed(measured: Iterable[Measured]) -> str:
    """Why the verdicts say nothing of the cluster; empty: they do."""
    others = max((step.waits.others_cores for step in measured if step.waits), default=0.0)
    if others <= MOST_OTHER_CORES:
        return ""
    return (
        f"other work on this machine took up to {others:.2f} cores meanwhile (<= "
        f"{MOST_OTHER_CORES:g}): whether limits held says nothing of the cluster; repeat the drill "
        "when the machine is quiet"
    )


def verdicts(measured: Iterable[Measured], limits: Limits) -> Iterator[Verdict]:
    """Every limit, in the order of the attacks."""
    for step in measured:
        if step.attack is None:
            continue
        yield from _verdicts_of(step, step.attack, limits)


def _verdicts_of(step: Measured, attack: Attack, limits: Limits) -> Iterator[Verdict]:
    if limits.ratio is not None:
        text = f"beside {attack} the victim's p99 is {step.ratio:.2f} x alone (<= {limits.ratio} x)"
        yield Verdict(attack, step.victim.answered > 0 and step.ratio <= limits.ratio, text)
    if step.victim.failures:
        texts = "; ".join(f"{count} x {text}" for text, count in step.victim.failures.items())
        yield Verdict(attack, False, f"beside {attack} queries of the victim failed: {texts}")
    if limits.ratio is not None and step.kept is not None:
        text = (
            f"the noisy tenant keeps {step.kept:.0%} of its throughput of {attack} beside the "
            f"victim (>= {limits.kept:.0%})"
        )
        yield Verdict(attack, step.kept >= limits.kept, text)
