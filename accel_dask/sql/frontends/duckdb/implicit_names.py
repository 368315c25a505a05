"""Keeps automatic column and field names unchanged when an expression is rewritten.

If a select-list item, a PIVOT aggregate or a `struct_pack` argument has no explicit name, DuckDB
derives a name from its SQL text. Such a name can become part of a value, for example in
`to_json(t)`, UNPIVOT or SUMMARIZE. A rewrite must therefore make the original name explicit.

Sometimes the planner cannot predict the name. It then skips an optional rewrite, or rejects the
query if the rewrite is required.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from sqlglot import exp

from accel_dask.errors import UnsupportedQuery
from accel_dask.model.names import folded
from accel_dask.sql.compose import Sql, identifier
from accel_dask.sql.frontends.duckdb.ctes import cte_of
from accel_dask.sql.nodes import unparenthesized
from accel_dask.sql.printers.duckdb import SplicedText
from accel_dask.sql.printers.names import derived_name
from accel_dask.sql.tree import Edit, ParsedQuery

UNNAMED_FIELD: Final = "struct_pack has an unnamed argument (use struct_pack(name := ...))"
"""The reason to report when an unnamed `struct_pack` argument prevents a rewrite."""

_UNNAMED_SUBQUERY: Final = "unnamed_subquery"
_AROUND_RELATIONS: Final = (exp.From, exp.Join, exp.CTE, exp.Lateral, exp.Summarize)


def is_unnamed_field(node: exp.Expr) -> bool:
    """Return whether `node` is a `struct_pack` argument without a name, as in `struct_pack(x)`.

    DuckDB derives the field name from the argument, so rewriting the argument could rename the
    field. The derived name is hard to predict: its letter case may come from the table, the query
    or an alias. Return False for a lambda parameter, because those are never rewritten.
    """
    call = node.parent
    if node.arg_key != "expressions" or isinstance(node, exp.PropertyEQ | exp.Kwarg):
        return False
    is_method = isinstance(call, exp.Anonymous) and folded(call.name) == "struct_pack"
    return (is_method or isinstance(call, exp.Struct)) and not isinstance(node, exp.Identifier)


def has_columns_call(item: exp.Expr) -> bool:
    """Return whether COLUMNS() expands a select-list item into several named columns."""
    own = item.walk(prune=lambda node: isinstance(node, exp.Query))
    return any(isinstance(node, exp.Columns) for node in own)


def is_part_of_name(node: exp.Expr) -> bool:
    """Return whether DuckDB uses the SQL text of `node` to name a result column or struct field."""
    around: exp.Expr | None = node
    while around is not None:
        if is_unnamed_field(around) or _is_named_by_text(around):
            return True
        around = around.parent
    return False


def can_keep_names(node: exp.Expr, parsed: ParsedQuery) -> bool:
    """Return whether `name_preserving_edits` can exactly keep each name that contains `node`."""
    around: exp.Expr | None = node
    while around is not None:
        if is_unnamed_field(around) or (
            _is_named_by_text(around)
            and (has_columns_call(around) or derived_name(around, parsed) is None)
        ):
            return False
        around = around.parent
    return True


def has_fixed_names(node: exp.Expr, text: SplicedText) -> bool:
    """Return whether `text` has an alias for each result column that is named after `node`."""
    given = {edit.start for edit in text.edits if edit.alias}
    around: exp.Expr | None = node
    while around is not None:
        if _is_named_by_text(around) and (text.span(around) or (0, 0))[1] not in given:
            return False
        around = around.parent
    return True


def subquery_name_edits(text: SplicedText) -> list[Edit]:
    """Return aliases for the result columns that are named after a subquery on a CTE.

    A column whose name cannot be predicted gets none. The gate names those that read a dataset.
    """
    given, edits = {edit.start for edit in text.edits if edit.alias}, []
    for select in text.parsed.find_all(exp.Select) if text.parsed.find_all(exp.CTE) else ():
        for item in filter(_is_named_by_text, select.expressions):
            span = text.span(item)
            is_open = span and span[1] not in given and any(map(cte_of, item.find_all(exp.Table)))
            if span and is_open and (name := derived_name(item, text.parsed)):
                edits.append(_alias_edit(span[1], name))
    return edits


def _alias_edit(end: int, name: str) -> Edit:
    alias = identifier(name)
    return Edit(start=end, end=end, replacement=Sql(" AS {}", alias), alias=alias)


def is_window_part_of_name(select: exp.Select) -> bool:
    """Return whether DuckDB names a result column of `select` after a window of its WINDOW clause.

    For `rank() OVER w`, the name contains the definition of `w`.
    """
    items = filter(_is_named_by_text, select.expressions) if select.args.get("windows") else ()
    return any(window.alias for item in items for window in item.find_all(exp.Window))


def name_preserving_edits(parsed: ParsedQuery, edits: Sequence[Edit]) -> Iterator[Edit]:
    """Yield edits that keep the names of result columns unchanged when `edits` are applied.

    If a column has no alias, DuckDB derives its name from its expression. Editing the expression
    would change that name, so this function yields an edit that appends `AS original_name` to the
    expression. If the original name cannot be predicted, the expression's SQL text is used as the
    alias.

    Raises:
        UnsupportedQuery: If the name cannot be predicted and the result's values might depend on
            the name, as with UNPIVOT.
    """
    text = SplicedText(parsed)
    given = {edit.start for edit in parsed.edits if edit.alias}
    marks = {(mark.start, mark.end) for mark in parsed.marks}
    for owner in parsed.find_all(exp.Select, exp.Pivot) if edits else ():
        for item in filter(_is_named_by_text, owner.expressions):
            span = text.span(item)
            if span is None or span[1] in given:
                continue
            inside = [edit for edit in edits if span[0] <= edit.start and edit.end <= span[1]]
            if not inside or has_columns_call(item):
                continue
            written, last = text.cut(*span), last_name(item)
            last_span = text.span(last) if last is not None else None
            if last_span is not None and all(edit.end <= last_span[0] for edit in inside):
                continue  # only its qualifier changes
            name = last.name if last is not None else derived_name(item, parsed)
            if name is None and _may_use_names(owner):
                raise UnsupportedQuery(
                    f"The column {written[:80]} needs an alias, because the query's result might "
                    "depend on column names (as with UNPIVOT or UNION BY NAME). Name the "
                    "column with AS."
                )
            if name is None and all((edit.start, edit.end) in marks for edit in inside):
                continue  # the edits change at most a parameter number in the name
            yield _alias_edit(span[1], name or written)


def check_field_names(parsed: ParsedQuery, edits: Sequence[Edit]) -> None:
    """Check that applying `edits` does not rename a struct field.

    A field without an explicit name, as in `struct_pack(x)`, is named after its expression.

    Raises:
        UnsupportedQuery: If an edit changes the expression of such a field.
    """
    text = SplicedText(parsed)
    for field in filter(is_unnamed_field, parsed.tree.walk()):
        span = text.span(field)
        if span is not None and any(span[0] <= e.start and e.end <= span[1] for e in edits):
            written = parsed.text[slice(*span)][:80]
            raise UnsupportedQuery(
                f"struct_pack cannot derive a field name from {written} here. Use "
                f"struct_pack(name := {written})."
            )


def last_name(item: exp.Expr) -> exp.Expr | None:
    """Return the last identifier of a column reference, such as `x` in `t.s.x`.

    DuckDB uses this identifier to name the result column. Return None if `item` is not a column
    reference.
    """
    first = item = unparenthesized(item)
    # A Column node has at most four parts. The parser wraps it in a Dot node for each further part.
    while isinstance(first, exp.Dot) and isinstance(first.expression, exp.Identifier):
        first = first.this
    if not isinstance(first, exp.Column):
        return None
    last: exp.Expr = item.this if item is first else item.expression
    return last


def _is_named_by_text(item: exp.Expr) -> bool:
    """Return whether DuckDB derives a column name from the SQL text of `item`.

    This applies to select-list items and PIVOT aggregates that have no alias.
    """
    owner = item.parent
    if item.arg_key != "expressions" or not isinstance(owner, exp.Select | exp.Pivot):
        return False
    # If a PIVOT has only one aggregate, its column names consist of the pivoted values alone.
    if isinstance(owner, exp.Pivot) and (
        owner.unpivot or (owner.fields and len(owner.expressions) == 1)
    ):
        return False
    has_alias = item.alias and not isinstance(item, exp.Window)  # In `f() OVER w`, it is `w`.
    is_star = item.is_star and not isinstance(item, exp.Query)  # `(SELECT * ...)` is one column.
    return not (has_alias or is_star or isinstance(item, exp.Aliases))


def _may_use_names(owner: exp.Expr) -> bool:
    """Return whether the column names of a SELECT or PIVOT may affect the result's values.

    For example, `to_json(t)` includes the names in its JSON, and UNION BY NAME uses them to match
    columns.
    """
    node = owner
    while isinstance(parent := node.parent, exp.Subquery | exp.SetOperation | exp.Table):
        if parent.args.get("by_name"):
            return True
        if node.arg_key == "expression":  # the first branch names the columns
            return False
        node = parent
    if not isinstance(parent, _AROUND_RELATIONS):
        return False
    tree = owner.root()
    tables = {
        folded(alias.name)
        for alias in tree.find_all(exp.TableAlias)
        if not isinstance(alias.parent, exp.Table) or cte_of(alias.parent) is not None
    }
    return any(_uses_names(part, tables) for part in tree.walk())


def _uses_names(node: exp.Expr, tables: set[str]) -> bool:
    """Return whether the value of `node` depends on column names, as in `to_json(t)` or UNPIVOT.

    `tables` contains the names of the statement's subqueries and CTEs.
    """
    match node:
        case exp.Column() | exp.Dot() if isinstance(node.this, exp.Identifier):
            name = folded(node.this.name)
            is_whole = not node.args.get("table") and not isinstance(
                node.expression, exp.Identifier
            )
            return is_whole and (name in tables or name.startswith(_UNNAMED_SUBQUERY))
        case exp.Columns():
            return not isinstance(node.this, exp.Star) or node.find_ancestor(exp.Struct) is not None
        case exp.Star():
            around = node.find_ancestor(exp.Select, exp.Pivot, exp.Count)
            is_unpivoted = isinstance(around, exp.Pivot) and around.unpivot
            return is_unpivoted or isinstance(node.parent, exp.Binary)  # * LIKE 'a%'
        case _:
            return isinstance(node, exp.Summarize) or bool(node.args.get("by_name"))
