"""The drill's arrival times, statistics, verdicts and reports."""

from __future__ import annotations

import os
import random
import subprocess
import time
from io import StringIO
from itertools import pairwise
from pathlib import Path

import psutil
import pytest
from rich.console import Console

from accel_dask.demo.drill.arrivals import arrivals, fill_template, percentile
from accel_dask.demo.drill.clients import LoadResult
from accel_dask.demo.drill.plot import plot
from accel_dask.demo.drill.report import as_data, table
from accel_dask.demo.drill.run_delay import (
    CpuWait,
    RunDelay,
    Waits,
    descendants,
    parse_schedstat,
    role_of,
)
from accel_dask.demo.drill.verdicts import Limits, Measurement, noise_warning, verdicts
from accel_dask.demo.drill.workload import DASHBOARD, HEAVY, HOGS, LOOKUPS, Attack
from accel_dask.errors import ConfigError


def test_arrivals_are_poisson() -> None:
    times = list(arrivals(30.0, 100.0, random.Random(7)))
    gaps = sorted(later - earlier for earlier, later in pairwise(times))
    assert times[0] == 0.0
    assert times[-1] < 100.0
    assert len(times) == pytest.approx(3000, rel=0.1)
    # For an exponential distribution, the median is ln 2 / rate and p95 is about 3 / rate.
    assert gaps[len(gaps) // 2] == pytest.approx(0.693 / 30, rel=0.1)
    assert gaps[len(gaps) * 95 // 100] == pytest.approx(3.0 / 30, rel=0.15)


def test_arrivals_are_deterministic() -> None:
    assert list(arrivals(5.0, 3.0, random.Random(1))) == list(arrivals(5.0, 3.0, random.Random(1)))


def test_templates_are_cycled_and_filled() -> None:
    for statements in (DASHBOARD, HEAVY, HOGS, LOOKUPS):
        asked = [fill_template(statements, number, random.Random(number)) for number in range(8)]
        assert not [sql for sql in asked if "{" in sql]
        assert asked[0].split()[:3] == asked[len(statements) % 8].split()[:3]


@pytest.mark.parametrize(
    ("values", "share", "expected"),
    [
        ([], 0.99, 0.0),
        ([5.0], 0.5, 5.0),
        ([3.0, 1.0, 2.0], 0.5, 2.0),
        (list(range(100)), 0.99, 99),
        (list(range(1000)), 0.99, 990),
        (list(range(100)), 1.0, 99),
    ],
)
def test_percentiles_are_values_that_were_seen(
    values: list[float], share: float, expected: float
) -> None:
    assert percentile(values, share) == expected


def load_result(p99: float, *, answered: int = 100, **fields: object) -> LoadResult:
    times = [float(i) / 10 for i in range(answered)]
    return LoadResult(seconds=10.0, latencies_ms=[p99] * answered, sent_at=times, **fields)  # type: ignore[arg-type]


def during(attack: Attack, p99: float, **fields: object) -> Measurement:
    return Measurement(attack=attack, victim=load_result(p99), alone=load_result(10.0), **fields)  # type: ignore[arg-type]


def test_victim_p99_is_compared_with_baseline() -> None:
    (passed,) = verdicts([during(Attack.FLOOD, 12.9)], Limits())
    (missed,) = verdicts([during(Attack.FLOOD, 13.1)], Limits())
    assert passed.has_passed
    assert not missed.has_passed
    assert str(missed) == "FAILED: during flood, the victim's p99 is 1.31 x baseline (<= 1.3 x)"


def test_baseline_combines_two_load_tests() -> None:
    before = load_result(10.0, started=100.0, failures={"timeout": 1})
    both = before.followed_by(load_result(20.0, started=125.0, failures={"timeout": 2}))
    assert (both.percentile(0.25), both.percentile(0.75)) == (10.0, 20.0)
    assert (both.per_second, both.failed) == (10.0, 3)
    assert both.started + both.sent_at[100] == 125.0


def test_unrelated_load_causes_warning() -> None:
    quiet = during(Attack.FLOOD, 99.0, waits=Waits(10.0, {}, 0.1))
    assert noise_warning([quiet, during(Attack.HEAVY, 99.0)]) == ""
    warning = noise_warning([quiet, during(Attack.HEAVY, 99.0, waits=Waits(10.0, {}, 1.5))])
    assert "1.50 cores" in warning
    assert "0.25" in warning


def test_baseline_has_no_verdict() -> None:
    alone = Measurement(attack=None, victim=load_result(99.0), alone=load_result(99.0))
    assert list(verdicts([alone], Limits())) == []


def test_the_noisy_tenant_must_keep_its_throughput() -> None:
    noisy = load_result(900.0, answered=79), load_result(900.0, answered=100)
    found = list(
        verdicts([during(Attack.HEAVY, 10.0, noisy=noisy[0], noisy_alone=noisy[1])], Limits())
    )
    assert [v.has_passed for v in found] == [True, False]
    assert "keeps 79%" in found[1].text


def test_failed_victim_query_fails_drill() -> None:
    victim = load_result(1.0, failures={"[TOO_MANY_QUERIES] no": 2})
    measured = Measurement(attack=Attack.MEMORY, victim=victim, alone=load_result(10.0))
    ratio, failed = verdicts([measured], Limits())
    assert ratio.has_passed
    assert not failed.has_passed
    assert "2 x [TOO_MANY_QUERIES] no" in failed.text


def test_victim_without_results_fails_drill() -> None:
    measured = Measurement(attack=Attack.FLOOD, victim=LoadResult(), alone=load_result(10.0))
    assert not next(verdicts([measured], Limits())).has_passed


def test_without_a_limit_only_failures_count() -> None:
    unbound = Limits(ratio=None)
    assert list(verdicts([during(Attack.HEAVY, 500.0)], unbound)) == []


def test_parse_schedstat() -> None:
    assert parse_schedstat("1500000000 250000000 42\n") == CpuWait(1.5, 0.25)


def test_waits_are_sorted_longest_first() -> None:
    by_role = {"gateway": CpuWait(2.0, 0.1), "etcd": CpuWait(0.1, 1.0)}
    text = Waits(10.0, by_role, 0.25).text()
    assert text == (
        "CPU wait: etcd 100 ms/s (0.01 cores), gateway 10 ms/s (0.20 cores); unrelated load "
        "0.25 cores"
    )


def test_time_after_the_end_does_not_count() -> None:
    with RunDelay(lambda: (os.getpid(),), lambda: {os.getpid(): "this"}) as delay:
        sum(i * i for i in range(300_000))
    first = delay.waits()
    time.sleep(0.05)
    assert delay.waits() == first
    assert first.by_role["this"].cpu > 0


@pytest.mark.parametrize(
    ("command", "role"),
    [
        ("python -m flightsql_gateway --port 31337", "gateway"),
        ("dask worker --preload-nanny accel_dask.worker_plugin.preload_nanny", "host agent"),
        ("python -m accel_dask.demo.drill.clients", "clients"),
        ("bash", None),
    ],
)
def test_processes_are_known_by_their_command_lines(command: str, role: str | None) -> None:
    assert role_of(command) == role


def test_descendants() -> None:
    with subprocess.Popen(["sh", "-c", "sleep 60 & echo; wait"], stdout=subprocess.PIPE) as parent:
        assert parent.stdout is not None
        parent.stdout.readline()
        (child,) = psutil.Process(parent.pid).children()
        assert {found.pid for found in descendants((parent.pid,))} == {parent.pid, child.pid}
        child.kill()
    assert descendants((parent.pid,)) == set()


def measured_all() -> list[Measurement]:
    alone = Measurement(attack=None, victim=load_result(10.0), alone=load_result(10.0))
    heavy = during(
        Attack.HEAVY,
        12.0,
        noisy=load_result(900.0, answered=30),
        noisy_alone=load_result(900.0, answered=32),
    )
    return [alone, heavy, during(Attack.FLOOD, 30.0), during(Attack.REFRESH, 11.0, refreshes=4)]


def test_table_shows_ratios() -> None:
    console = Console(width=140, record=True, file=StringIO())
    console.print(table(measured_all(), Limits()))
    text = console.export_text()
    assert "1.20 x" in text
    assert "94%" in text
    assert "4 refreshes" in text


def test_json_report() -> None:
    data = as_data(measured_all(), Limits(), rows=1000)
    assert [one["attack"] for one in data["measured"]] == [None, "heavy", "flood", "refresh"]
    assert [v["has_held"] for v in data["verdicts"]] == [True, True, False, True]
    assert data["measured"][1]["victim"]["p99_ms"] == 12.0


@pytest.mark.parametrize("kind", ["png", "svg"])
def test_a_picture_is_written(kind: str, tmp_path: Path) -> None:
    file = tmp_path / "pictures" / f"drill.{kind}"
    plot(measured_all(), Limits(), file, "a machine")
    start = file.read_bytes()[:200]
    assert start.startswith(b"\x89PNG") if kind == "png" else b"<svg" in start or b"<?xml" in start


def test_a_picture_of_an_unknown_kind_is_refused_before_the_drill() -> None:
    with pytest.raises(ConfigError, match=r"must end in \.png"):
        plot(measured_all(), Limits(), Path("drill.txt"))
