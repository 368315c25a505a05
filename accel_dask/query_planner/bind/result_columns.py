"""The columns of a query's result, in order, as far as they are plain to see: their names, and
where their values are taken from."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import replace
from typing import Final

from sqlglot import exp

from accel_dask.model.names import folded
from accel_dask.model.type_names import fields_of
from accel_dask.query_planner.bind.nodes import has_only
from accel_dask.query_planner.bind.sources import (
    UNKNOWN_OUTPUT,
    Joined,
    Output,
    OutputColumn,
    Source,
    output_of,
    type_of,
)
from accel_dask.query_planner.gate.grammar import IS_PLUS
from accel_dask.query_planner.gate.names import has_columns_call
from accel_dask.query_planner.gate.sized_calls import called, is_series
from accel_dask.query_planner.gate.statement import position_of

Types = Callable[[str], list[str]]

_WITHOUT_PLAIN_NAME: Final = (exp.AggFunc, exp.Binary, exp.Literal, exp.Cast, exp.TimestampTrunc)
"""The engine names these by their text, which is no plain word."""


def selected(select: exp.Select, joined: Joined, types: Types) -> Output:
    """The columns of `select`, which takes them from `joined`. `types` says those of all
    tables' columns of a name."""
    columns: list[OutputColumn] = []
    is_complete = True
    for item in select.expressions:
        output = _columns_of(item, joined, types)
        columns += output.columns
        is_complete = is_complete and output.is_complete
        if not output.are_all:
            return Output(tuple(columns), is_complete=False, are_all=False)
    return output_of(columns, is_complete=is_complete)


def combined(operation: exp.SetOperation, left: Output, right: Output) -> Output:
    """The columns of a UNION, INTERSECT or EXCEPT."""
    is_complete = left.is_complete and right.is_complete
    is_paired = is_complete and len(left.columns) == len(right.columns)
    if operation.args.get("by_name") or not is_paired:  # the right side may supply other values
        left = replace(left, columns=tuple(one._replace(copy_of=()) for one in left.columns))
    if operation.args.get("by_name") and left.are_all:
        names = {*left.names, *right.names}
        if "" in names or not right.are_all:  # one may be the same as another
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
        _either(ours, theirs) for ours, theirs in zip(left.columns, right.columns, strict=True)
    )


def generated(source: exp.Expr) -> Output:
    """The columns of VALUES or of a series in FROM, before its alias lists others."""
    rows = source if isinstance(source, exp.Values) else source.this
    if isinstance(rows, exp.Values):
        width = len(rows.expressions[0].expressions) if rows.expressions else 0
        return output_of(OutputColumn.named(f"col{place}") for place in range(width))
    function, alias = called(rows), folded(source.alias)
    if source.args.get("ordinality"):
        is_named = len(source.alias_column_names) == 2
        return Output((OutputColumn(), OutputColumn())) if is_named else UNKNOWN_OUTPUT
    # An alias names the column as well, which still answers to the function's name.
    words = source.root().find_all(exp.Identifier) if alias else ()
    has_one_name = all(folded(word.name) != function or is_series(word.parent) for word in words)
    return Output((OutputColumn.named(source.alias or function),), is_complete=has_one_name)


def ordered_by(by: exp.Expr, names: Iterable[str]) -> list[int]:
    """Which columns of a result an element of its ORDER BY stands for, by position or name, from 1:
    there they come before those of tables. Several: they have one name. None: it is an expression.

    `names`: of the result's columns, folded; a position may lie beyond them.
    """
    position = position_of(by)
    if position is not None:
        return [position]
    if not isinstance(by, exp.Column) or by.table:
        return []
    return [place for place, name in enumerate(names, 1) if name == folded(by.name)]


def is_by_all(by: exp.Expr) -> bool:
    """ORDER BY ALL or *, and not by a column of that name."""
    is_star = type(by) is exp.Star and not any(by.args.values())
    return is_star or (isinstance(by, exp.Var) and by.name.upper() == "ALL")


def _either(ours: OutputColumn, theirs: OutputColumn) -> OutputColumn:
    are_known = bool(ours.expressions and theirs.expressions)
    expressions = (*ours.expressions, *theirs.expressions) if are_known else ()
    if ours.type != theirs.type:
        return OutputColumn(ours.name, expressions=expressions, spelling=ours.spelling)
    is_known = bool(ours.origins and theirs.origins)
    return ours._replace(
        is_field=False,
        origins=(*ours.origins, *theirs.origins) if is_known else (),
        expressions=expressions,
        copy_of=(*ours.copy_of, *theirs.copy_of) if ours.copy_of and theirs.copy_of else (),
    )


