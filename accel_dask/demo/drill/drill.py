"""Measure one tenant's query latency, first alone and then while another tenant adds load."""

from __future__ import annotations

import os
import threading
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass

from accel_dask.demo.drill.attacks import AttackResult, dashboards, running_attack
from accel_dask.demo.drill.clients import LoadResult
from accel_dask.demo.drill.run_delay import RunDelay, Waits
from accel_dask.demo.drill.site import DrillSite
from accel_dask.demo.drill.verdicts import Measurement
from accel_dask.demo.drill.workload import Attack

_LEAD_SECONDS = 2.0
"""How long the overload runs before the measured queries begin.

This includes about one second for starting the measured clients.
"""
_WARM_SECONDS = 2.0

OnStep = Callable[[str, float], None]
"""A function that is called when a step starts. Its arguments are the step's description and its
approximate duration in seconds.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """The attacks to run and the parameters of each measurement."""

    attacks: Sequence[Attack] = tuple(Attack)
    seconds: float = 15.0
    """Duration of each measurement."""
    rate: float = 30.0
    """Queries per second that the measured tenant (the victim) sends."""


def drill(site: DrillSite, plan: Plan, on_step: OnStep = lambda *_: None) -> Iterator[Measurement]:
    """Yield a measurement without overload, and then a measurement for each attack in `plan`.

    The speed of a machine can change within minutes. The baseline of each attack therefore consists
    of the queries that ran without overload just before it and just after it.

    Raises:
        AccelError: If the cluster is unreachable or an attack cannot be run.
    """
    warm_up = min(_WARM_SECONDS, plan.seconds)
    on_step("warming up", warm_up)
    dashboards(site, warm_up, plan.rate).wait()
    on_step("measuring the victim alone", plan.seconds)
    before, waits = _measure_victim(site, plan)
    yield Measurement(attack=None, victim=before, alone=before, waits=waits)
    for attack in plan.attacks:
        noisy_alone = None
        if attack.is_measured_alone:
            on_step(f"running alone: {attack.text}", plan.seconds)
            with running_attack(site, attack, plan.seconds) as outcome:
                pass
            noisy_alone = outcome.load
        on_step(f"measuring the victim during: {attack.text}", plan.seconds + _LEAD_SECONDS)
        victim, waits, outcome = _measure_during(site, plan, attack)
        on_step("measuring the victim alone", plan.seconds)
        after, _ = _measure_victim(site, plan)
        alone, before = before.followed_by(after), after
        yield Measurement(
            attack=attack,
            victim=victim,
            alone=alone,
            waits=waits,
            noisy=outcome.load,
            noisy_alone=noisy_alone,
            refreshes=outcome.refreshes,
        )


def _measure_during(
    site: DrillSite, plan: Plan, attack: Attack
) -> tuple[LoadResult, Waits, AttackResult]:
    with running_attack(site, attack, plan.seconds + _LEAD_SECONDS) as outcome:
        threading.Event().wait(_LEAD_SECONDS / 2)
        victim, waits = _measure_victim(site, plan)
    return victim, waits, outcome


def _measure_victim(site: DrillSite, plan: Plan) -> tuple[LoadResult, Waits]:
    roots = (os.getpid(), *site.target.roots)
    with RunDelay(lambda: roots, site.executors) as delay:
        running = dashboards(site, plan.seconds, plan.rate)
        try:
            load = running.wait()
        finally:
            running.end()
    return load, delay.waits()
