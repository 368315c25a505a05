"""Compiles a view by expanding any nested views and determining the result columns."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence, Set
from dataclasses import replace
from typing import Final

from sqlglot import exp

from accel_dask.access.grants import Lookup
from accel_dask.access.guards import fits_guard
from accel_dask.access.join_inputs import JoinInputs
from accel_dask.access.leakproof import Conditions
from accel_dask.access.relations import (
    Relation,
    Selection,
    column_value,
    dataset_relation,
    guard_value,
    may_read_clock,
    names_of,
    parse_definition,
    value_keywords,
)
from accel_dask.access.result_types import Datasets, outer_names, result_types
from accel_dask.access.rewrite import Rewritten, rewrite
from accel_dask.errors import InvalidQuery
from accel_dask.model.access.roles import SqlView
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import DatasetId, TenantId
from accel_dask.model.names import folded, quoted
from accel_dask.sql.bind.scopes import Names, SelectScope
from accel_dask.sql.bind.sources import Source
from accel_dask.sql.compose import Sql, concatenated
from accel_dask.sql.nodes import aliased_as, clauses_of, own_nodes
from accel_dask.sql.printers.duckdb import SplicedText, apply_edits
from accel_dask.sql.rewrites.inlining import projection_of
from accel_dask.sql.tree import Edit, ParsedQuery, span_of

_MAX_ALIAS_DEPTH: Final = 10
"""Limits a chain of aliases that refer to each other, because each can double the SQL's length."""


def parse_view(view: SqlView) -> ParsedQuery:
    """Parse the statement of `view`.

    Raises:
        QueryError: If the gate rejects the statement, or it has parameters.
    """
    parsed = parse_definition(view.sql, view.tenant)
    if parsed.marks:
        raise InvalidQuery("A view cannot have parameters.")
    return parsed


def compile_view(
    view: SqlView, lookup: Lookup, datasets: Mapping[str, tuple[Column, ...] | None]
) -> Relation:
    """Return the unrestricted relation for `view`.

    `datasets` has the columns of each of the tenant's datasets.

    Raises:
        QueryError: If the view's statement is invalid.
        NotResident: If the view reads a dataset that has never been published.
    """
    parsed = parse_view(view)
    read = {name: datasets[name] or () for one in parsed.tables for name in lookup(one).datasets}
    rewritten, described = _closed(parsed, view.tenant, lookup, tuple(sorted(read.items())))
    sql = rewritten.sql
    if len({folded(name) for name, _ in described}) < len(described):
        raise InvalidQuery("Two columns of the view have the same name. Rename one with AS.")
    expanded = parse_definition(sql, view.tenant)
    sources = [
        dataset_relation(DatasetId(view.tenant, table.table), read[table.table])
        for table in expanded.tables
    ]
    names = names_of(expanded, sources)
    _check_outer_columns(names)
    copied = dict(_copied_columns(names))
    columns = tuple(
        replace(copied[at], name=name, nullable=True)
        if at in copied and copied[at].type == kind
        else Column(name=name, type=kind)
        for at, (name, kind) in enumerate(described)
    )
    unmerged = Selection.of_all(Sql("({})", concatenated(sql)), columns)
    base = _selection(names, columns)
    conditions = Conditions(names, lambda _: True, {}, trusts_constants=True)
    is_infallible = conditions.are_all_leakproof() and JoinInputs(names, conditions).is_infallible()
    allows_guard = base is not None and not base.is_join and _allows_guard(names, conditions)
    return Relation(
        id=DatasetId(view.tenant, view.name),
        columns=columns,
        base=base or unmerged,
        unmerged=unmerged,
        safe=frozenset(folded(column.name) for at, column in enumerate(columns) if at in copied),
        datasets=frozenset(read),
        is_view=True,
        can_fail=not is_infallible,
        keywords=value_keywords(expanded),
        lists_labels=rewritten.lists_labels,
        has_timed_values=may_read_clock(expanded, ignored=exp.Where),
        guard_base=_selection(names, columns, guard_value) if allows_guard else None,
    )


