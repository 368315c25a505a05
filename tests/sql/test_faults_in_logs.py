"""Errors are logged without the values that users wrote."""

from __future__ import annotations

import pytest
from event_routes import HOURS, events_context

from accel_dask.errors import ExecutorUnavailable, InvalidQuery, MemoryLimit
from accel_dask.query_planner.pipeline import plan_query
from accel_dask.query_planner.rollup import rollups

SQL = "SELECT sum(x) FROM events WHERE s = 'Ann''s' AND x > 4711.5 LIMIT 4711"


def test_rollup_matching_failure_is_logged_with_traceback_but_without_values(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def fail(*_: object, **__: object) -> None:
        raise ValueError("cannot read 'Ann'")

    monkeypatch.setattr(rollups, "RollupMatch", fail)
    plan = plan_query(SQL, events_context(1, 1, [HOURS]))
    assert not plan.datasets[0].rollup
    assert "SELECT sum(x) FROM events WHERE s = ? AND x > ? LIMIT ?" in caplog.text
    assert "ValueError" in caplog.text
    assert "in fail" in caplog.text, "where it was raised"
    assert "Ann" not in caplog.text.replace("raise ValueError(\"cannot read 'Ann'\")", "")
    assert "4711" not in caplog.text


def test_errors_that_quote_the_query_are_logged_by_their_code() -> None:
    message = "Could not convert string 'Ann' to INT32"
    error = InvalidQuery(message)
    error.__cause__ = ValueError(f"{message} LINE 1: {SQL}")
    assert error.for_logs() == "INVALID_QUERY (ValueError)"
    limit = MemoryLimit("the tenant's limit is 1 GiB")
    limit.__cause__ = MemoryError("no room")
    assert limit.for_logs() == "MEMORY_LIMIT: the tenant's limit is 1 GiB (MemoryError('no room'))"
    assert ExecutorUnavailable("it is gone").for_logs() == "EXECUTOR_UNAVAILABLE: it is gone"
