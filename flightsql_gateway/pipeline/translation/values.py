"""Makes the bound values of a query visible to the planner; see `bound_values`."""

from __future__ import annotations

import datetime as dt
from collections.abc import Callable
from functools import partial
from typing import Final

import pyarrow as pa

from accel_dask.errors import QueryError
from accel_dask.sql.constants import datetime_of
from accel_dask.sql.frontends.duckdb.statement import Statement
from accel_dask.sql.lexer.fingerprint import MAX_BYTES
from accel_dask.sql.rewrites.bound_values import (
    ValueTemplate,
    literal_of,
    value_template,
    with_replacements,
)
from flightsql_gateway.pipeline.execution.tickets import select_parameters
from flightsql_gateway.pipeline.planning import Planner
from flightsql_gateway.pipeline.requests.query import Query

_NANOSECONDS: Final = {"s": 10**9, "ms": 10**6, "us": 1000, "ns": 1}
_PLAIN_TYPES: Final = frozenset(
    kind.id
    for kind in (
        pa.bool_(), pa.int8(), pa.int16(), pa.int32(), pa.int64(), pa.uint8(),
        pa.uint16(), pa.uint32(), pa.uint64(), pa.decimal128(1), pa.string(), pa.large_string(),
        pa.date32(), pa.date64(), pa.timestamp("us"),
    )
)  # fmt: skip
"""The types that the gateway decodes. A few bytes of another type can expand to any size."""
_MAX_GROWTH: Final = 8 * 1024
_MAX_BYTES: Final = MAX_BYTES // 2
"""This limit and `_MAX_GROWTH` leave room for views and policies below the limit on SQL text."""


def with_values(query: Query, planner: Planner, is_cancelled: Callable[[], bool]) -> Query:
    """Return `query` with literals in place of the parameters that its conditions compare.

    The query is returned unchanged if the literals would make it too long.

    Raises:
        QueryCancelled, ResourceExhausted: If the statement cannot wait to be parsed.
    """
    if len(query.sql) > _MAX_BYTES or query.catalog is not None:
        return query
    row = pa.ipc.open_stream(query.parameters).read_next_batch()
    literals = [_literal(column[0]) for column in row.columns]
    if not any(literals):
        return query
    tenant, statement = query.principal.tenant, query.explained().statement()
    cache, fingerprint = planner.caches[tenant], statement.fingerprint
    template = cache.get(ValueTemplate, (), fingerprint)
    if template is None:
        try:
            parsed = planner.statement(query, is_cancelled, statement)
        except QueryError:
            return query  # A later stage reports the error.
        template = value_template(parsed, fingerprint.literals)
        cache.put(template, (), fingerprint, parsed.fixed, 4 * len(statement.text))
    if len(literals) != template.parameters or not any(is_value for _, is_value in template.uses):
        return query
    replacements, bound = template.replacements(literals)
    sql = template.sql.fill([*fingerprint.literals, *replacements])
    if len(sql) > len(query.sql) + _MAX_GROWTH or len(sql.encode(errors="replace")) > _MAX_BYTES:
        return query
    tree = partial(statement.parsed, tenant, planner.routing.current().quota_of(tenant))
    return query.with_statement(
        statement,
        Statement(sql, lambda: with_replacements(tree(), replacements)),
        parameters=select_parameters(query.parameters, bound),
        parameter_count=len(bound),
    )


def _literal(scalar: pa.Scalar) -> str | None:
    """Return the literal for the value that an executor would bind, or None if there is none."""
    kind = scalar.type
    if not scalar.is_valid:
        return literal_of(None)
    if kind.id not in _PLAIN_TYPES or (pa.types.is_decimal(kind) and not 0 <= kind.scale <= 38):
        return None
    try:
        if not pa.types.is_timestamp(kind):
            return literal_of(scalar.as_py())
        microseconds, rest = divmod(scalar.value * _NANOSECONDS[kind.unit], 1000)
        if rest or (kind.unit == "ns" and kind.tz is None):  # DuckDB gets a TIMESTAMP_NS.
            return None
        return literal_of(datetime_of(microseconds).replace(tzinfo=kind.tz and dt.UTC))
    except pa.ArrowException, ValueError, OverflowError:
        return None  # The executor reports the error.
