"""Errors are logged without the values that users wrote."""

from __future__ import annotations

import pytest

from accel_dask.errors import ExecutorUnavailable, InvalidQuery, MemoryLimit
from accel_dask.model.cluster import ClusterView
from accel_dask.model.ids import TenantId
from accel_dask.model.routing import build_routing
from accel_dask.query_planner.bind.binder import Bindings
from accel_dask.query_planner.cache.form_plans import Basis, FormPlans
from accel_dask.query_planner.plan import PlanContext
from accel_dask.query_planner.prune.values import ValueFilters
from accel_dask.query_planner.recently_used import RecentlyUsed
from accel_dask.sql_text.literals import without_literals

SQL = "SELECT sum(n1) FROM \"t 2\" WHERE name = 'Ann''s' AND n1 > 4711.5"


def test_a_fault_of_kept_plans_tells_its_place_and_no_value(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def fail(*_: object) -> None:
        raise ValueError("cannot read 'Ann'")

    monkeypatch.setattr(ValueFilters, "kept", fail)
    context = PlanContext(tenant=TenantId("acme"), routing=build_routing(ClusterView(0, {})))
    plans = FormPlans(Basis(context.routing, context.quota, ()), RecentlyUsed(10))
    monkeypatch.setattr(plans, "_filters", ValueFilters(Bindings(), {}, ()))
    assert plans.filled(SQL, (), context) is None
    assert 'SELECT sum(n1) FROM "t 2" WHERE name = ?? AND n1 > ?' in caplog.text
    assert "ValueError" in caplog.text
    assert "in fail" in caplog.text, "where it was raised"
    assert "Ann" not in caplog.text.replace("raise ValueError(\"cannot read 'Ann'\")", "")
    assert "4711" not in caplog.text


def test_where_values_are_not_plain_to_see_the_statement_is_not_told() -> None:
    sql = "SELECT 1 -- the patient's name is Ann"
    assert without_literals(sql) == f"a statement of {len(sql)} characters"


def test_errors_that_quote_the_query_are_logged_by_their_code() -> None:
    told = "Could not convert string 'Ann' to INT32"
    error = InvalidQuery(told)
    error.__cause__ = ValueError(f"{told} LINE 1: {SQL}")
    assert error.for_logs() == "INVALID_QUERY (ValueError)"
    limit = MemoryLimit("the tenant's limit is 1 GiB")
    limit.__cause__ = MemoryError("no room")
    assert limit.for_logs() == "MEMORY_LIMIT: the tenant's limit is 1 GiB (MemoryError('no room'))"
    assert ExecutorUnavailable("it is gone").for_logs() == "EXECUTOR_UNAVAILABLE: it is gone"
