"""Result versions, which let a client check whether its copy of a result is current.

A version is a signed digest of the result cache's key. It is the same on every gateway of a
cluster. It reveals only whether two results have the same rewritten statement and data.
"""

from __future__ import annotations

import hashlib

from accel_dask import __version__
from accel_dask.query_planner.plan import FragmentKind, QueryPlan
from flightsql_gateway.pipeline.requests.query import Query
from flightsql_gateway.pipeline.result_cache.keys import statement_of


def result_version(query: Query, plan: QueryPlan, key: bytes) -> str:
    """Return 32 hexadecimal digits that change whenever the result of `query` can have changed.

    Return an empty string if the result can differ between two runs on the same data.

    Args:
        query: The authorized query.
        plan: The query's plan.
        key: The cluster key.
    """
    if (
        plan.not_repeatable
        or not plan.datasets
        or query.options.shard is not None
        or plan.fragments[0].kind is FragmentKind.OLAP
    ):
        return ""
    if query.is_protected or query.principal.hides_statement:
        # Pruning depends on hidden rows, so a version that survives a refresh would reveal them.
        data: object = sorted(
            (route.dataset_id, route.epoch, route.served_from) for route in plan.routes
        )
    else:
        data = [(used.dataset_id, used.content) for used in plan.datasets]
    disabled = sorted(name for route in plan.routes for name in route.disabled_rollups)
    described = repr((__version__, plan.tenant, statement_of(query), data, disabled))
    digest = hashlib.blake2b(described.encode(), digest_size=16, key=key, person=b"result version")
    return digest.hexdigest()
