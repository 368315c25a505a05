"""Inlines a table's definition into a SELECT, if doing so does not change the query's result.

Suppose that `v` is defined as `SELECT a * b AS x FROM t WHERE c`. Then `SELECT sum(x) FROM v`
becomes `SELECT sum(a * b) FROM t WHERE c`. After a merge, all columns of the source `t` are in
scope for the user's SQL, including hidden columns. A merge is therefore allowed only if every name
in the SELECT is resolved and keeps its meaning.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from sqlglot import exp

from accel_dask.access import holes
from accel_dask.access.relations import Relation, Selection, column_value
from accel_dask.model.names import folded
from accel_dask.sql.bind.scopes import Names, SelectScope
from accel_dask.sql.compose import Sql, identifier
from accel_dask.sql.frontends.duckdb.clauses import IMPLICIT_ALIAS
from accel_dask.sql.functions.table import CLOCK_WORDS
from accel_dask.sql.nodes import has_only, opaque_part, outermost, own_select
from accel_dask.sql.printers.duckdb import SplicedText, table_edit
from accel_dask.sql.rewrites.inlining import CLAUSES, Inputs, outer_sort_keys, where_offset
from accel_dask.sql.tree import Edit, TableReference, names_function, span_of


class Table:
    """A table name in a statement, together with the table's definition."""

    def __init__(
        self, reference: TableReference, relation: Relation, selection: Selection, names: Names
    ) -> None:
        self.reference: Final = reference
        self.relation: Final = relation
        self.selection: Final = selection
        self.names: Final = names
        self.select: Final = _filtering_select(reference.node, names)
        """The SELECT that reads this table, or None if its WHERE cannot filter the table."""
        unchanged = [
            folded(column.name)
            for column in relation.columns
            if selection.values[folded(column.name)] == column_value(column.name)
        ]
        self.changed_names: Final = frozenset({*selection.names, *selection.values} - {*unchanged})
        """The names whose meaning differs between the table and its source.

        Examples are the names of masked, computed and hidden columns.
        """
        self.has_source_columns: Final = (
            not self.changed_names and tuple(unchanged) == selection.names
        )

    def aliased(self, sql: str) -> str:
        """Return SQL from `selection` with the table's alias filled in."""
        alias = identifier(self.reference.node.alias_or_name)
        return holes.composed(sql, holes.ALIAS, lambda _: alias)

    def value_edit(self, column: exp.Expr, text: SplicedText) -> Edit | None:
        """Return the edit that replaces `column` with the SQL that computes its value.

        Return None if `column` does not refer to a column of this table.
        """
        key = self.names.bindings.find(column)
        if not isinstance(column, exp.Column) or key is None:
            return None
        first, last = text.span(column.parts[0]), text.span(column.parts[-1])
        if key[0].node is not self.reference.node or first is None or last is None:
            return None
        value = self.selection.values.get(key[1])
        return Edit(start=first[0], end=last[1], replacement=value) if value else None


def _filtering_select(table: exp.Table, names: Names) -> exp.Select | None:
    select = own_select(table)
    if select is None or not names.bindings.is_complete or not has_only(select, *CLAUSES):
        return None
    is_certain = SelectScope(select, names).is_plain and names.bindings.keeps_rows(table, select)
    return select if is_certain else None


@dataclass(frozen=True, slots=True)
class Merge:
    """The changes that merge one table into its SELECT."""

    edits: tuple[Edit, ...]
    renaming: tuple[Edit, ...]
    """Further edits, which might change the names of result columns as a side effect.

    A result column without an alias is named after its SQL text, which these edits can change.
    """
    conditions: tuple[str, ...]
    """The conjuncts to add to the SELECT's WHERE clause."""


def merge(table: Table, text: SplicedText) -> Merge | None:
    """Return the changes that merge `table` into its SELECT, or None if they would be unsafe."""
    select, selection = table.select, table.selection
    if select is None or where_offset(select, text) is None:
        return None
    if _may_capture(table, select) or (selection.is_join and not _is_alone(table, select)):
        return None
    values = [] if table.has_source_columns else _values(table, select, text)
    # A column's value may contain the row policy, including its subqueries.
    if values is None or (values and table.relation.mappings):
        return None
    if table.relation.grants and _has_stray_name(table, [edit for _, edit in values], text):
        return None

    source = table_edit(table.reference, selection.source)
    if selection.is_join:
        span = text.span(select.args["from_"])
        assert span is not None
        source = Edit(start=table.reference.start, end=span[1], replacement=selection.source)
    edits, renaming = [source], list[Edit]()
    for column, edit in values:
        sql, is_item = table.aliased(edit.replacement), column.parent is select
        if is_item:
            sql = Sql(
                "{} AS {}", sql, identifier(SelectScope(select, table.names).spelling_of(column))
            )
        (edits if is_item else renaming).append(
            Edit(start=edit.start, end=edit.end, replacement=sql)
        )
    return Merge(tuple(edits), tuple(renaming), tuple(map(table.aliased, selection.conditions)))