def all_columns(joined: Joined) -> Output:
    """What `*` is."""
    if joined.star is None or not all(source.output.are_all for source, _ in joined.star):
        return UNKNOWN_OUTPUT
    is_complete = all(source.output.is_complete for source, _ in joined.star)
    return output_of(
        (joined.column(name, key) for name, key in joined.starred()), is_complete=is_complete
    )


def _columns_of(item: exp.Expr, joined: Joined, types: Types) -> Output:
    if isinstance(item, exp.Star):
        return _changed(item, all_columns(joined))
    if isinstance(item, exp.Column) and isinstance(item.this, exp.Star):
        return _changed(item.this, _behind_dot(item, joined))
    name = item.alias if isinstance(item, exp.Alias) else ""
    inner = item.this if isinstance(item, exp.Alias) else item
    while isinstance(inner, exp.Paren) and IS_PLUS not in inner.meta:
        inner = inner.this
    if isinstance(inner, exp.Column):
        key = joined.key_of(inner)
        column = joined.column(folded(inner.name), key).renamed(name or joined.spelling_of(inner))
        column = column._replace(expressions=(inner,))
        if key is not None or not inner.table:
            return Output((column,))
        field = joined.field_of(inner)
        kind = field.type if field is not None else ""
        return Output((column._replace(type=kind, is_field=not name),))
    if isinstance(item, exp.Aliases) or has_columns_call(item):
        return UNKNOWN_OUTPUT
    is_plain = isinstance(inner, _WITHOUT_PLAIN_NAME) and not isinstance(inner, exp.Dot)
    special = inner.find(exp.Star, exp.Unnest, exp.Explode)
    if isinstance(special, exp.Star) and inner.find(exp.Count) is None:
        return UNKNOWN_OUTPUT  # `* LIKE 'a%'`
    unnested = inner.find(exp.Unnest, exp.Explode) if special is not None else None
    if unnested is not None and _may_be_several(unnested, types):
        return UNKNOWN_OUTPUT
    column = OutputColumn(expressions=(inner,)).renamed(name)
    return Output((column,), is_complete=unnested is None and (is_plain or bool(name)))


def _may_be_several(unnested: exp.Expr, types: Types) -> bool:
    """`unnest` makes as many columns as a struct has fields."""
    if is_series(unnested.this):
        return False
    if isinstance(unnested.this, exp.Array):
        return unnested.find(exp.Struct) is not None
    name = folded(unnested.this.name) if isinstance(unnested.this, exp.Column) else ""
    found = types(name)
    return not found or any("STRUCT" in kind or not kind.endswith("]") for kind in found)


def _behind_dot(item: exp.Column, joined: Joined) -> Output:
    """The columns of a table, or the fields of a column."""
    name = folded(item.table)
    sources = [member.source for member in joined.members if member.source.name == name]
    if sources:
        is_own = item.args.get("db") is None or joined.is_own(item, sources[0])
        return _of_source(sources[0], joined) if is_own and len(sources) == 1 else UNKNOWN_OUTPUT
    key = joined.unqualified(name)
    fields = fields_of(type_of(key)) if key is not None else []
    return output_of(OutputColumn.named(field) for field, _ in fields) if fields else UNKNOWN_OUTPUT


def _of_source(source: Source, joined: Joined) -> Output:
    columns = tuple(joined.column(name, (source, name)) for name in source.output.names)
    return Output(columns, source.output.is_complete, source.output.are_all)


def _changed(star: exp.Expr, columns: Output) -> Output:
    """What `*` with its EXCLUDE, RENAME or REPLACE makes of `columns`."""
    if has_only(star):
        return columns
    without, renamed, replaced = (
        star.args.get(name) or () for name in ("except_", "rename", "replace")
    )
    left_out = {folded(one.name) for one in without}
    is_known = has_only(star, "except_", "rename", "replace") and left_out <= {*columns.names}
    if not (is_known and columns.are_all) or any(
        isinstance(one, exp.Column) and one.table for one in without
    ):
        return UNKNOWN_OUTPUT
    given = {folded(one.this.name): one.alias for one in renamed}
    new = {folded(one.alias): one.alias for one in replaced}
    return output_of(
        (
            OutputColumn.named(given.get(column.name, new[column.name]))
            if column.name in new
            else column.renamed(given.get(column.name, column.spelling or column.name))
            for column in columns.columns
            if column.name not in left_out
        ),
        is_complete=columns.is_complete and star.find(exp.Unnest, exp.Explode) is None,
    )
