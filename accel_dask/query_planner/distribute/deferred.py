"""Finds the parts of FROM and WHERE that only the coordinator can decide.

There are two such parts. A correlated condition needs the row of the enclosing query. An outer join
that preserves a replicated table needs to know whether any executor has a match for a row. In both
cases, the executors send the values on which the decision depends, as additional grouping keys.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from sqlglot import exp

from accel_dask.model.names import folded
from accel_dask.query_planner.distribute.clauses import from_clauses
from accel_dask.query_planner.distribute.gathering import may_be_distinct
from accel_dask.query_planner.distribute.partitioning import Partitioning
from accel_dask.sql.bind.binder import join_type_of
from accel_dask.sql.bind.scopes import Names, SelectScope
from accel_dask.sql.bind.sources import Source, type_of
from accel_dask.sql.frontends.duckdb.implicit_names import is_unnamed_field
from accel_dask.sql.nodes import BASIC_COMPARISONS, clauses_of, conjuncts_of, unparenthesized
from accel_dask.sql.types import Type

_COMPARISONS: Final = (*BASIC_COMPARISONS, exp.Between)


class Deferred(NamedTuple):
    """The decision that a SELECT leaves to the coordinator, if there is one."""

    operands: Sequence[exp.Expr] = ()
    """The expressions on which the decision depends."""
    conditions: Sequence[exp.Expr] = ()
    """The correlated conditions of WHERE."""
    outer_join: exp.Join | None = None
    """The outer join, which the executors evaluate as an inner join."""


def correlation(scope: SelectScope, names: Names) -> Deferred | None:
    """Return the conditions of WHERE that refer to enclosing queries, if they can be deferred."""
    conditions, operands = [], list[exp.Expr]()
    for condition in _conditions(scope):
        outer = [one for one in condition.find_all(exp.Column) if scope.resolve(one) is None]
        if outer and not condition.find(exp.Query):
            # The coordinator's query gives every result column an alias, which could hide a name.
            hidden = names.columns_of(scope.select).names
            if any(folded(one.parts[0].name) in hidden for one in outer):
                return None
            if not all(map(names.bindings.find, outer)):
                return None
            conditions.append(condition)
            operands += _own_operands(condition, scope)
    is_exact = all(_is_exact(names.type_of(one)) and not is_unnamed_field(one) for one in operands)
    return Deferred(operands, conditions) if conditions and is_exact else None


def _own_operands(condition: exp.Expr, scope: SelectScope) -> Iterator[exp.Expr]:
    """Yield the operands of a comparison that read only `scope`, and the other columns of it."""
    is_comparison = isinstance(condition, _COMPARISONS)
    for side in condition.iter_expressions() if is_comparison else [condition]:
        columns = [*side.find_all(exp.Column)]
        own = [one for one in columns if scope.resolve(one)]
        yield from [side] if own and len(own) == len(columns) else own


def outer_join(scope: SelectScope, partitioning: Partitioning, names: Names) -> Deferred | None:
    """Return the outer join that pads the partitioned sources of `scope`, if it can be deferred.

    A preserved row has a match if an executor sends a group with the row's operands. Neither WHERE
    nor a later join may therefore remove the matches and keep a padded row.
    """
    clauses = from_clauses(scope.select)
    kinds = [join_type_of(one) if isinstance(one, exp.Join) else "" for one in clauses]
    if {"LEFT", "RIGHT"}.isdisjoint(kinds):
        return None
    is_replicated = [partitioning.is_replicated(clause.this) for clause in clauses]
    at = is_replicated.index(False) if False in is_replicated else 0
    if kinds[at] == "LEFT":
        preserved, padded = scope.sources[:at], scope.sources[at]
    elif kinds[1] == "RIGHT" and is_replicated[:2] == [False, True]:
        at, padded, preserved = 1, scope.sources[0], scope.sources[1:2]
    else:
        return None
    join = clauses[at]
    assert isinstance(join, exp.Join)
    is_lateral = isinstance(join.this, exp.Subquery) and not names.is_closed(join.this)
    if is_lateral or {*kinds[at + 1 :]} - {"LEFT"}:
        return None
    conditions = _conditions(scope)
    read = {_source_of(one, names) for part in conditions for one in part.find_all(exp.Column)}
    reads_only_preserved = read.isdisjoint({None, *scope.sources} - {*preserved})
    if not (reads_only_preserved or any(names.rejects_nulls(one, padded) for one in conditions)):
        return None
    operands = _join_operands(join, preserved, padded, scope, names)
    return Deferred(operands, outer_join=join) if operands else None


def _join_operands(
    join: exp.Join, preserved: Sequence[Source], padded: Source, scope: SelectScope, names: Names
) -> list[exp.Expr]:
    """Return the columns of `preserved` that `join` compares, or nothing if one is uncertain."""
    operands = []
    for name in join.args.get("using") or ():
        key = names.bindings.scopes[id(scope.select)].unqualified(folded(name.name))
        if key is None or not _is_exact(type_of(key)) or type_of(key) != type_of((padded, key[1])):
            return []
        same = (one for one in scope.select.find_all(exp.Column) if names.bindings.find(one) == key)
        operands.append(next((one for one in same if one.parent_select is scope.select), name))
    for on in clauses_of(join, "on"):
        for column in on.find_all(exp.Column):
            key = names.bindings.find(column)
            if key is None or on.find(exp.Query):
                return []
            if key[0] in preserved:
                is_same = scope.underlying(column) == (key[0].name, key[1])
                is_exact = _is_exact(names.type_of(column)) or _is_of_series(column, names)
                if not (is_same and is_exact):
                    return []
                operands.append(column)
    return operands


def _conditions(scope: SelectScope) -> list[exp.Expr]:
    return [one for where in clauses_of(scope.select, "where") for one in conjuncts_of(where.this)]


def _source_of(node: exp.Expr, names: Names) -> Source | None:
    key = names.bindings.find(unparenthesized(node))
    return key[0] if key else None


def _is_of_series(column: exp.Expr, names: Names) -> bool:
    """Return whether `column` has the values of a series, which are integers or timestamps."""
    if (key := names.bindings.find(column)) is None:
        return False
    if any(names.bindings.sources.get(id(call.parent)) is key[0] for call in names.parsed.series):
        return True
    copied = key[0].columns[key[1]].expressions if key[1] in key[0].columns else ()
    return len(copied) == 1 and _is_of_series(copied[0], names)


def _is_exact(kind: Type) -> bool:
    """Return whether values of the type `kind` are equal only if they are identical."""
    return bool(kind) and may_be_distinct(iter([kind.name]))