def _has_stray_name(table: Table, edits: Sequence[Edit], text: SplicedText) -> bool:
    """Return whether SQL that `edits` leave unchanged could still read a hidden column.

    The SQL could name the column itself, or read the whole row through the table's alias.

    The other checks rely on how the binder resolves names, but DuckDB resolves some differently. As
    a safeguard, this check considers every word of the statement.
    """
    if not table.changed_names:
        return False
    parsed, reference = text.parsed, table.reference
    alias = folded(reference.node.alias_or_name)
    harmless = [
        *(node.args["alias"] for node in parsed.find_all(exp.Alias)),
        *(node.this for node in parsed.find_all(exp.TableAlias) if node.this is not None),
        *(c.this for c in parsed.find_all(exp.Column) if id(c) in table.names.bindings.item_names),
    ]
    skipped = set(map(text.span, harmless))
    replaced = [(edit.start, edit.end) for edit in edits]
    replaced += [(one.start, one.end) for one in parsed.tables]
    for node in parsed.find_all(exp.Identifier):
        name, span = folded(node.name), text.span(node)
        is_qualifier = isinstance(node.parent, exp.Column) and node.arg_key != "this"
        is_suspect = name in table.changed_names or (name == alias and not is_qualifier)
        if not is_suspect or span is None or span in skipped or names_function(node):
            continue
        if not any(first <= span[0] < last for first, last in replaced):
            return True
    # A column takes precedence over a keyword such as `current_date`.
    words = parsed.omitted.operands | CLOCK_WORDS.intersection(parsed.calls)
    return not words.isdisjoint([alias, *table.changed_names])


def _may_capture(table: Table, select: exp.Select) -> bool:
    """Return whether an alias or column in the user's SQL could hide a name in `table`'s SQL.

    A merge would then change the meaning of the table's definition.
    """
    alias = folded(table.reference.node.alias_or_name)
    inner = [grant.inner_names for grant in table.relation.grants if grant.inner_names]
    if any(alias in names or IMPLICIT_ALIAS.fullmatch(alias) for names in inner):
        return True
    return any(map(SelectScope(select, table.names).may_have, table.relation.keywords))


def _is_alone(table: Table, select: exp.Select) -> bool:
    """Return whether FROM contains only the table's name, and optionally an alias after it."""
    node = table.reference.node
    alias = span_of(node.args["alias"].this) if table.reference.has_alias else None
    is_first = alias is None or alias[0] > table.reference.start
    return select.args["from_"].this is node and is_first and not select.args.get("joins")


def _values(
    table: Table, select: exp.Select, text: SplicedText
) -> list[tuple[exp.Column, Edit]] | None:
    """Return the edits that replace masked or computed columns with their SQL.

    Return None if a merge is not safe.
    """
    bindings = table.names.bindings
    if id(table.reference.node) in bindings.whole or opaque_part(select):
        return None
    if any(id(key) not in bindings.item_names for key in outer_sort_keys(select)):
        return None
    values: list[tuple[exp.Column, Edit]] = []
    inputs = Inputs(select, table.names)
    pending: list[exp.Expr] = [one for one in select.iter_expressions() if one.arg_key != "with_"]
    while pending:
        node = pending.pop()
        if id(node) in bindings.item_names or node is table.reference.node:
            continue
        if isinstance(node, exp.Column):
            edit = (
                table.value_edit(node, text) if folded(node.name) in table.changed_names else None
            )
            if edit is not None and inputs.can_replace(node):
                if _is_parenthesized_item(node, select) or not _keeps_groups(node, select, table):
                    return None
                values.append((node, edit))
                continue
        if not _keeps_meaning(node, table):
            return None
        pending += [node.this] if isinstance(node, exp.Alias) else node.iter_expressions()
    return values


def _is_parenthesized_item(column: exp.Column, select: exp.Select) -> bool:
    """Return whether `column` names a result column from inside parentheses, as in `SELECT (x)`."""
    node = outermost(column, exp.Paren).parent
    return node is select and column.parent is not select


def _keeps_groups(column: exp.Column, select: exp.Select, table: Table) -> bool:
    """Return whether `select` forms the same groups after `column` is replaced with its SQL."""
    group = select.args.get("group")
    if group is not None and group.find(exp.Rollup, exp.Cube, exp.GroupingSets):
        # DuckDB treats equal expressions as one grouping key, and sets them to NULL together.
        return False
    if folded(column.name) not in table.selection.constants:
        return True
    # The replacement is a constant, which GROUP BY ALL would skip. Also, an aggregate of only
    # constants and outer columns would belong to the outer query.
    is_by_all = group is not None and bool(group.args.get("all"))
    return not is_by_all and table.names.bindings.scopes[id(select)].outer is None


def _keeps_meaning(node: exp.Expr, table: Table) -> bool:
    """Return whether `node` keeps its meaning when `table` is inlined. Children are not checked."""
    if isinstance(node, exp.Identifier):
        return folded(node.name) not in table.changed_names or (
            node.arg_key == "table" and folded(node.name) not in table.selection.names
        )
    if isinstance(node, exp.Star):
        return isinstance(node.parent, exp.Count)
    if isinstance(node, exp.Dot):
        return False
    if not isinstance(node, exp.Column):
        return True
    is_row = folded(node.name) == folded(table.reference.node.alias_or_name)
    if (key := table.names.bindings.find(node)) is not None:
        # DuckDB falls back to the row if it cannot use a subquery's own column of that name.
        return not is_row or bool(node.table) or key[0].node is table.reference.node
    # For an unknown name, DuckDB's error would suggest hidden columns. The table's own name would
    # refer to the whole row.
    select = node.find_ancestor(exp.Select)
    if select is None or is_row:
        return False
    scope = SelectScope(select, table.names)
    return scope.resolve(node) is not None or (scope.is_known and scope.is_alias(node))
