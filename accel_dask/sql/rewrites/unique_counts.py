"""Finds the distinct counts that are plain counts if certain columns are unique.

Semantic layers count the rows of a table as `count(DISTINCT id)`, in case a join repeats them. That
needs a hash table of all keys, and no rollup can store it. `count(id)` has the same value if `id`
is unique, and if every join is on a unique column of the joined table.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from sqlglot import exp

from accel_dask.model.names import folded
from accel_dask.sql.bind.scopes import Names, SelectScope
from accel_dask.sql.bind.sources import Key, Source, kind_of
from accel_dask.sql.calls import (
    calls_in,
    distinct_argument,
    returns_rows,
    runs_subquery,
    without_filter,
)
from accel_dask.sql.compose import Sql
from accel_dask.sql.folding import results_of
from accel_dask.sql.frontends.duckdb.implicit_names import can_keep_names
from accel_dask.sql.functions.table import CLOCK_WORDS, RANDOM_FUNCTIONS
from accel_dask.sql.nodes import clauses_of, conditions_of, equated, is_cast
from accel_dask.sql.printers.duckdb import SplicedText
from accel_dask.sql.rewrites.inlining import outer_sort_keys
from accel_dask.sql.tree import Edit, span_of

_MAX_COUNTS: Final = 64
"""Each count is checked against its whole SELECT, so many of them would take too long."""
Column = tuple[int, int]
"""The indexes of one of the statement's tables, and of a column of that table."""


class UniqueCount(NamedTuple):
    """The removal of DISTINCT from one count."""

    edit: Edit
    keys: Sequence[Sequence[Column]]
    """The edit changes no result if each of these lists has a unique column."""


def unique_counts(names: Names) -> Iterator[UniqueCount]:
    """Yield the distinct counts of a column of the first table in FROM."""
    parsed = names.parsed
    distinct = len(parsed.find_all(exp.Distinct))
    if not 0 < distinct <= _MAX_COUNTS or not RANDOM_FUNCTIONS.isdisjoint(parsed.calls):
        return
    text = SplicedText(parsed)
    for select in parsed.find_all(exp.Select):
        # DuckDB matches the sort keys of a UNION with the expressions of its branches.
        if any(id(key) not in names.bindings.item_names for key in outer_sort_keys(select)):
            continue
        scope = SelectScope(select, names)
        parts = clauses_of(select, "expressions", "having", "qualify", "order")
        for count in (without_filter(call) for part in parts for call in calls_in(part)):
            argument = distinct_argument(count) if isinstance(count, exp.Count) else None
            if argument is None or not scope.is_plain or any(map(returns_rows, select.walk())):
                continue
            column = _counted(argument, scope) if can_keep_names(count, parsed) else None
            if column and (span := span_of(count)) and (inner := span_of(argument)):
                sql = Sql("count({})", text.cut(*inner))
                edit = Edit(start=span[0], end=span[1], replacement=sql)
                yield UniqueCount(edit, [[column], *_join_keys(scope)])


def _counted(argument: exp.Expr, scope: SelectScope) -> Column | None:
    """Return the column of the first table if `argument` is either that column or NULL."""
    names, results = scope.names, results_of(argument)
    values = [x for x in results if not isinstance(x.this if is_cast(x) else x, exp.Null)]
    keys = {*map(names.bindings.find, values)}
    if len(keys) != 1 or not scope.sources or names.type_of(argument) != names.type_of(values[0]):
        return None
    return _column(keys.pop(), scope.sources[0], names)


def _join_keys(scope: SelectScope) -> Iterator[list[Column]]:
    """Yield, for each join that can repeat rows, the columns that have one value for each row."""
    for number, join in enumerate(clauses_of(scope.select, "joins"), 1):
        if join.args.get("kind") in {"SEMI", "ANTI"} and join.args.get("side") != "RIGHT":
            continue
        is_plain = join.args.get("side") in {None, "LEFT"} and not join.args.get("method")
        yield [*filter(None, _equated(join, scope, number))] if is_plain else []


def _equated(join: exp.Expr, scope: SelectScope, number: int) -> Iterator[Column | None]:
    """Yield the columns of the source with this `number` that `join` equates with earlier ones.

    A comparison with another kind of type does not count, because a cast can make two keys equal.
    """
    names, earlier, own = scope.names, scope.sources[:number], scope.sources[number]
    # These words can read a column without a column node, as does the receiver in `x.f()`.
    if not CLOCK_WORDS.isdisjoint(own.columns):
        return
    for name in (folded(one.name) for one in join.args.get("using") or ()):
        types = [one.columns[name].type for one in (*earlier, own) if name in one.columns]
        if name in own.columns and len({*map(kind_of, types)}) == 1:
            yield _column((own, name), own, names)
    for left, right, matches_nulls in filter(None, map(equated, conditions_of(join))):
        # A unique column can have several NULLs.
        for key, value in () if matches_nulls else ((left, right), (right, left)):
            inputs = map(names.bindings.find, value.find_all(exp.Column))
            if (
                kind_of(names.type_of(key)) == kind_of(names.type_of(value))
                and all(one and one[0] in earlier for one in inputs)
                and not (runs_subquery(value) or value.find(exp.Collate, exp.Dot))
            ):
                yield _column(names.bindings.find(key), own, names)


def _column(key: Key | None, source: Source, names: Names) -> Column | None:
    """Return the column `key` if it belongs to `source`, and that source is a dataset."""
    if key is None or key[0] is not source or source.node is None:
        return None
    return [*names.scans].index(id(source.node)), source.columns[key[1]].origins[0].place.column
