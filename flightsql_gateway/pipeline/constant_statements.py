"""Constant queries such as `SELECT 1` and `SELECT version()`, which tools use as health checks.

The gateway evaluates them itself, with the column names and types that DuckDB would return. Clients
can therefore connect to a tenant without data, and a connection pool's health check never waits for
a slot.
"""

from __future__ import annotations

import datetime as dt
from collections.abc import Callable
from importlib import metadata
from threading import Lock
from typing import Any, Final, NamedTuple

import pyarrow as pa
from cachetools import LRUCache, cached
from sqlglot import exp

from accel_dask.errors import AccelError
from accel_dask.model.ids import TenantId
from accel_dask.model.tenant import Quota
from accel_dask.query_planner.plan import QueryPlan, Verdict
from accel_dask.sql.frontends.duckdb.statement import Statement
from accel_dask.sql.nodes import bare
from accel_dask.sql.tree import CATALOG, ParsedQuery, called, span_of

_MAX_SQL_LENGTH: Final = 500
_INT32, _INT64 = 2**31, 2**63
_TIMESTAMP: Final = pa.timestamp("us", "UTC")

_Value = Callable[[TenantId], Any]


class _Constant(NamedTuple):
    name: str
    type: pa.DataType
    value: _Value


def _today(_: TenantId) -> dt.date:
    return dt.datetime.now(dt.UTC).date()


def _now(_: TenantId) -> dt.datetime:
    return dt.datetime.now(dt.UTC)


_CALLED: Final[dict[str, _Constant]] = {
    "current_database": _Constant("current_database()", pa.string(), lambda _: CATALOG),
    "current_catalog": _Constant("current_catalog()", pa.string(), lambda _: CATALOG),
    "current_schema": _Constant("current_schema()", pa.string(), lambda tenant: tenant),
    "current_user": _Constant("current_user()", pa.string(), lambda tenant: tenant),
    "session_user": _Constant("session_user()", pa.string(), lambda tenant: tenant),
    "version": _Constant('"version"()', pa.string(), lambda _: f"v{metadata.version('duckdb')}"),
    "today": _Constant("today()", pa.date32(), _today),
    "now": _Constant("now()", _TIMESTAMP, _now),
}
_PLAIN: Final[dict[str, _Constant]] = {
    "current_catalog": _CALLED["current_catalog"],
    "current_role": _CALLED["current_user"],
    "current_schema": _CALLED["current_schema"],
    "current_user": _CALLED["current_user"],
    "session_user": _CALLED["session_user"],
    "user": _CALLED["current_user"],
    "current_date": _CALLED["today"],
    "current_timestamp": _CALLED["now"],
}
"""The SQL functions that can be called without parentheses, such as `current_date`.

The result column is named after the function, with the spelling used in the query.
"""


def local_plan(sql: str, tenant: TenantId, quota: Quota, shape: str, rows: int) -> QueryPlan:
    """Return a plan for a statement that needs neither a dataset nor an executor."""
    return QueryPlan(
        tenant=tenant,
        sql=sql,
        datasets=(),
        fragments=(),
        limits=quota,
        verdict=Verdict(shape=shape, scan_rows=0, scan_bytes=0, result_rows=rows),
        reasons=(f"{shape}: evaluated by the gateway",),
        routes=(),
        not_repeatable="the gateway evaluates it",
    )


def constants(
    statement: Statement, tenant: TenantId, quota: Quota
) -> tuple[QueryPlan, pa.RecordBatch] | None:
    """Evaluate a constant query such as `SELECT 1`, and return its plan and its only row.

    Return None if `statement` is not a constant query.
    """
    sql = statement.text
    if len(sql) > _MAX_SQL_LENGTH or statement.fingerprint.has_from():
        return None
    columns = _constants(statement, tenant, quota)
    if columns is None:
        return None
    plan = local_plan(sql, tenant, quota, "constants", 1)
    return plan, pa.RecordBatch.from_arrays(
        [pa.array([column.value(tenant)], column.type) for column in columns],
        [column.name for column in columns],
    )


@cached(LRUCache(500), key=lambda statement, *_: statement.text, lock=Lock())
def _constants(
    statement: Statement, tenant: TenantId, quota: Quota
) -> tuple[_Constant, ...] | None:
    try:
        parsed = statement.parsed(tenant, quota)
    except AccelError:
        return None  # The planner reports the error.
    tree = parsed.tree
    used = {name for name, part in tree.args.items() if part}
    if not isinstance(tree, exp.Select) or used != {"expressions"}:
        return None
    columns = [_constant(projection, parsed) for projection in tree.expressions]
    known = tuple(column for column in columns if column is not None)
    return known if len(known) == len(columns) else None


def _constant(projection: exp.Expr, parsed: ParsedQuery) -> _Constant | None:
    """Evaluate one item of a SELECT list.

    Return None if the gateway's result could differ from DuckDB's.
    """
    node = bare(projection)
    constant = _literal(node) or _session_function(node, parsed)
    if constant is not None and isinstance(projection, exp.Alias):
        return constant._replace(name=projection.alias)
    return constant


def _literal(node: exp.Expr) -> _Constant | None:
    if isinstance(node, exp.Null):
        return _Constant("NULL", pa.null(), lambda _: None)
    if isinstance(node, exp.Boolean):
        flag = bool(node.this)
        return _Constant(str(flag).lower(), pa.bool_(), lambda _: flag)
    if not isinstance(node, exp.Literal):
        return None
    text = str(node.this)
    if node.is_string:
        return _Constant("'" + text.replace("'", "''") + "'", pa.string(), lambda _: text)
    if not (text.isascii() and text.isdecimal()) or int(text) >= _INT64:
        return None
    number = int(text)
    return _Constant(text, pa.int32() if number < _INT32 else pa.int64(), lambda _: number)


def _session_function(node: exp.Expr, parsed: ParsedQuery) -> _Constant | None:
    name = node.name.lower() if isinstance(node, exp.Column) else called(node)
    start, end = span_of(node) or (0, 0)
    if end - start == len(name):  # The name has no quotes, qualifier or parentheses.
        return (plain := _PLAIN.get(name)) and plain._replace(name=parsed.text[start:end])
    return None if any(node.iter_expressions()) else _CALLED.get(name)
