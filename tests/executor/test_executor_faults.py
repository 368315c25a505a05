"""Faults on order are a test's to have, and nobody else's."""

from __future__ import annotations

import time
from pathlib import Path

import pytest
from executor_builders import make_shard, make_spec, make_ticket

from accel_dask.demo.fault_injection import FAULT_HOOK, cause_fault, fault
from accel_dask.errors import InvalidQuery, MemoryLimit
from accel_dask.executor.engine.engine import Engine


def test_a_spec_allows_none_unless_it_says_so(tmp_path: Path) -> None:
    assert make_spec(tmp_path).statement_hook == ""


def test_an_executor_obeys_only_if_its_spec_allows_it(tmp_path: Path) -> None:
    sql = f"SELECT {fault('memory', 500_000)} AS x"
    shard = make_shard(tmp_path)
    for allowed in (False, True):
        engine = Engine(
            make_spec(tmp_path, shard, statement_hook=FAULT_HOOK if allowed else ""), pytest.fail
        )
        try:
            if allowed:
                with pytest.raises(MemoryLimit):
                    engine.run(make_ticket(sql))
            else:
                assert [batch.num_rows for batch in engine.run(make_ticket(sql))] == [1]
        finally:
            engine.close()


def test_a_deaf_one_takes_the_time_that_was_ordered() -> None:
    started = time.monotonic()
    cause_fault(f"SELECT 1, {fault('deaf', 50)}")
    assert time.monotonic() - started >= 0.05


def test_what_orders_none_does_nothing_and_an_unknown_one_is_an_error() -> None:
    cause_fault("SELECT 'accel-fault', 1")
    with pytest.raises(InvalidQuery, match="flood"):
        cause_fault(f"SELECT {fault('flood', 1)}")
