"""The rules by which a tenant's users share its slots, queue, connections and CPU time."""

from __future__ import annotations

import itertools

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from accel_dask.model.fair_slots import NO_USER, Capacity, FairSlots, has_room, heavy_users
from accel_dask.model.tenant import Quota

RESERVE = Quota().reserve_concurrency
_NUMBERS = itertools.count()


def fill(slots: FairSlots[int], user: str, capacity: Capacity) -> int:
    """Start as many queries of `user` as possible, and return their number."""
    before = slots.running_of(user)
    while slots.try_start(next(_NUMBERS), user, capacity):
        pass
    return slots.running_of(user) - before


@pytest.mark.parametrize("limit", [1, 2, 4, 32])
def test_single_user_gets_exactly_the_limit(limit: int) -> None:
    slots, capacity = FairSlots[int](), Capacity(limit, RESERVE)
    assert fill(slots, "ann", capacity) == limit
    assert fill(slots, NO_USER, capacity) == 0


@pytest.mark.property
@settings(deadline=None)
@given(
    limit=st.sampled_from([1, 2, 3, 4]),
    steps=st.lists(st.sampled_from(["a", "b", "c"]) | st.integers(0, 99), max_size=60),
)
def test_three_users_never_occupy_the_last_slot(limit: int, steps: list[str | int]) -> None:
    slots, capacity = FairSlots[int](), Capacity(limit, RESERVE)
    for step in steps:
        if isinstance(step, str):
            for _ in range(5):
                slots.join(next(_NUMBERS), step)
        elif slots.running:
            slots.remove(list(slots.running)[step % len(slots.running)])
        while slots.start_next(capacity) is not None:
            pass
        assert len(slots.running) >= limit or not slots.waiting
        assert slots.regular_slots_needed(RESERVE) <= limit
        assert slots.try_start(-1, "newcomer", capacity)
        assert len(slots.running) <= limit + RESERVE
        slots.remove(-1)


@pytest.mark.parametrize(("limit", "reserve"), [(1, 0), (1, 4), (4, 4), (32, 4)])
def test_many_users_never_exceed_the_reserve(limit: int, reserve: int) -> None:
    slots, capacity = FairSlots[int](), Capacity(limit, reserve)
    assert sum(fill(slots, f"user{n}", capacity) for n in range(20)) == limit + reserve


def test_reserve_is_available_while_the_limit_shrinks() -> None:
    slots = FairSlots[int]()
    fill(slots, "flood", Capacity(32, RESERVE))
    assert fill(slots, "ann", Capacity(16, RESERVE, 32)) == RESERVE // 2


def test_free_slot_goes_to_the_user_with_the_fewest_and_then_in_turns() -> None:
    slots, capacity = FairSlots[str](), Capacity(2)
    assert slots.try_start("long", "a", capacity)
    for query in ("a1", "a2", "b1", "b2", "b3", "c1", "c2"):
        slots.join(query, query[0])
    order = []
    while (started := slots.start_next(capacity)) is not None:
        order.append(started)
        slots.remove(started)
    assert order == ["b1", "c1", "b2", "c2", "b3", "a1", "a2"]


def test_only_a_busier_user_loses_a_place_in_the_queue() -> None:
    slots = FairSlots[str]()
    for query in ("a1", "b1", "a2", "b2", "a3"):
        slots.join(query, query[0])
    assert [slots.displaced_by(user) for user in "abc"] == [None, None, "a3"]


def test_connections_of_many_users_never_exceed_the_reserve() -> None:
    counts: list[int] = []
    for _ in range(6):
        counts.append(0)
        while has_room(64, sum(counts), counts[-1]):
            counts[-1] += 1
    assert counts == [64, 4, 2, 1, 1, 0]


@pytest.mark.parametrize(
    ("queries", "expected"),
    [
        ([("ann", 9000.0), ("ann", 1.0), (NO_USER, 1.0)], set()),
        ([("ann", 900.0), ("ben", 500.0)], set()),
        ([("ann", 20.0), ("ben", 0.0)], set()),
        ([("ann", 20.0)] * 4 + [("ben", 0.0)], {"ann"}),
        ([("ann", 900.0), ("ben", 500.0), ("cat", 100.0)], {"ann", "ben"}),
    ],
)
def test_heavy_users(queries: list[tuple[str, float]], expected: set[str]) -> None:
    assert heavy_users(queries) == expected
