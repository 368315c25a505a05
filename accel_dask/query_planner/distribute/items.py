"""Rewrites the select list of a SELECT that is split across executors, and names the columns."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from sqlglot import exp

from accel_dask.model.names import folded, quoted
from accel_dask.query_planner.distribute.blocks import Block
from accel_dask.query_planner.distribute.clauses import NotMergeable, span_of
from accel_dask.sql.bind.columns import least_width
from accel_dask.sql.bind.identity import same_expression
from accel_dask.sql.bind.scopes import Key, Names, SelectScope
from accel_dask.sql.frontends.duckdb.implicit_names import (
    UNNAMED_FIELD,
    is_unnamed_field,
    last_name,
)
from accel_dask.sql.nodes import clauses_of, has_only, own_nodes, unparenthesized
from accel_dask.sql.printers.duckdb import SplicedText
from accel_dask.sql.printers.names import derived_name
from accel_dask.sql.tree import Edit

_COLUMN: Final = "accel_c"
_UNKNOWN_NAME: Final = "the name of a result column is unknown (add an alias with AS)"


def is_star(item: exp.Expr) -> bool:
    """Return whether `item` is `*` or `name.*`."""
    return type(item.this if isinstance(item, exp.Column) else item) is exp.Star


def star_columns(item: exp.Expr, select: exp.Select, names: Names) -> list[tuple[str, str]]:
    """Return the SQL and the quoted name of each column that `*` or `name.*` expands to.

    Raises:
        NotMergeable: If the columns or their names are unknown.
    """
    star = item.this if isinstance(item, exp.Column) else item
    scope, excluded = names.bindings.scopes.get(id(select)), clauses_of(star, "except_")
    if scope is None or not has_only(star, "except_") or any(one.text("table") for one in excluded):
        raise NotMergeable("the select list has a * with REPLACE, RENAME or a qualified EXCLUDE")
    sources = [member.source for member in scope.members]
    columns = [*scope.starred()]
    if item is not star:
        named = (one for one in sources if one.name == folded(item.text("table")))
        columns = [(name, (one, name)) for one in named for name in one.output.names]
    left_out, found = {folded(one.name) for one in excluded}, []
    is_known = all(one.output.is_complete for one in sources) and names.columns_of(select).are_all
    if not (columns and is_known):
        raise NotMergeable("the columns that * stands for are unknown")
    for name, key in columns:
        if name not in left_out:
            if not (spelling := scope.column(name, key).spelling):
                raise NotMergeable(_UNKNOWN_NAME)
            table = f"{quoted(key[0].name)}." if key and key[0].name and sources[1:] else ""
            if not table and (key is None or scope.unqualified(name) != key):
                raise NotMergeable(f"the table that {spelling} belongs to cannot be determined")
            found.append((table + quoted(spelling), quoted(spelling)))
    return found


def item_name(item: exp.Expr, scope: SelectScope, text: SplicedText) -> str:
    """Return the quoted name of a result column.

    Raises:
        NotMergeable: If only DuckDB can determine the name.
    """
    if isinstance(item, exp.Alias):
        return quoted(item.alias)
    if (last := last_name(item)) is not None:
        column = last.parent
        return quoted(scope.spelling_of(column) if isinstance(column, exp.Column) else last.name)
    span = span_of(item, text)
    if given := _given_name(span[1], text):
        return given
    name = derived_name(item, text.parsed)
    if name is None:
        raise NotMergeable(_UNKNOWN_NAME)
    return quoted(name)


def check_order(block: Block, names: Sequence[str]) -> None:
    """Check that ORDER BY does not use an ambiguous result column name.

    `names` lists the quoted names of the result columns. Unlike the user's query, the coordinator's
    query gives every column an alias. If two columns share a name, its ORDER BY could therefore
    choose a different one of them than the user's query would.

    Raises:
        NotMergeable: If ORDER BY uses such a name.
    """
    order, items = block.select.args.get("order"), block.select.expressions
    for ordered in order.expressions if order is not None else ():
        by = unparenthesized(ordered.this)
        if not isinstance(by, exp.Column) or by.table:
            continue
        indexes = [n for n, name in enumerate(names) if folded(name) == folded(quoted(by.name))]
        if len(indexes) < 2:
            continue
        same = [items[n] for n in indexes] if len(items) == len(names) else []
        if not same or not all(
            isinstance(item, exp.Column) and same_expression(item, same[0], block.scope)
            for item in same
        ):
            raise NotMergeable("ORDER BY uses a name that several result columns share")


def _given_name(end: int, text: SplicedText) -> str:
    """Return the quoted alias that an earlier edit inserted at the offset `end`, or ''."""
    return next((edit.alias for edit in text.edits if edit.alias and edit.end == end), "")


class SourceWriter:
    """Rewrites a SELECT whose FROM and WHERE clauses are evaluated by other executors.

    In the remaining clauses, each column reference is replaced with the corresponding column of
    those executors' results.
    """

    def __init__(self, block: Block, text: SplicedText, names: Names) -> None:
        self._block = block
        self._text = text
        self._names = names
        self._known: dict[Key, str] = {}
        self.columns: dict[str, exp.Expr] = {}
        """The columns that each executor returns, by their names in its result."""
        self.edits: list[Edit] = []

    def write(self) -> list[str]:
        """Fill in `columns` and `edits`, and return the quoted names of the result columns.

        Raises:
            NotMergeable: If a column or its name cannot be preserved.
        """
        select = self._block.select
        names = [self._write_item(item) for item in select.expressions]
        for clause in select.iter_expressions():
            if clause.arg_key not in {"expressions", "from_", "joins", "where"}:
                self._replace(clause, is_item=isinstance(clause, exp.Group))
        fields = [key for key in self._known if "\0" in key[1]]
        if any((source, name.partition("\0")[0]) in self._known for source, name in fields):
            raise NotMergeable("the query uses both a struct and one of its fields")
        shared = {name for source, name in self._known if not source}
        if any(source and name in shared for source, name in self._known):
            raise NotMergeable("the query refers to a USING column with and without its table")
        return names

    @property
    def width(self) -> int:
        """The minimum size in bytes of each row sent to the coordinator.

        Only the columns of the table that is spread over several executors are counted.
        """
        if (spread := self._block.table) is None:
            return 0
        name = folded(spread.reference.node.alias_or_name)
        names = {column for source, column in self._known if source == name}
        used = [column for column in spread.route.columns if folded(column.name) in names]
        return sum(least_width(column.type) for column in used)

    def _write_item(self, item: exp.Expr) -> str:
        """Rewrite a select-list item and return its quoted name."""
        count = len(self.edits)
        name = item_name(item, self._block.scope, self._text)
        self._replace(item, is_item=True)
        if isinstance(item, exp.Alias) or len(self.edits) == count:
            return name
        span = self._text.span(item)
        assert span is not None
        if isinstance(item, exp.Column):
            own = self.edits.pop()
            self.edits.append(
                Edit(start=own.start, end=own.end, replacement=f"{own.replacement} AS {name}")
            )
        elif not _given_name(span[1], self._text):
            self.edits.append(Edit(start=span[1], end=span[1], replacement=f" AS {name}"))
        return name

    def _replace(self, root: exp.Expr, *, is_item: bool) -> None:
        scope = self._block.scope
        for node in _nodes_outside(root):
            if is_unnamed_field(node):
                raise NotMergeable(UNNAMED_FIELD)
            if isinstance(node, exp.Query):
                if not self._names.is_closed(node):
                    raise NotMergeable("the query has a correlated subquery")
            elif isinstance(node, exp.Star) and not isinstance(node.parent, exp.Count):
                raise NotMergeable("the query selects all columns with *")
            elif isinstance(node, exp.Dot) and not isinstance(node.expression, exp.Identifier):
                # In `name.upper()`, `name` is not parsed as a column, so it cannot be replaced.
                raise NotMergeable("the query calls a function with dot syntax, as in x.lower()")
            elif isinstance(node, exp.Column):
                key = scope.underlying(node)
                is_alias = not node.table and folded(node.name) in scope.aliases
                if key is None and not is_alias:
                    raise NotMergeable(f"{node.name} is not a column of the query's tables")
                if key is not None and is_alias and not is_item and not scope.is_own_alias(node):
                    raise NotMergeable(
                        f"{node.name} is both a column and the alias of another expression"
                    )
                if key is not None:
                    self._replace_column(node, key)

    def _replace_column(self, node: exp.Column, key: Key) -> None:
        span = span_of(node, self._text)
        if key not in self._known:
            # The executor strips this prefix from error messages, so users see the column's name.
            self._known[key] = quoted(f"{_COLUMN}{len(self.columns)}:{node.name}")
            self.columns[self._known[key]] = node
        self.edits.append(Edit(start=span[0], end=span[1], replacement=self._known[key]))


def _nodes_outside(root: exp.Expr) -> Iterator[exp.Expr]:
    """Yield `root` and its descendants. Subqueries are yielded, but their contents are not."""
    for node in own_nodes(root):
        yield node
        yield from (child for child in node.iter_expressions() if isinstance(child, exp.Query))
