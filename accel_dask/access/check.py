"""Checks a tenant's views, grants and endpoints against its datasets."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Literal

from accel_dask.access.endpoints import check_endpoint, parse_endpoint
from accel_dask.access.grants import parse_expression
from accel_dask.access.relations import parse_definition
from accel_dask.access.result_types import result_types
from accel_dask.access.rewrite import rewrite
from accel_dask.access.schema import FullSchema
from accel_dask.access.views import parse_view
from accel_dask.errors import InvalidQuery, NotResident, QueryError, UnknownTable
from accel_dask.model.access.endpoints import Endpoint
from accel_dask.model.access.roles import Grant, SqlView, TenantAccess
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import DatasetId, TenantId
from accel_dask.model.names import did_you_mean, folded, quoted
from accel_dask.sql.bind.resolve import own_name
from accel_dask.sql.tree import TableReference


@dataclass(frozen=True, slots=True)
class Problem:
    """A view, a grant or an endpoint that cannot be applied."""

    kind: Literal["role", "view", "endpoint"]
    name: str
    table: str
    """The table of the grant, or empty for a view or an endpoint."""
    message: str


def find_problems(
    tenant: TenantId, definitions: TenantAccess, columns: Mapping[str, Sequence[Column] | None]
) -> list[Problem]:
    """Check every view, grant and endpoint of a tenant.

    `columns` has the columns of each of the tenant's datasets, or None for a dataset that has never
    been published. If a definition reads an unpublished dataset, only the definition's syntax and
    table names are checked.
    """
    datasets = {name: tuple(listed) if listed else None for name, listed in columns.items()}
    schema = FullSchema(tenant, definitions, datasets)
    views = (
        Problem("view", view.name, "", _failure(partial(_check_view, view, schema)))
        for view in definitions.views.values()
    )
    grants = (
        Problem("role", role.name, grant.table, _failure(partial(_check_grant, grant, schema)))
        for role in definitions.roles.values()
        for grant in role.grants
    )
    endpoints = (endpoint_problem(one, schema) for one in definitions.endpoints.values())
    return [problem for problem in (*views, *grants, *endpoints) if problem.message]


def endpoint_problem(endpoint: Endpoint, schema: FullSchema) -> Problem:
    """Check an endpoint. The message of the result is empty if the endpoint is valid."""

    def check() -> None:
        _check_tables(parse_endpoint(endpoint).tables, schema)
        check_endpoint(endpoint, schema)

    return Problem("endpoint", endpoint.name, "", _failure(check))


def _failure(check: Callable[[], None]) -> str:
    try:
        with suppress(NotResident):
            check()
    except QueryError as error:
        return str(error)
    return ""


def _check_view(view: SqlView, schema: FullSchema) -> None:
    _check_tables(parse_view(view).tables, schema)
    try:
        schema.relation(folded(view.name))
    except InvalidQuery as error:
        reason = str(error).removeprefix(f"The view {view.name} is invalid: ")
        raise InvalidQuery(reason) from error


def _check_grant(grant: Grant, schema: FullSchema) -> None:
    name = folded(grant.table)
    if name not in schema.names:
        raise _unknown_table(grant.table, schema)
    for sql in (*(mask.expression for mask in grant.masks), grant.where):
        if sql is not None:
            parsed, _ = parse_expression(sql, DatasetId(schema.tenant, grant.table))
            _check_tables(parsed.tables, schema)
    if name in schema.errors:
        return  # The table is either not published, or has a problem of its own.
    relation = schema.granted(name, [grant])
    statement = parse_definition(f"FROM {quoted(grant.table)}", schema.tenant)
    sql = rewrite(statement, [relation]).filled((), dict.fromkeys(relation.claims, "NULL"))
    read = sorted(relation.datasets | relation.mappings)
    result_types(sql, schema.tenant, tuple((one, schema.columns[one] or ()) for one in read))


def _check_tables(references: Sequence[TableReference], schema: FullSchema) -> None:
    for reference in references:
        if own_name(reference, schema.tenant) not in schema.names:
            raise _unknown_table(".".join(reference.parts), schema)


def _unknown_table(name: str, schema: FullSchema) -> UnknownTable:
    hint = did_you_mean(name, schema.names.values())
    return UnknownTable(f"Tenant {schema.tenant} has no dataset or view {name!r}{hint or '.'}")