def _closed(
    parsed: ParsedQuery, tenant: TenantId, lookup: Lookup, datasets: Datasets
) -> tuple[Rewritten, tuple[tuple[str, str], ...]]:
    """Expand a view so that none of its names can refer to the query that reads it.

    Also return the name and type of each column. In QUALIFY, DuckDB prefers a column of an
    enclosing query to an alias, so such an alias is replaced with its expression.
    """
    outer = frozenset[str]()
    for _ in range(_MAX_ALIAS_DEPTH):
        tables = [lookup(reference) for reference in parsed.tables]
        rewritten = rewrite(parsed, tables)
        described = result_types(rewritten.sql, tenant, datasets)
        words = frozenset([*parsed.identifiers, *parsed.omitted.words, *value_keywords(parsed)])
        qualified = (one for one in parsed.find_all(exp.Column) if one.table)
        qualifiers = frozenset(folded(one.parts[0].name) for one in qualified)
        if not (outer := outer_names(rewritten.sql, tenant, datasets, words, qualifiers)):
            return rewritten, described
        if not (edits := [*_alias_edits(names_of(parsed, tables), outer)]):
            break
        parsed = parse_definition(apply_edits(parsed.text, edits), tenant)
    raise InvalidQuery(
        f"The name {min(outer)} could refer to a column of the query that reads the view. If it is "
        "an alias in QUALIFY, write its expression instead."
    )


def _alias_edits(names: Names, outer: Set[str]) -> Iterator[Edit]:
    """Yield edits that replace the aliases `outer` in QUALIFY and WINDOW with their expressions."""
    selects = [one for one in names.parsed.find_all(exp.Select) if one.args.get("qualify")]
    text = SplicedText(names.parsed)
    for select in selects:
        scope = SelectScope(select, names)
        # With several SELECTs, a name can be an alias in one and an unknown column in another.
        is_certain = scope.is_known or len(selects) == 1
        parts = clauses_of(select, "qualify", "windows") if is_certain else ()
        for node in (one for part in parts for one in own_nodes(part)):
            # The parameter of a lambda could hide a column of the expression.
            if not isinstance(node, exp.Column) or node.table or node.find_ancestor(exp.Lambda):
                continue
            values = aliased_as(name := folded(node.name), select)
            is_alias = name in outer and len(values) == 1 and not scope.resolve(node)
            if is_alias and (old := span_of(node)) and (new := span_of(values[0])):
                yield Edit(start=old[0], end=old[1], replacement=f"({text.cut(*new)})")


def _allows_guard(names: Names, conditions: Conditions) -> bool:
    """Return whether a guard can repeat the WHERE clause of a view."""
    where = names.parsed.tree.args.get("where")
    return where is None or (fits_guard(where) and conditions.is_leakproof(where.this))


def _check_outer_columns(names: Names) -> None:
    """Reject an unqualified reference from a subquery to a column of an outer query.

    Consider `a IN (SELECT a FROM m)`. If `m` lost its column `a`, the inner `a` would refer to the
    outer query, and the condition would match every row.
    """
    for column, scope in names.bindings.columns.values():
        is_own = column.table or not scope.members or scope.key_of(column) is not None
        if not is_own and (key := scope.find(column)) is not None:
            raise InvalidQuery(
                f"No table in the subquery has a column {column.name!r}. If you meant the column "
                f"of the outer query, write {key[0].name}.{column.name}."
            )


def _copied_columns(names: Names) -> Iterator[tuple[int, Column]]:
    """Yield `(position, dataset column)` for each result column that copies a dataset's column."""
    if not names.bindings.is_complete:
        return
    for at, column in enumerate(names.columns_of(names.parsed.tree.unnest()).columns):
        for place in column.copy_of[:1] if column.type else ():
            yield at, names.at(place)[1]


def _selection(
    names: Names, columns: Sequence[Column], read: Callable[[str], str] = column_value
) -> Selection | None:
    """Return the clauses of a view's SELECT. `read` returns the SQL of a column of its only table.

    Return None if the view does anything other than join, filter and project.
    """
    select, text = names.parsed.tree, SplicedText(names.parsed)
    if not isinstance(select, exp.Select) or len(names.parsed.find_all(exp.Query)) > 1:
        return None
    scope, joins = SelectScope(select, names), select.args.get("joins") or ()

    def value_of(source: Source, name: str) -> str:
        spelling = source.columns[name].spelling
        return f"{quoted(source.name)}.{quoted(spelling)}" if joins else read(spelling)

    found = projection_of(select, names, value_of)
    if found is None or len(found.values) != len(columns) or len(scope.scans) < len(scope.sources):
        return None
    table = names.parsed.tables[0]
    constants = frozenset(folded(columns[index].name) for index in found.constants)
    return Selection(
        source=found.source if joins else text.cut(table.start, table.end),
        values={
            # A bare constant would be a position in GROUP BY, and a bare string has no type yet.
            name: f"CAST({value} AS {column.type})" if name in constants else value
            for column, value in zip(columns, found.values, strict=True)
            for name in [folded(column.name)]
        },
        conditions=found.conditions,
        names=(
            *(name for source in scope.sources for name in source.columns),
            *(source.name for source in scope.sources if joins),
        ),
        is_join=bool(joins),
        constants=constants,
    )
