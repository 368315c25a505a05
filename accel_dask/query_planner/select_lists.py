"""Reduces the select list of a SELECT that keeps the first rows of its partitions.

Such a SELECT is often written as `SELECT *, row_number() OVER (...)`, although the statement reads
only a few of the columns. The rewrite expands `*`, and replaces the unread columns with constants,
so that a rollup does not have to store them.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

from sqlglot import exp

from accel_dask.model.names import folded
from accel_dask.query_planner.distribute.clauses import sort_elements
from accel_dask.sql.bind.binder import reads_no_columns
from accel_dask.sql.bind.result_columns import is_by_all, ordered_by
from accel_dask.sql.bind.scopes import Names, SelectScope
from accel_dask.sql.calls import calls_in
from accel_dask.sql.compose import Sql, identifier, listed, number
from accel_dask.sql.frontends.duckdb.clauses import IMPLICIT_ALIAS
from accel_dask.sql.frontends.duckdb.implicit_names import is_part_of_name
from accel_dask.sql.nodes import clauses_of, distinct_keys, may_be_opaque, own_select
from accel_dask.sql.rewrites.inlining import numbers_rows, readers_of, starred
from accel_dask.sql.rewrites.pull_up import Unsafe, replacing, require
from accel_dask.sql.tree import Edit


def select_list_edits(names: Names) -> Iterator[Edit]:
    """Yield the edits for each SELECT with DISTINCT ON or `row_number`."""
    parsed = names.parsed
    for select in parsed.find_all(exp.Select) if names.bindings.is_complete else ():
        if distinct_keys(select) or numbers_rows(select, parsed):
            with suppress(Unsafe):
                yield from _edits(select, names)


def _edits(select: exp.Select, names: Names) -> list[Edit]:
    require(
        not clauses_of(select, "group", "having") and not any(map(calls_in, select.expressions))
    )
    require(not is_part_of_name(select) and not may_be_opaque(names.parsed.nodes))
    columns = [_columns_of(item, select, names) for item in select.expressions]
    read = _read_positions(select, [name for found in columns for name, _ in found], names)
    edits, position = [], 0
    for item, found in zip(select.expressions, columns, strict=True):
        values = [
            sql if position + n in read else Sql("{} AS {}", number(0), identifier(name))
            for n, (name, sql) in enumerate(found)
        ]
        is_copy = item.alias and names.bindings.find(item.this)
        if item.is_star or (is_copy and position not in read):
            edits.append(replacing(item, listed(values)))
        position += len(found)
    return edits


def _columns_of(item: exp.Expr, select: exp.Select, names: Names) -> list[tuple[str, str]]:
    """Return the name of each column of an item. For a star, also return the SQL that reads it."""
    if not item.is_star:
        return [(item.output_name, "")]
    found = list[tuple[str, str]]()
    for key in starred(item, select, names):
        if key is None or not key[0].name or not key[1]:
            raise Unsafe
        name = key[0].columns[key[1]].spelling
        found.append((name, Sql("{}.{}", identifier(key[0].name), identifier(name))))
    return found


def _read_positions(select: exp.Select, columns: list[str], names: Names) -> set[int]:
    """Return the 0-based positions of those result `columns` that the statement might read."""
    columns, on = [*map(folded, columns)], distinct_keys(select)
    keys = [*on, *(ordered.this for ordered in sort_elements(select))]
    named = [*filter(None, columns)]
    # DuckDB renames duplicates, and the ties at a LIMIT are broken by all columns.
    is_whole = len({*named}) < len(named) or clauses_of(select, "limit", "offset")
    is_compared = any(map(is_by_all, keys)) or (select.args.get("distinct") and not on)
    if is_whole or is_compared or not _is_read_by_names(select, names):
        return {*range(len(columns))}
    used = {"", *_mentioned(select, names)}
    positions = {at - 1 for key in keys for at in ordered_by(key, ())}
    return positions.union(at for at, name in enumerate(columns) if name in used)


def _mentioned(select: exp.Select, names: Names) -> Iterator[str]:
    """Yield the folded names that might refer to an input or a result column of `select`."""
    parsed, bindings = names.parsed, names.bindings
    readers = (bindings.sources.get(id(one)) for one in readers_of(select, names))
    sources = {*map(id, readers), *map(id, SelectScope(select, names).sources)}
    for name in parsed.find_all(exp.Identifier):
        key = bindings.find(name.parent) if name.parent else None
        if name.arg_key != "alias" and (key is None or id(key[0]) in sources):
            yield folded(name.name)
    yield from (*parsed.calls, *parsed.omitted.words)


def _is_read_by_names(select: exp.Select, names: Names) -> bool:
    """Return whether `select` is a subquery or CTE whose columns are read only by their names."""
    readers = readers_of(select, names)
    rows = {folded(one.alias_or_name) for one in readers}
    for column, joined in names.bindings.columns.values():
        # Any other name that is no column might stand for a whole row.
        name = folded(column.name)
        is_row = name in rows or IMPLICIT_ALIAS.fullmatch(name)
        is_alias = not column.table and name in joined.aliases and not is_row
        if joined.find(column) is None and not is_alias and not column.is_star:
            return False
    around = filter(None, map(own_select, readers))
    stars = (star for outer in around for star in outer.find_all(exp.Star))
    return (
        bool(readers)
        and all(star.parent_select is select or reads_no_columns(star) for star in stars)
        and not any(join.method for join in names.parsed.find_all(exp.Join))
    )
