"""Measure a tenant's dashboard latency alone and while another tenant overloads the cluster.

    python benchmarks/isolation.py [--rounds 3] [--seconds 30] [--rows 6000000] [--policy default]
        [--noise heavy] [--plot FILE] [--json FILE] [--markdown]
    python benchmarks/isolation.py --subjects [--seconds 12] [--concurrency 4] [--gateways 1]

This runs the drill of `accel-dask drill noisy-neighbour` on a new cluster for each CPU policy: the
default, equal fixed weights, nice values only, one process per tenant without weights, and one
DuckDB instance for both tenants. The victim's dashboard queries (1 to 20 ms each) arrive at random
times, 30 per second, in an open loop. Each result is followed by the kernel's run-queue wait per
process and by the unrelated load on the machine. The ratios are unreliable if that load exceeds a
few hundredths of a core.

A hypervisor occasionally pauses a virtual machine that uses all of its cores, and a single pause
can determine the 99th percentile. Each drill therefore runs for several rounds on one cluster, and
the limits apply to the median of the rounds' ratios, computed over all queries. The output for each
round also shows the number of machine stalls (a real-time thread was delayed by 3 ms or more) and
the 99th percentile of the queries that did not overlap a stall.

With `--subjects`, the load comes from other users of the same tenant; see `subject_flood.py`.
"""

from __future__ import annotations

import argparse
import json
import os
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent / "tests" / "support"))

import subject_flood
from machine_stalls import StallMonitor

from accel_dask.demo.drill.arrivals import percentile
from accel_dask.demo.drill.clients import LoadResult
from accel_dask.demo.drill.drill import Plan, drill
from accel_dask.demo.drill.plot import plot
from accel_dask.demo.drill.report import as_data, attack_summary, caption
from accel_dask.demo.drill.site import DrillSite, Target
from accel_dask.demo.drill.verdicts import Limits, Measurement, Verdict, verdicts
from accel_dask.demo.drill.workload import Attack
from accel_dask.local.cluster import LocalAccelCluster
from accel_dask.model.member import Worker
from accel_dask.model.tenant import Quota


@dataclass(frozen=True)
class Policy:
    name: str
    environ: dict[str, str]
    attacks: tuple[Attack, ...]
    limit: float | None
    is_shared: bool = False

    @property
    def limits(self) -> Limits:
        return Limits(ratio=self.limit)


Round = list[Measurement]
"""The measurements of one round: the victim alone, then under each attack."""

HEAVY = (Attack.HEAVY,)
POLICIES = (
    Policy("default", {}, tuple(Attack), 1.3),
    Policy("equal fixed weights", {"ACCEL_HOST_CPU_POLICY": "fixed"}, HEAVY, 2.0),
    Policy("nice alone", {"ACCEL_HOST_ENFORCEMENT": "nice"}, HEAVY, 1.5),
    Policy(
        "a process each, no weights",
        {"ACCEL_HOST_ENFORCEMENT": "none", "ACCEL_HOST_CPU_POLICY": "none"},
        HEAVY,
        None,
    ),
    Policy("one DuckDB for both", {}, HEAVY, None, is_shared=True),
)


@contextmanager
def environ(values: dict[str, str]) -> Iterator[None]:
    before = {name: os.environ.get(name) for name in values}
    os.environ.update(values)
    try:
        yield
    finally:
        for name, value in before.items():
            if value is None:
                os.environ.pop(name)
            else:
                os.environ[name] = value


def line(policy: Policy, one: Measurement) -> str:
    p50, p95, p99 = (one.victim.percentile(share) for share in (0.5, 0.95, 0.99))
    return (
        f"{policy.name:28} {one.name:9} {p50:7.1f} {p95:7.1f} {p99:7.1f} {one.ratio:6.2f} "
        f"{one.victim.failed:7}  {attack_summary(one)}"
    )


def run_policy(policy: Policy, plan: Plan, rows: int, rounds: int) -> list[Round]:
    found: list[Round] = []
    with environ(policy.environ), LocalAccelCluster() as cluster:
        for host in cluster.view.records(Worker):
            print(f"# {policy.name}: {host.enforcement}", flush=True)
        target = Target(store=cluster.store, mirror=cluster.mirror, dask=cluster.settings.dask)
        with DrillSite(target, rows=rows, shares_one_tenant=policy.is_shared) as site:
            for number in range(1, rounds + 1):
                print(f"# {policy.name}, round {number} of {rounds}", flush=True)
                found.append([])
                for one in drill(site, plan):
                    found[-1].append(one)
                    print_measurement(policy, one)
    return found


def print_measurement(policy: Policy, one: Measurement) -> None:
    print(line(policy, one), flush=True)
    if one.waits is not None:
        print(f"#   {one.waits.text(6)}", flush=True)
    if one.noisy is not None:
        for text, count in one.noisy.failures.items():
            print(f"#   noisy: {count} x {text}", flush=True)


def median(rounds: Sequence[Round]) -> Round:
    """Return the round with the median ratio for each attack.

    The noisy tenant's retained throughput is replaced by its own median.
    """
    return [typical(attempts) for attempts in zip(*rounds, strict=True)]


