"""Eviction from the result cache: the budget holds, and a scan does not evict popular results."""

from __future__ import annotations

import gc
import multiprocessing
import random

import psutil
import pyarrow as pa
import pytest

from accel_dask.model.ids import TenantId
from accel_dask.model.principal import Principal
from accel_dask.model.tenant import MIB, Quota
from flightsql_gateway.pipeline.constant_statements import local_plan
from flightsql_gateway.pipeline.requests.query import Query
from flightsql_gateway.pipeline.result_cache.entries import CachedResult, new_entry
from flightsql_gateway.pipeline.result_cache.keys import DataVersion, Statement
from flightsql_gateway.pipeline.result_cache.store import MAX_VERSIONS, ResultStore

PRINCIPAL = Principal("ann", TenantId("acme"), roles=("admin",))
PLAN = local_plan("", PRINCIPAL.tenant, Quota(), "constants", 0)
LARGE = pa.record_batch({"x": pa.array(range(100_000))})


def entry(number: int, version: int = 0, rows: int = 0) -> CachedResult:
    sql = f"SELECT {number}"
    query, data = Query(sql=sql, principal=PRINCIPAL), DataVersion(version, version)
    messages = (LARGE.slice(0, rows).serialize().to_pybytes(),) if rows else ()
    return new_entry(Statement(sql, b""), data, query, PLAN, LARGE.schema, messages, rows)


def is_cached(store: ResultStore[int], number: int, version: int = 0) -> bool:
    return store.find(Statement(f"SELECT {number}", b""), DataVersion(version, version)) is not None


def test_scan_evicts_no_result_that_has_had_a_hit() -> None:
    store = ResultStore[int]()
    for number in range(100):
        store.add(popular := entry(number), MIB)
        popular.hits += 1
    for number in range(100, 5000):
        store.add(entry(number), MIB)
    assert all(is_cached(store, number) for number in range(100))
    assert not is_cached(store, 100)


def test_result_that_recurs_after_its_probation_is_retained() -> None:
    store = ResultStore[int]()
    for number in [*range(100), 0, *range(100, 1000)]:
        store.add(entry(number), MIB)
    assert is_cached(store, 0)


def test_accounting_holds_under_random_operations() -> None:
    rng, store = random.Random(1), ResultStore[int]()
    for step in range(3000):
        budget = MIB // 4
        store.add(entry(rng.randrange(80), rng.randrange(5), rng.randrange(2000)), budget)
        for chosen in rng.sample(store.entries(), 1):
            chosen.hits += rng.randrange(2)
            store.add_shortcut(chosen, (chosen.statement, rng.randrange(30)), step, 999, budget)
        entries = store.entries()
        assert store.bytes == sum(one.size for one in entries) <= budget
        assert store.shortcuts.keys() <= {key for one in entries for key in one.shortcuts}
        statements = [one.statement for one in entries]
        assert max(map(statements.count, statements)) <= MAX_VERSIONS
    store.trim(0)
    assert (len(store), store.bytes, store.shortcuts, store.newest()) == (0, 0, {}, [])


def test_entry_does_not_retain_the_buffer_that_its_rows_came_from() -> None:
    small = entry(0, rows=3)
    assert small.table.column(0).to_pylist() == [0, 1, 2]
    assert small.table.get_total_buffer_size() < 100


def growth_after_empty_results(count: int, budget: int) -> int:
    store, process = ResultStore[int](), psutil.Process()
    gc.collect()
    before = process.memory_info().rss
    for number in range(count):
        store.add(one := entry(number), budget)
        one.hits += 1  # Fill the main queue too.
    return int(process.memory_info().rss - before)


@pytest.mark.parametrize("count", [50_000, pytest.param(1_000_000, marks=pytest.mark.chaos)])
@pytest.mark.slow
def test_empty_results_stay_within_the_budget_by_resident_memory(count: int) -> None:
    with multiprocessing.get_context("spawn").Pool(1) as pool:
        assert pool.apply(growth_after_empty_results, (count, 8 * MIB)) <= 8 * MIB
