"""Errors are logged without the values that users wrote."""

from __future__ import annotations

import pytest

from accel_dask.errors import ExecutorUnavailable, InvalidQuery, MemoryLimit
from accel_dask.model.cluster import ClusterView
from accel_dask.model.ids import TenantId
from accel_dask.model.routing import build_routing
from accel_dask.query_planner.cache.form_plans import FormPlans, PlanInputs
from accel_dask.query_planner.cache.outlines import FormOutlines
from accel_dask.query_planner.cache.pruning import FormPruning
from accel_dask.query_planner.plan import PlanContext
from accel_dask.sql.bind.binder import Bindings
from accel_dask.sql.cache import BoundedCache, CacheBudget

SQL = "SELECT sum(n1) FROM \"t 2\" WHERE name = 'Ann''s' AND n1 > 4711.5"


def test_plan_template_failure_is_logged_with_traceback_but_without_values(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def fail(*_: object, **__: object) -> None:
        raise ValueError("cannot read 'Ann'")

    monkeypatch.setattr(FormPruning, "masks", fail)
    context = PlanContext(tenant=TenantId("acme"), routing=build_routing(ClusterView(0, {})))
    plans = FormPlans(
        PlanInputs(context.routing, context.quota, ()),
        BoundedCache(CacheBudget(10)),
        FormOutlines(),
    )
    monkeypatch.setattr(plans, "_pruning", FormPruning(Bindings(), {}, ()))
    assert plans.find(SQL, (), context) is None
    assert 'SELECT sum(n1) FROM "t ?" WHERE name = ? AND n1 > ?' in caplog.text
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
