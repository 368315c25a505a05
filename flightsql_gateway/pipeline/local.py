"""Answers that the gateway gives itself, without a slot or an executor: EXPLAIN and constants."""

from __future__ import annotations

import re
from dataclasses import replace
from typing import Final

import pyarrow as pa

from accel_dask.errors import UnsupportedQuery
from accel_dask.model.tenant import Quota
from accel_dask.query_planner.pipeline import explain
from accel_dask.query_planner.plan import QueryPlan
from flightsql_gateway.pipeline.constant_statements import constants, local_plan
from flightsql_gateway.pipeline.planning import Planner
from flightsql_gateway.pipeline.requests.query import Query

_SPACE: Final = r"(?:\s|--[^\n]*(?:\n|$)|/\*.*?\*/)"
_EXPLAIN: Final = re.compile(rf"{_SPACE}*EXPLAIN\b{_SPACE}*(ANALYZE\b)?", re.IGNORECASE | re.DOTALL)


class LocalStream:
    """Rows that are here already; see `record.BatchStream`."""

    executor: Final = None
    retries: Final = 0
    measured: Final = None

    def __init__(self, plan: QueryPlan, rows: pa.RecordBatch | pa.Table) -> None:
        self.plan: Final = plan
        self.schema: Final = rows.schema
        self._batches = iter(rows.to_batches() if isinstance(rows, pa.Table) else [rows])

    def read(self) -> pa.RecordBatch | None:
        return next(self._batches, None)

    def cancel(self) -> None:
        """Nothing runs."""

    def close(self) -> None:
        """Nothing is open."""


def evaluate_locally(query: Query, quota: Quota, planner: Planner) -> LocalStream | None:
    """The answer to `query`; None: it takes an executor.

    Raises:
        AccelError: the statement to explain has no plan.
    """
    if query.constants is not None:
        plan = local_plan(query.sql, query.principal.tenant, quota, "constants", 1)
        return LocalStream(plan, query.constants)
    if query.catalog is not None:
        return None
    statement = explained(query.sql)
    if statement is not None:
        plan = planner.plan(replace(query, sql=statement))
        lines = explain(plan).splitlines()
        return LocalStream(plan, pa.record_batch({"plan": pa.array(lines, pa.string())}))
    if query.options.shard is not None or query.parameter_count:
        return None
    answer = constants(query.sql, query.principal.tenant, quota)
    return None if answer is None else LocalStream(*answer)


def explained(sql: str) -> str | None:
    """The statement that `sql` asks to explain; None: it asks for nothing of the kind.

    Raises:
        UnsupportedQuery: EXPLAIN ANALYZE.
    """
    match = _EXPLAIN.match(sql)
    if match is None:
        return None
    if match[1]:
        raise UnsupportedQuery(
            "EXPLAIN ANALYZE is not served here; run the query and ask for its receipt with the "
            "action accel.receipts"
        )
    return sql[match.end() :]
