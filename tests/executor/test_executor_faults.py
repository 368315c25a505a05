"""Tests that fault injection works only when its hook is enabled."""

from __future__ import annotations

import time
from pathlib import Path

import pytest
from executor_builders import make_shard, make_spec, make_ticket

from accel_dask.demo.fault_injection import FAULT_HOOK, cause_fault, fault
from accel_dask.errors import InvalidQuery, MemoryLimit
from accel_dask.executor.engine.engine import Engine


def test_spec_has_no_hook_by_default(tmp_path: Path) -> None:
    assert make_spec(tmp_path).statement_hook == ""


def test_faults_are_injected_only_with_the_hook(tmp_path: Path) -> None:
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


def test_deaf_fault_lasts_the_requested_time() -> None:
    started = time.monotonic()
    cause_fault(f"SELECT 1, {fault('deaf', 50)}")
    assert time.monotonic() - started >= 0.05


def test_ignores_plain_sql_and_rejects_unknown_faults() -> None:
    cause_fault("SELECT 'accel-fault', 1")
    with pytest.raises(InvalidQuery, match="flood"):
        cause_fault(f"SELECT {fault('flood', 1)}")
