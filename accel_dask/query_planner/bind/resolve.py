"""Pass 2: table names to datasets of the tenant, each at one epoch."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from sqlglot import exp

from accel_dask.errors import InvalidQuery, NotResident, UnknownTable
from accel_dask.model.ids import TenantId
from accel_dask.model.names import did_you_mean, folded
from accel_dask.model.routing import DatasetRoute
from accel_dask.query_planner.bind.binder import Bindings
from accel_dask.query_planner.bind.scopes import Names
from accel_dask.query_planner.gate.statement import check_complexity
from accel_dask.query_planner.physical import placeholders
from accel_dask.query_planner.plan import (
    CATALOG,
    PlanContext,
    QueryDraft,
    Scan,
    TableReference,
)

_ROW_ID: Final = "rowid"
_LAMBDA: Final = "lambda"


def resolve(draft: QueryDraft, context: PlanContext) -> QueryDraft:
    """Find each table's dataset.

    Raises:
        InvalidQuery: two datasets have that name but for its case, rows are asked for by number, or
            a lambda's parameter is called like a column.
        UnknownTable: the tenant has no such dataset. Whether another has, is not told.
        NotResident: the tenant has it, but no epoch of it is READY yet.
    """
    parsed = draft.parsed
    assert parsed is not None
    # A cached statement may have passed the gate under a higher quota.
    check_complexity(parsed.joins, parsed.set_operations, context.quota)
    own = {
        folded(route.dataset_id.name): route
        for route in context.routing.datasets_of(context.tenant)
    }
    scans = tuple(
        Scan(reference=reference, route=_route_of(reference, own, context), shards=())
        for reference in parsed.tables
    )
    draft = replace(draft, scans=scans)
    text = parsed.text.lower()
    if _ROW_ID in text:
        _check_row_ids(Names(draft).bindings)
    if _LAMBDA in text:
        _check_lambdas(parsed.tree, Names(draft).bindings)
    return replace(draft, parameters=_parameters(Names(draft))) if parsed.marks else draft


def _parameters(names: Names) -> tuple[str, ...]:
    """For each parameter the type of the column that it is compared with; empty: not certain."""
    types = [""] * names.parsed.parameters
    for placeholder, number in placeholders(names.parsed):
        parent = placeholder.parent
        sides = [parent.this] if isinstance(parent, exp.Predicate) else []
        sides += [parent.expression] if isinstance(parent, exp.Binary) else []
        types[number] = types[number] or next(filter(None, map(names.bindings.type_of, sides)), "")
    return tuple(types)


def _check_row_ids(bindings: Bindings) -> None:
    """A shard numbers its rows, and the engine would show that where a query reads one alone."""
    asked = [
        (folded(column.table), joined)
        for column, joined in bindings.columns.values()
        if folded(column.name) == _ROW_ID and joined.find(column) is None
    ]
    asked += [("", joined) for joined in bindings.scopes.values() if _ROW_ID in joined.merged]
    if not bindings.is_complete or any(
        source.node is not None and _ROW_ID not in source.columns and table in {"", source.name}
        for table, joined in asked
        for source in joined.sources()
    ):
        raise InvalidQuery(
            "rows of a dataset have no rowid; order and choose them by columns of theirs"
        )


def _check_lambdas(tree: exp.Expr, bindings: Bindings) -> None:
    """To the engine `x.k` is a field of a column x before it is one of the parameter: the column's
    value would be there once for each element."""
    sources = {source for joined in bindings.scopes.values() for source in joined.sources()}
    for dot in (dot for node in tree.find_all(exp.Lambda) for dot in node.find_all(exp.Dot)):
        name = folded(dot.this.name) if isinstance(dot.this, exp.Identifier) else ""
        if any(name == source.name or name in source.columns for source in sources if name):
            raise InvalidQuery(
                f"the lambda's parameter {name} is also the name of a column or table, which "
                f"{name}.{dot.expression.name} would mean; give the parameter another name"
            )


def own_name(reference: TableReference, tenant: TenantId) -> str | None:
    """The name in lower case, if it may be of a dataset of `tenant`."""
    qualifiers, own = [folded(part) for part in reference.parts[:-1]], folded(tenant)
    return folded(reference.table) if qualifiers in ([], [own], [CATALOG, own]) else None


def _route_of(
    reference: TableReference, own: dict[str, DatasetRoute], context: PlanContext
) -> DatasetRoute:
    name = own_name(reference, context.tenant)
    route = own.get(name) if name is not None else None
    if route is not None:
        _check_alone(route, context)
        return route
    declared = {
        folded(dataset.name): dataset for dataset in context.routing.declared.of(context.tenant)
    }
    dataset = declared.get(name) if name is not None else None
    if dataset is not None:
        failure = context.routing.failures.get(dataset)
        why = f"its last publish failed ({failure})" if failure else "it has no READY epoch yet"
        raise NotResident(
            f"dataset {dataset} is not in memory: {why}; it is answered as soon as a publish has "
            "been loaded"
        )
    raise UnknownTable(_unknown(reference, own, context))


def _check_alone(route: DatasetRoute, context: PlanContext) -> None:
    """SQL does not tell names apart by their case, and the wrong table must not be read."""
    alike = context.routing.alike.get((context.tenant, folded(route.dataset_id.name)))
    if alike:
        raise InvalidQuery(
            f"tenant {context.tenant} has datasets {', '.join(alike)}, which SQL does not tell "
            "apart; one of them must be declared under another name"
        )


def _unknown(reference: TableReference, own: dict[str, DatasetRoute], context: PlanContext) -> str:
    known = sorted(own)
    hint = did_you_mean(folded(reference.table), known)
    listed = ", ".join(known[:20]) + (", ..." if len(known) > 20 else "")
    return (
        f"tenant {context.tenant} has no table {'.'.join(reference.parts)[:200]!r}{hint} "
        f"(tables: {listed or 'none'})"
    )
