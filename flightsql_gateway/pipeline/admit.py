"""Lets a query in: under a deadline, and only if waiting for a slot can bring it an answer.

The slots themselves are handed out by `admission.slots`.
"""

from __future__ import annotations

import time
from collections.abc import Callable

from accel_dask.errors import AccelError, NotResident, QueryError
from accel_dask.model.ids import TenantId
from accel_dask.model.routing import RoutingTable
from accel_dask.model.tenant import Quota
from accel_dask.query_planner.plan import QueryPlan
from flightsql_gateway.pipeline.planning import Planner
from flightsql_gateway.pipeline.record import QueryRecord
from flightsql_gateway.pipeline.requests.calls import Call, CallWatch, ClientLimit
from flightsql_gateway.pipeline.requests.limits import limit_origin, lowered
from flightsql_gateway.pipeline.requests.query import Query


def open_call(
    query: Query, quota: Quota, is_cancelled: Callable[[], bool], watch: CallWatch
) -> Call:
    """The call of `query`, which ends at the tenant's deadline or at the client's own."""
    limit_ms = lowered(quota, query.options.limits).deadline_ms
    set_by = limit_origin(quota, query.options.limits, "deadline_ms", query.principal.tenant)
    return watch.open(
        is_cancelled,
        time.monotonic() + limit_ms / 1000,
        f"the query took longer than {limit_ms} ms, {set_by}",
        client_limit(query.principal.tenant, quota),
    )


def open_engine_call(query: Query, quota: Quota, memory: Call, watch: CallWatch) -> Call:
    """The call of `query` at the engine, in place of its call to memory. The engine's time begins
    now; a client's own limit is for both."""
    deadline = time.monotonic() + quota.fallback_deadline_ms / 1000
    if "deadline_ms" in dict(query.options.limits):
        deadline = min(deadline, memory.deadline)
    return watch.open(
        memory.is_cancelled,
        deadline,
        f"the query's fallback took longer than {quota.fallback_deadline_ms} ms, tenant "
        f"{query.principal.tenant}'s limit (fallback_deadline_ms), or than the client's own",
        client_limit(query.principal.tenant, quota),
    )


def client_limit(tenant: TenantId, quota: Quota) -> ClientLimit:
    """Return how long a client of `tenant` may leave a result unread."""
    return ClientLimit(
        quota.client_idle_ms / 1000,
        f"the client read nothing of the answer for {quota.client_idle_ms} ms, tenant "
        f"{tenant}'s limit (client_idle_ms); read on, or ask for less at once",
    )


def plan_before_waiting(
    query: Query, record: QueryRecord, table: RoutingTable, planner: Planner
) -> QueryPlan | None:
    """The plan of `query`; None: there is none now, but executors may come while it waits.

    Raises:
        QueryError, NotResident: it has no answer however long it waits.
    """
    try:
        return planner.plan(query, record, table)
    except QueryError:
        raise
    except AccelError as error:
        started = time.monotonic()
        planner.check(query.sql, query.principal)
        record.plan_ms += (time.monotonic() - started) * 1000
        if not planner.routing.current().datasets_of(query.principal.tenant):
            raise NotResident(
                f"tenant {query.principal.tenant} has no data yet: create a dataset and publish "
                "it; until then only constants are answered, as SELECT 1"
            ) from error
        return None
