"""Heat estimation, heat inheritance and the residency policy."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

import pytest
from hypothesis import given
from hypothesis import strategies as st

from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import ShardId, WorkerId
from accel_dask.scheduler_plugin.benefit.heat import NO_HEAT, decayed, heated, reads_per_hour
from accel_dask.scheduler_plugin.benefit.lineage import Bounds, predecessors
from accel_dask.scheduler_plugin.benefit.policy import Room, Shard, Turnover, decide
from accel_dask.scheduler_plugin.benefit.worth import Worth

HOSTS = tuple(map(WorkerId, "xyz"))
FULL = Room(dict.fromkeys(HOSTS, 0), 1000)
DAY = 24 * 60


def rate_after(minutes: list[int]) -> float:
    heat = NO_HEAT
    for reads in minutes:
        heat = heated(decayed([heat], 60)[0], reads)
    return reads_per_hour([heat], 60 * len(minutes))[0]


@pytest.mark.parametrize(
    ("minutes", "least", "most"),
    [
        pytest.param([2] * DAY, 115, 125, id="steady"),
        pytest.param([0] * DAY + [2] * 10, 90, 150, id="a new favourite"),
        pytest.param([2] * DAY + [0] * 60, 0, 5, id="forgotten"),
        pytest.param([0] * DAY + [1], 0.01, 1, id="one scan"),
        pytest.param([0] * DAY + [20], 1, 2, id="one dashboard"),
        pytest.param(([20] + [0] * 29) * 48, 35, 45, id="between dashboards"),
    ],
)
def test_heat_follows_changes_but_not_noise(minutes: list[int], least: float, most: float) -> None:
    assert least <= rate_after(minutes) <= most


@pytest.mark.parametrize(
    ("new", "expected"),
    [
        pytest.param(("10", "20"), [1], id="rewritten"),
        pytest.param(("10", "30"), [1, 2], id="merged"),
        pytest.param(("10", "14"), [1], id="split"),
        pytest.param(("31", "100"), [2], id="appended"),
        pytest.param(("0", "1"), [], id="backfilled"),
        pytest.param((None, None), [0], id="without bounds"),
    ],
)
def test_predecessors_are_matched_by_bounds(new: Bounds, expected: list[int]) -> None:
    old = [("2", "10"), ("10", "20"), ("20", "30")]
    assert predecessors(Column(name="n", type="BIGINT"), old, [new]) == [expected]


def shard(name: str, saves: float, size: int = 1, on: str = "x", load_ms: float = 0) -> Shard:
    """Create a shard, which is hot if its name is in uppercase."""
    worth = Worth(saves, saves, size, load_ms, saves / size)
    return Shard("d", ShardId(name), worth, name.isupper(), tuple(map(WorkerId, on)))


def moved(shards: Iterable[Shard]) -> str:
    moves, _ = decide(list(shards), FULL, {}, Turnover(), per_hour=1, now=0)
    return "".join(sorted(s.shard_id for m in moves for s in (*m.evicted, m.admitted) if s))


@pytest.mark.parametrize(
    ("shards", "expected"),
    [
        pytest.param([shard("A", 10), shard("B", 5), shard("c", 20)], "Bc", id="the least goes"),
        pytest.param([shard("A", 10), shard("b", 12)], "", id="hysteresis"),
        pytest.param([shard("A", 1), shard("b", 9, load_ms=99)], "", id="load does not pay"),
        pytest.param([shard("A", 50, size=10), shard("b", 20)], "", id="victim saves more"),
        pytest.param([shard("A", 1), shard("B", 9, 4), shard("c", 99, 4)], "Bc", id="A may stay"),
        pytest.param([shard("A", 1, on="y"), shard("B", 5), shard("c", 9)], "Bc", id="other host"),
        pytest.param([shard("A", 1), shard("b", 99, size=2)], "", id="never fits"),
    ],
)
def test_shard_displaces_others_only_if_worthwhile(shards: list[Shard], expected: str) -> None:
    assert moved(shards) == expected


def test_turnover_limits_thrashing() -> None:
    shards = [shard(name, 1 if name.isupper() else 99) for name in "ABCDEabcde"]
    turnover, admitted = Turnover(), 0
    for minute in range(10 * 60):
        moves, turnover = decide(shards, FULL, {}, turnover, per_hour=1, now=60 * minute)
        admitted += len(moves)
    assert 50 <= admitted <= 55


@st.composite
def any_shards(draw: st.DrawFn) -> list[Shard]:
    shards = []
    for number in range(draw(st.integers(1, 12))):
        dataset, is_hot = draw(st.sampled_from("de")), draw(st.booleans())
        replicas = 1 if dataset == "d" else 2
        saves, size = draw(st.integers(0, 50)), draw(st.integers(1, 5))
        hosts = tuple(draw(st.permutations(HOSTS)))[: replicas if is_hot else None]
        worth = Worth(saves, saves, size, 0, saves / size / replicas)
        is_pinned = draw(st.integers(0, 5)) == 5
        name = ShardId(str(number))
        shards.append(Shard(dataset, name, worth, is_hot, hosts, replicas, 0, is_pinned))
    return shards


@pytest.mark.property
@given(any_shards(), st.integers(0, 4), st.integers(0, 9), st.integers(0, 9), st.integers(0, 9))
def test_moves_respect_budgets_pins_and_guarantees_and_converge(
    drawn: list[Shard], on_each: int, in_all: int, for_d: int, for_e: int
) -> None:
    shards = {one.shard_id: one for one in drawn}
    free, guarantees = Counter(dict.fromkeys(HOSTS, on_each)), {"d": for_d, "e": for_e}
    for _ in range(30):
        room = Room(free, in_all)
        moves, _ = decide(list(shards.values()), room, guarantees, Turnover(), per_hour=99, now=0)
        if not moves:
            return
        for move in moves:
            assert move.admitted is not None
            assert len(move.admitted.hosts) == move.admitted.replicas
            for one in (*move.evicted, move.admitted):
                freed = one.worth.size_bytes * (1 if one.is_hot else -1)
                free.update(dict.fromkeys(one.hosts, freed))
                in_all += freed * one.replicas
                hosts = HOSTS if one.is_hot else one.hosts
                shards[one.shard_id] = one._replace(is_hot=not one.is_hot, hosts=hosts)
            assert min(in_all, *free.values()) >= 0
            assert not any(victim.is_pinned for victim in move.evicted)
            for other in {victim.dataset for victim in move.evicted} - {move.admitted.dataset}:
                held = (s for s in shards.values() if s.is_hot and s.dataset == other)
                assert sum(s.worth.size_bytes for s in held) >= guarantees[other]
    pytest.fail("shards go on moving though their heat stays")
