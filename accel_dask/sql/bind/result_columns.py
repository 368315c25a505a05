"""Derives the names and origins of a query's result columns without running the query."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import replace
from typing import Final

from sqlglot import exp

from accel_dask.model.names import folded
from accel_dask.sql.bind.sources import (
    UNKNOWN_OUTPUT,
    Definition,
    Joined,
    Output,
    OutputColumn,
    Source,
    output_of,
    type_of,
)
from accel_dask.sql.calls import returns_rows
from accel_dask.sql.constants import TIME_TYPES, is_plain_type
from accel_dask.sql.frontends.duckdb.checks import position_of
from accel_dask.sql.frontends.duckdb.implicit_names import has_columns_call
from accel_dask.sql.frontends.duckdb.sized_calls import is_series
from accel_dask.sql.nodes import bare, has_only, unparenthesized
from accel_dask.sql.tree import called
from accel_dask.sql.types import UNKNOWN, Type

Types = Callable[[str], list[Type]]

_WITHOUT_PLAIN_NAME: Final = (exp.AggFunc, exp.Binary, exp.Literal, exp.Cast, exp.TimestampTrunc)
"""The kinds of expression for which DuckDB uses the SQL text as the column name.

For example, the column `sum(x)` is called "sum(x)" unless it has an alias. Such a name is never a
plain identifier.
"""


def selected(select: exp.Select, joined: Joined, types: Types, may_expand: bool) -> Output:
    """Return the output columns of the query `select`.

    `joined` describes the query's FROM clause. `types(name)` must return the types of all table
    columns called `name`. `may_expand` is false if no expression has `COLUMNS`, `unnest`, or a star
    other than that of `count(*)`.
    """
    columns: list[OutputColumn] = []
    is_complete = True
    for item in select.expressions:
        output = _columns_of(item, joined, types, may_expand)
        columns += output.columns
        is_complete = is_complete and output.is_complete
        if not output.are_all:
            return Output(tuple(columns), is_complete=False, are_all=False)
    return output_of(columns, is_complete=is_complete)


def combined(operation: exp.SetOperation, left: Output, right: Output) -> Output:
    """Return the output columns of a UNION, INTERSECT or EXCEPT."""
    # The names come from the left side, so those of the right side need not be known. However,
    # the columns of an incomplete set operation describe only its first branch.
    is_select = isinstance(operation.expression.unnest(), exp.Select)
    is_known = right.are_all if is_select else right.is_complete
    is_paired = left.is_complete and is_known and len(left.columns) == len(right.columns)
    if operation.args.get("by_name") or not is_paired:  # the right side may supply other values
        left = replace(left, columns=tuple(one._replace(copy_of=()) for one in left.columns))
    if operation.args.get("by_name") and left.are_all:
        names = {*left.names, *right.names}
        if "" in names or not right.are_all:  # two columns may have the same name
            return Output(left.columns, is_complete=False, are_all=False)
        more = [
            OutputColumn(column.name, spelling=column.spelling)
            for column in right.columns
            if column.name not in left.names
        ]
        return Output((*left.sealed().columns, *more), is_complete=False)
    if not is_paired:
        return Output(left.columns, is_complete=False, are_all=left.are_all)
    return output_of(
        _union_column(first, second)
        for first, second in zip(left.columns, right.columns, strict=True)
    )


def generated(source: exp.Expr) -> Output:
    """Return the columns of a VALUES list, `range` or `generate_series` in a FROM clause.

    Column aliases, as in `AS t(a, b)`, are not applied.
    """
    rows = source if isinstance(source, exp.Values) else source.this
    if isinstance(rows, exp.Values):
        columns = enumerate(zip(*(row.expressions for row in rows.expressions), strict=False))
        return output_of(OutputColumn.named(f"col{n}")._replace(generators=x) for n, x in columns)
    function, alias = called(rows), folded(source.alias)
    if source.args.get("ordinality"):
        is_named = len(source.alias_column_names) == 2
        return Output((OutputColumn(), OutputColumn())) if is_named else UNKNOWN_OUTPUT
    # In `FROM range(3) AS r`, the column can be referred to as either `r` or `range`.
    words = source.root().find_all(exp.Identifier) if alias else ()
    has_one_name = all(folded(word.name) != function or is_series(word.parent) for word in words)
    column = OutputColumn.named(source.alias or function)._replace(generators=(source,))
    return Output((column,), is_complete=has_one_name)


def ordered_by(by: exp.Expr, names: Iterable[str]) -> list[int]:
    """Return the 1-based positions of the result columns that the sort key `by` refers to.

    `names` lists the lowercase names of the result columns. The returned list is empty if `by` is
    an expression. It has several entries if several columns share the name in `by`. A position such
    as `ORDER BY 9` is returned without checking that the column exists.
    """
    position = position_of(by)
    if position is not None:
        return [position]
    by = unparenthesized(by)
    if not isinstance(by, exp.Column) or by.table:
        return []
    return [place for place, name in enumerate(names, 1) if name == folded(by.name)]


def is_by_all(by: exp.Expr) -> bool:
    """Return whether the sort key `by` stands for all result columns.

    That is true of ALL, and of `*`, `t.*` or `COLUMNS(*)` if the clause has no other key.
    """
    order, star = by.find_ancestor(exp.Order, exp.Tuple), unparenthesized(by)
    star = star.this if type(star) is exp.Columns and has_only(star, "this") else star
    star = star.this if type(star) is exp.Column else star
    is_star = type(star) is exp.Star and has_only(star) and not (order and order.expressions[1:])
    return is_star or (isinstance(by, exp.Var) and by.name.upper() == "ALL")


def _union_column(first: OutputColumn, second: OutputColumn) -> OutputColumn:
    are_known = bool(first.expressions and second.expressions)
    expressions = (*first.expressions, *second.expressions) if are_known else ()
    if first.type != second.type:
        return OutputColumn(first.name, expressions=expressions, spelling=first.spelling)
    is_known = bool(first.origins and second.origins)
    return first._replace(
        is_field=False,
        generators=(),
        definition=None,
        origins=(*first.origins, *second.origins) if is_known else (),
        expressions=expressions,
        copy_of=(*first.copy_of, *second.copy_of) if first.copy_of and second.copy_of else (),
    )


def all_columns(joined: Joined) -> Output:
    """Return the columns that `*` expands to."""
    if joined.star is None or not all(source.output.are_all for source, _ in joined.star):
        return UNKNOWN_OUTPUT
    is_complete = all(source.output.is_complete for source, _ in joined.star)
    return output_of(
        (joined.column(name, key) for name, key in joined.starred()), is_complete=is_complete
    )


def _columns_of(item: exp.Expr, joined: Joined, types: Types, may_expand: bool) -> Output:
    if isinstance(item, exp.Star):
        return _apply_star_modifiers(item, all_columns(joined))
    if isinstance(item, exp.Column) and isinstance(item.this, exp.Star):
        return _apply_star_modifiers(item.this, _qualified_star(item, joined))
    name = item.alias if isinstance(item, exp.Alias) else ""
    inner = unparenthesized(bare(item))
    if isinstance(inner, exp.Column):
        key = joined.key_of(inner)
        spelling = name or joined.spelling_of(inner)
        column = joined.column(folded(inner.name), key)._replace(
            name=folded(spelling), spelling=spelling, expressions=(inner,)
        )
        if key is not None or not inner.table:
            return Output((column,))
        field = joined.field_of(inner)
        kind = field.type if field is not None else UNKNOWN
        return Output((column._replace(type=kind, is_field=not name),))
    if isinstance(item, exp.Aliases) or (may_expand and has_columns_call(item)):
        return UNKNOWN_OUTPUT
    is_plain = isinstance(inner, _WITHOUT_PLAIN_NAME) and not isinstance(inner, exp.Dot)
    special = inner.find(exp.Star, exp.Unnest, exp.Explode) if may_expand else None
    if isinstance(special, exp.Star) and inner.find(exp.Count) is None:
        return UNKNOWN_OUTPUT  # such as `* LIKE 'a%'`
    unnested = next(filter(returns_rows, inner.walk()), None) if may_expand else None
    if unnested is not None and _may_be_several(unnested, types):
        return UNKNOWN_OUTPUT
    definition = Definition(inner, joined)
    column = OutputColumn(folded(name), expressions=(inner,), spelling=name, definition=definition)
    is_single = unnested is None or is_series(unnested.this) or bool(unnested_time(unnested))
    if unnested is inner and has_only(inner, "this") and isinstance(inner.this, exp.Column):
        is_single = bool(element := joined.type_of(inner.this).element) and not element.parts
    return Output((column,), is_complete=is_single and (is_plain or bool(name)))


def unnested_time(node: exp.Expr) -> exp.Expr | None:
    """Return the cast in `unnest(ARRAY(SELECT CAST(...)))`, if its result is a timestamp."""
    match node:
        case exp.Explode(this=exp.Array(expressions=[exp.Select(expressions=[item])])):
            is_time = isinstance(item := bare(item), exp.Cast) and is_plain_type(
                item.to, TIME_TYPES
            )
            return item if is_time and has_only(node, "this") else None
        case _:
            return None


def _may_be_several(unnested: exp.Expr, types: Types) -> bool:
    """Return whether `unnest` might produce several columns, as it does for a struct."""
    if is_series(unnested.this):
        return False
    if isinstance(unnested.this, exp.Array):
        return unnested.find(exp.Struct) is not None
    name = folded(unnested.this.name) if isinstance(unnested.this, exp.Column) else ""
    found = types(name)
    return not found or any(
        not kind.element or any(part.fields for part in kind.walk()) for kind in found
    )


def _qualified_star(item: exp.Column, joined: Joined) -> Output:
    """Return the expansion of `name.*`: the columns of a table or the fields of a struct."""
    found = joined.starred_by(item)
    if isinstance(found, Source):
        return _of_source(found, joined)
    fields = type_of(found).fields if found is not None else ()
    return output_of(OutputColumn.named(field) for field, _ in fields) if fields else UNKNOWN_OUTPUT


def _of_source(source: Source, joined: Joined) -> Output:
    columns = tuple(joined.column(name, (source, name)) for name in source.output.names)
    return Output(columns, source.output.is_complete, source.output.are_all)


def _apply_star_modifiers(star: exp.Expr, columns: Output) -> Output:
    """Apply the EXCLUDE, RENAME and REPLACE clauses of `star` to `columns`."""
    if has_only(star):
        return columns
    without, renamed, replaced = (
        star.args.get(name) or () for name in ("except_", "rename", "replace")
    )
    left_out = {folded(one.name) for one in without}
    is_known = has_only(star, "except_", "rename", "replace") and left_out <= {*columns.names}
    given = {folded(one.this.name): one.alias for one in renamed}
    new = {folded(one.alias): one.alias for one in replaced}
    is_qualified = any(one.text("table") for one in (*without, *(one.this for one in renamed)))
    # DuckDB keeps only one of several replaced columns, and can rename a column without an alias.
    are_unique = all(columns.names.count(name) == 1 for name in (*given, *new))
    if not (is_known and columns.are_all and are_unique) or is_qualified:
        return UNKNOWN_OUTPUT
    return output_of(
        (
            OutputColumn.named(given.get(column.name, new[column.name]))
            if column.name in new
            else column.renamed(given.get(column.name, column.spelling or column.name))
            for column in columns.columns
            if column.name not in left_out
        ),
        is_complete=columns.is_complete and not any(map(returns_rows, star.walk())),
    )