def typical(attempts: Sequence[Measurement]) -> Measurement:
    one = sorted(attempts, key=lambda one: one.ratio)[len(attempts) // 2]
    if one.throughput_ratio is None:
        return one
    kept = sorted(attempts, key=lambda one: one.throughput_ratio or 0.0)[len(attempts) // 2]
    return replace(one, noisy=kept.noisy, noisy_alone=kept.noisy_alone)


def ratios(rounds: Sequence[Round], number: int) -> str:
    """Format the ratios of one attack in all rounds."""
    return ", ".join(f"{one[number].ratio:.2f}" for one in rounds)


def undisturbed(result: LoadResult, stalls: StallMonitor) -> list[float]:
    """Return the latencies of the queries that did not overlap a machine stall."""
    return [
        ms
        for at, ms in zip(result.sent_at, result.latencies_ms, strict=True)
        if not stalls.between(result.started + at, result.started + at + ms / 1000)
    ]


def stall_report(policy: Policy, rounds: Sequence[Round], stalls: StallMonitor) -> Iterator[str]:
    for number, measured in enumerate(rounds, 1):
        for one in measured:
            alone = percentile(undisturbed(one.alone, stalls), 0.99)
            start = one.victim.started
            times = stalls.between(start, start + one.victim.seconds)
            longest = max((end - begin for begin, end in times), default=0.0) * 1000
            p99 = percentile(undisturbed(one.victim, stalls), 0.99)
            yield (
                f"# {policy.name}, round {number}, {one.name}: {len(times)} machine stalls, "
                f"{sum(end - begin for begin, end in times) * 1000:.0f} ms in total, longest "
                f"{longest:.0f} ms; p99 outside stalls {p99:.1f} ms "
                f"({p99 / max(alone, 0.001):.2f} x)"
            )


def markdown(policy: Policy, rounds: Sequence[Round]) -> Iterator[str]:
    """Yield the rows of a Markdown table of the median round."""
    for number, one in enumerate(median(rounds)):
        p50, p95, p99 = (f"{one.victim.percentile(share):.1f}" for share in (0.5, 0.95, 0.99))
        limit = f"<= {policy.limit:g} x" if policy.limit and one.attack else ""
        other = f"{one.waits.others_cores:.2f}" if one.waits else ""
        ratio = f"{one.ratio:.2f} x ({ratios(rounds, number)})" if one.attack else ""
        yield (
            f"| {policy.name} | {one.name} | {p50} / {p95} / {p99} | {ratio} | {limit} "
            f"| {attack_summary(one)} | {other} |"
        )


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--rounds", type=int, default=3, help="rounds per policy")
    parser.add_argument("--seconds", type=float, help="duration of each measurement")
    parser.add_argument("--rows", type=int, default=6_000_000)
    parser.add_argument("--rate", type=float, help="victim's queries per second")
    parser.add_argument("--policy", help="run only policies whose name contains this string")
    parser.add_argument(
        "--noise", type=Attack, action="append", help="run only this attack (repeatable)"
    )
    parser.add_argument("--plot", type=Path, help="write a plot of the first policy to this file")
    parser.add_argument("--json", type=Path, help="write all measurements to this file")
    parser.add_argument("--markdown", action="store_true", help="also print a Markdown table")
    parser.add_argument("--subjects", action="store_true", help="measure users of one tenant")
    parser.add_argument(
        "--concurrency", type=int, default=Quota().concurrency, help="with --subjects: the quota"
    )
    parser.add_argument("--gateways", type=int, default=1, help="with --subjects: the gateways")
    parser.add_argument("--flood", default="", help="with --subjects: part of a flood's name")
    options = parser.parse_args()
    print(f"load average {os.getloadavg()[0]:.1f} on {os.cpu_count()} cores")
    if options.subjects:
        flood = subject_flood.Plan(
            seconds=options.seconds or subject_flood.Plan.seconds,
            rate=options.rate or subject_flood.Plan.rate,
            concurrency=options.concurrency,
            gateways=options.gateways,
            only=options.flood,
        )
        raise SystemExit(int(not subject_flood.run(flood)))
    print(
        f"{'policy':28} {'beside':9} {'p50 ms':>7} {'p95 ms':>7} {'p99 ms':>7} {'x p99':>6} "
        f"{'failed':>7}  the noisy tenant"
    )
    chosen = [policy for policy in POLICIES if (options.policy or "") in policy.name]
    found: list[tuple[Policy, Verdict]] = []
    data = {}
    head = (
        "policy|victim beside|p50 / p95 / p99 ms|against alone: median (rounds)|limit|noisy tenant|"
        "other cores"
    )
    rows = [f"|{head}|", "|---" * 7 + "|"]
    for policy in chosen:
        attacks = tuple(options.noise) if options.noise else policy.attacks
        plan = Plan(attacks=attacks, seconds=options.seconds or 30.0, rate=options.rate or 30.0)
        with StallMonitor() as stalls:
            rounds = run_policy(policy, plan, options.rows, options.rounds)
        print(*stall_report(policy, rounds, stalls), sep="\n", flush=True)
        measured = median(rounds)
        if policy.limit is not None:  # The other policies are only for comparison.
            failures = [v for one in rounds for v in verdicts(one, Limits(ratio=None))]
            judged = dict.fromkeys((*failures, *verdicts(measured, policy.limits)))
            found += [(policy, verdict) for verdict in judged]
        data[policy.name] = [as_data(one, policy.limits, rows=options.rows) for one in rounds]
        rows += markdown(policy, rounds)
        if options.plot and policy is chosen[0]:
            subtitle = f"{caption(data[policy.name][0])}; median of {options.rounds} rounds"
            plot(measured, policy.limits, options.plot, subtitle)
    for policy, verdict in found:
        status = "ok" if verdict.has_passed else "MISSED"
        print(f"{status}: {policy.name}: {verdict.text}")
    if options.markdown:
        print(*rows, sep="\n")
    if options.json:
        options.json.write_text(json.dumps(data, indent=1) + "\n")
    if not all(verdict.has_passed for _, verdict in found):
        raise SystemExit(1)


if __name__ == "__main__":
    main()
