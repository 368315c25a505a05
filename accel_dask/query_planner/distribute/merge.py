"""Generates the SQL for a SELECT that is computed on several executors (a `Block`).

Each executor runs a partial query, called a part, on its own shards. The coordinating executor runs
the merge query, which combines the results of the parts.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Final

from sqlglot import exp

from accel_dask.model.names import folded, quoted
from accel_dask.query_planner.distribute.aggregates import aggregate_of
from accel_dask.query_planner.distribute.blocks import (
    Block,
    BlockKind,
    NotMergeable,
    from_clauses,
    group_elements,
    group_key,
    span_of,
    value_parts,
)
from accel_dask.query_planner.distribute.gathering import is_for_existence
from accel_dask.query_planner.distribute.items import (
    SourceWriter,
    check_order,
    is_star,
    item_name,
    star_names,
)
from accel_dask.query_planner.distribute.limits import enough_rows, is_projection
from accel_dask.query_planner.distribute.templates import Placeholders
from accel_dask.query_planner.distribute.ties import (
    direction_of,
    first_rows,
    tie_breakers,
)
from accel_dask.sql.bind.columns import UsedColumns
from accel_dask.sql.bind.identity import same_expression
from accel_dask.sql.bind.nodes import bare, clauses_of, own_nodes, unparenthesized
from accel_dask.sql.bind.result_columns import is_by_all, ordered_by
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.calls import below, calls_in, distinct_argument, function_of, is_aggregate
from accel_dask.sql.frontends.duckdb.implicit_names import UNNAMED_FIELD, is_unnamed_field
from accel_dask.sql.printers.duckdb import SplicedText, table_edit
from accel_dask.sql.tree import Edit, called

_MAX_DISTINCT: Final = 2
_KEY, _PARTIAL, _ITEM, _ORDER = "accel_k", "accel_p", "accel_c", "accel_o"
_RESERVED: Final = frozenset([_KEY, _PARTIAL, _ITEM, _ORDER, "accel_t", "accel_u"])
"""The names that the generated SQL uses, without the numbers that follow them."""


class Merge:
    """The partial query and the merge query of one SELECT."""

    def __init__(
        self,
        block: Block,
        text: SplicedText,
        names: Names,
        columns: UsedColumns,
        placeholders: Placeholders,
    ) -> None:
        """Write the queries of `block`.

        Raises:
            NotMergeable: If a name or expression cannot be preserved.
        """
        self.block, self._text, self._names = block, text, names
        tables = [
            table_edit(scan.reference, placeholders.table(scan, columns.of(scan)))
            for scan in (block.spread, *block.others)
        ]
        self._part_text = SplicedText(text.parsed, [*text.edits, *tables])
        self._columns: dict[str, str] = {}
        """Maps the name of each column of the partial query to its expression."""
        self._states: dict[str, str] = {}
        """Maps a column that holds an aggregate's state to the SQL that restores the state."""
        self._keys = list(block.keys)
        """The keys of the partial query, which include the arguments of DISTINCT aggregates."""
        self._order: list[tuple[str, str]] = []
        """The sort keys of a query without aggregates, as (in the partial, in the merge query)."""
        self._edits: list[Edit] = []
        """The edits that make the user's expressions read the columns of the partial query."""
        self.width = 0
        """For `BlockKind.SOURCE`, the minimum size in bytes of the spread table's columns in a row.
        """
        self._result_names = {
            BlockKind.ROWS: self._write_rows,
            BlockKind.GROUPS: self._write_groups,
            BlockKind.COMPLETE: self._write_complete,
            BlockKind.SOURCE: self._write_source,
        }[block.kind]()
        check_order(block, self._result_names)
        for word in (*text.parsed.identifiers, *text.parsed.omitted.words):
            if word.partition(":")[0].rstrip("0123456789_") in _RESERVED:
                raise NotMergeable(f"the query uses the name {word}, which is reserved")
        is_unordered = block.kind is BlockKind.ROWS and not self._order
        self._is_distinct = is_unordered and is_for_existence(block.spread, names)
        self.enough_rows = None if self._is_distinct else _enough_rows(block)
        """See `PartInput.enough_rows`."""
        has_result_rows = block.kind in {BlockKind.ROWS, BlockKind.COMPLETE}
        is_limited = has_result_rows and block.limit is not None
        self.part_limit = block.limit if is_limited else self.enough_rows
        self.part_sql = " ".join(self._part_clauses(placeholders))
        """The query that each executor runs on its shards of the spread table."""
        self.received = ", ".join(self._states.get(name, name) for name in self._columns)
        """The select list with which the coordinator reads the results of the parts."""

    def _part_clauses(self, placeholders: Placeholders) -> Iterator[str]:
        block, select, text = self.block, self.block.select, self._part_text
        if block.kind is BlockKind.COMPLETE:
            body = text.cut(*_select_span(select, text, without=("order", "limit", "offset")))
            yield f"SELECT * FROM ({body}) AS accel_t({', '.join(self._columns)})"  # noqa: S608 - the user's text
        else:
            yield "SELECT DISTINCT" if self._is_distinct else "SELECT"
            yield ", ".join(f"{sql} AS {name}" for name, sql in self._columns.items())
            yield text.cut(*_from_span(select, text))
            is_of_rows = block.kind is BlockKind.ROWS
            if is_of_rows and (first := first_rows(select, text, self._names)):
                given = "" if first.where is None else f"({self._part_sql(first.where)}) AND "
                yield f"WHERE {given}{first.condition(text, placeholders)}"
            elif (where := select.args.get("where")) is not None:
                yield self._part_sql(where)
        if self._keys:
            yield f"GROUP BY {', '.join(str(n + 1) for n in range(len(self._keys)))}"
        if self.part_limit is not None:
            if self._order:
                yield f"ORDER BY {', '.join(key for key, _ in self._order)}"
            yield f"LIMIT {self.part_limit}"

    def edits(self, rows: str) -> list[Edit]:
        """Return the edits that turn the SELECT into the merge query.

        `rows` is a query that returns the results of the partial query from all executors. The
        subqueries that the coordinator evaluates must already have been rewritten.
        """
        select, source = self.block.select, f"FROM ({rows}) AS accel_u"
        if self.block.kind is not BlockKind.SOURCE:
            start, end = _select_span(select, self._text)
            return [Edit(start=start, end=end, replacement=" ".join(self._merge_clauses(source)))]
        start, end = _from_span(select, self._text)
        if (where := select.args.get("where")) is not None:
            self._replace_node(where, "")
        return [Edit(start=start, end=end, replacement=source), *self._edits]

    def _merge_clauses(self, source: str) -> Iterator[str]:
        block, select = self.block, self.block.select
        is_grouped = block.kind is BlockKind.GROUPS
        items = map(self._merge_sql, map(bare, select.expressions)) if is_grouped else self._columns
        yield "SELECT" if select.args.get("distinct") is None else "SELECT DISTINCT"
        # The partial query can have more columns, for the sort keys.
        yield ", ".join(f"{a} AS {b}" for a, b in zip(items, self._result_names, strict=False))
        yield source
        if block.has_sets:
            yield self._merge_sql(select.args["group"])
        elif block.keys:
            yield f"GROUP BY {', '.join(f'{_KEY}{n}' for n in range(len(block.keys)))}"
        if is_grouped:
            yield from map(self._merge_sql, clauses_of(select, "having", "qualify", "order"))
            yield from (f", {position}" for position in tie_breakers(select, self._names))
        elif self._order:
            yield f"ORDER BY {', '.join(key for _, key in self._order)}"
        yield from map(self._merge_sql, clauses_of(select, "limit", "offset"))

    def _part_sql(self, node: exp.Expr) -> str:
        return self._part_text.cut(*span_of(node, self._text))

    def _merge_sql(self, node: exp.Expr) -> str:
        return self._text.cut(*span_of(node, self._text), self._edits)

    def _replace_node(self, node: exp.Expr, sql: str) -> None:
        start, end = span_of(node, self._text)
        self._edits.append(Edit(start=start, end=end, replacement=sql))

    # Each of the `_write` methods returns the quoted names of the result columns.

    def _write_rows(self) -> list[str]:
        block, items = self.block, self.block.select.expressions
        if is_star(items[0]) and len(items) == 1:
            # EXISTS (SELECT * ...) reads no columns.
            is_whole = id(block.spread.reference.node) in self._names.bindings.whole
            names = star_names(block) if is_whole else ['"1"']
            expressions = names if is_whole else ["1"]
        elif any(item.find(exp.Star) for item in items):
            raise NotMergeable("* is combined with other columns")
        else:
            names = [item_name(item, block, self._text) for item in items]
            expressions = [self._part_sql(bare(item)) for item in items]
        self._columns = {f"{_ITEM}{number}": sql for number, sql in enumerate(expressions)}
        self._sort(len(names), self._add_sort_column)
        return names

    def _write_complete(self) -> list[str]:
        names: list[str] = []
        for item in self.block.select.expressions:
            if is_star(item):
                names += star_names(self.block)
            elif isinstance(item, exp.Column) and isinstance(item.this, exp.Star):
                raise NotMergeable("the query uses a qualified *, such as t.*")
            else:
                names.append(item_name(item, self.block, self._text))
        self._columns = {f"{_ITEM}{number}": "" for number in range(len(names))}
        self._sort(len(names), self._selected_expression)
        return names

    def _write_source(self) -> list[str]:
        writer = SourceWriter(self.block, self._text, self._names)
        names = writer.write()
        columns = {name: self._part_sql(node) for name, node in writer.columns.items()}
        self._columns = columns or {f"{_ITEM}0": "1"}
        self._edits, self.width = writer.edits, writer.width
        return names

    def _sort(self, count: int, key_of: Callable[[exp.Expr], tuple[str, str]]) -> None:
        """Record the sort keys of a query with `count` result columns.

        `key_of` returns the keys for an expression that is not a result column's name or position.
        """
        select = self.block.select
        for ordered in _sort_elements(select):
            by, direction = ordered.this, direction_of(ordered)
            positions = ordered_by(by, self._names.columns_of(select).order_names)
            if is_by_all(by):
                part = merge = "ALL"
            elif positions and 1 <= positions[0] <= count:
                part = merge = str(positions[0])
            elif positions or isinstance(unparenthesized(by), exp.Literal):
                raise NotMergeable("the query is ordered by a constant that is not a position")
            else:
                part, merge = key_of(by)
            self._order.append((part + direction, merge + direction))
        # Every executor must order tied rows in the same way.
        self._order += [(str(n), str(n)) for n in tie_breakers(select, self._names)]

    def _selected_expression(self, by: exp.Expr) -> tuple[str, str]:
        items = self.block.select.expressions
        for position, item in enumerate(items, 1):
            if not any(map(is_star, items)) and same_expression(bare(item), by, self.block.scope):
                return str(position), str(position)
        raise NotMergeable("an ORDER BY expression is not in the select list")

    def _add_sort_column(self, by: exp.Expr) -> tuple[str, str]:
        if by.find(exp.Query, exp.Star):
            raise NotMergeable("ORDER BY contains a subquery or *")
        for node in own_nodes(by):
            is_unknown = isinstance(node, exp.Column) and self.block.scope.resolve(node) is None
            if is_unknown or self._is_alias(node):
                raise NotMergeable("an ORDER BY expression refers to select-list aliases")
        name = f"{_ORDER}{len(self._columns)}"
        self._columns[name] = self._part_sql(by)
        return str(len(self._columns)), name

    def _write_groups(self) -> list[str]:
        block, select = self.block, self.block.select
        for number, call in enumerate(
            call for part in value_parts(select) for call in calls_in(part)
        ):
            self._add_call(call, f"{_PARTIAL}{number}")
        if any(
            part.find(exp.Query) for part in (*select.expressions, *clauses_of(select, "group"))
        ):
            raise NotMergeable("the select list or GROUP BY of an aggregation contains a subquery")
        keys = {f"{_KEY}{number}": self._part_sql(key) for number, key in enumerate(self._keys)}
        self._columns = keys | self._columns
        if not self._columns:
            raise NotMergeable("the query has neither grouping keys nor aggregates")
        for item in select.expressions:
            self._replace_keys(bare(item), "expressions")
        for clause in clauses_of(select, "having", "qualify"):
            self._replace_keys(clause.this, clause.key)
        for element in group_elements(select.args["group"]) if block.has_sets else ():
            self._replace_node(element, self._key_column(group_key(element, block.scope)))
        for by in (ordered.this for ordered in _sort_elements(select)):
            if id(by) not in self._names.bindings.item_names and not is_by_all(by):
                self._replace_keys(by, "order")
        return [item_name(item, block, self._text) for item in select.expressions]

    def _add_call(self, call: exp.Expr, name: str) -> None:
        """Add the partial results of an aggregate as columns that start with `name`."""
        if call.find(exp.Query):
            raise NotMergeable("an aggregate contains a subquery")
        if (argument := distinct_argument(call)) is not None:
            # The executors group by the argument, and the coordinator aggregates its values.
            first = len(self.block.keys)
            if not self._key_column(argument, slice(first, None)):
                self._keys.append(argument)
            if len(self._keys) - first > _MAX_DISTINCT:
                raise NotMergeable("the query has DISTINCT aggregates over too many expressions")
            self._replace_node(argument, self._key_column(argument, slice(first, None)))
            return
        phases = aggregate_of(call, self._names.type_of)
        if phases is None:
            raise NotMergeable(f"{called(function_of(call))} needs all rows at once")
        pieces = {key: self._part_sql(node) for key, node in phases.nodes.items()}
        names = [name + f"_{n}" * (len(phases.parts) > 1) for n in range(len(phases.parts))]
        for column, template in zip(names, phases.parts, strict=True):
            self._columns[column] = template.format(**pieces)
            if phases.state:
                self._states[column] = f"{phases.state.format(column)} AS {column}"
        self._replace_node(call, phases.final.format(*names))

    def _key_column(self, node: exp.Expr, among: slice | None = None) -> str:
        """Return the column of the partial results that has the key `node`, or '' if none has.

        `among` selects some of `_keys`. By default, these are the keys of the user's query.
        """
        keys, scope = (
            [*enumerate(self._keys)][among or slice(len(self.block.keys))],
            self.block.scope,
        )
        return next((f"{_KEY}{n}" for n, key in keys if same_expression(node, key, scope)), "")

    def _replace_keys(self, root: exp.Expr, clause: str) -> None:
        """Replace the grouping keys in `root` with the key columns of the partial results.

        `clause` is sqlglot's name for the clause that contains `root`.
        """
        pending = [(root, False)]
        while pending:
            node, is_windowed = pending.pop()
            field_name = self._field_name(node) if is_unnamed_field(node) else ""
            node = unparenthesized(node)
            if not is_windowed and is_aggregate(node):
                continue
            if isinstance(node, exp.Literal | exp.Null | exp.Boolean):
                # Such a node can be part of the syntax, as in `IS NULL` or `DECIMAL(9, 2)`.
                if self.block.has_sets and node in map(unparenthesized, self.block.keys):
                    raise NotMergeable("a grouping set contains a constant")
                continue
            if isinstance(node, exp.Query):
                if not self._names.is_closed(node):
                    raise NotMergeable("a subquery refers to the grouping columns")
                continue
            if clause != "expressions" and self._is_alias(node):
                self._check_alias(node, clause)
                continue
            key = self._key_column(node)
            # In HAVING, `x + 1` is not the grouping key `x + 1` if `x` is an alias.
            if key and not (clause == "having" and any(map(self._is_alias, own_nodes(node)))):
                self._replace_node(node, field_name + key)
            elif isinstance(node, exp.Column):
                raise NotMergeable(f"{node.name} is not a grouping key")
            else:
                pending += below(node, is_windowed)

    def _is_alias(self, node: exp.Expr) -> bool:
        """Return whether `node` is a name that the select list gives to another expression."""
        scope = self.block.scope
        is_name = isinstance(node, exp.Column) and not node.table
        return is_name and folded(node.name) in scope.aliases and not scope.is_own_alias(node)

    def _check_alias(self, name: exp.Expr, clause: str) -> None:
        """Check that DuckDB reads `name` as an alias, even if a column has the same name.

        HAVING prefers the alias unless the column is a grouping key. Other clauses prefer the
        column.
        """
        column = self.block.scope.resolve(name)
        is_preferred = clause == "having" and column is not None and column[0] != ""
        if self._key_column(name) or (column is not None and not is_preferred):
            raise NotMergeable(f"{name.name} is both a column and the alias of another expression")

    def _field_name(self, argument: exp.Expr) -> str:
        """Return the prefix `"x" := ` that preserves the field name in `struct_pack(x)`.

        The merge query renames the column `x`. Without the prefix, the field would be renamed too.

        Raises:
            NotMergeable: If the argument is not a plain column.
        """
        scope = self.block.scope
        if scope.column(argument) is None or folded(argument.name) in scope.aliases:
            raise NotMergeable(UNNAMED_FIELD)
        return f"{quoted(argument.name)} := "


def _enough_rows(block: Block) -> int | None:
    """Return the number of rows that satisfy the LIMIT of `block`, or None if it needs all."""
    are_result_rows = {
        BlockKind.ROWS: True,
        BlockKind.COMPLETE: not block.select.args.get("distinct"),
        BlockKind.SOURCE: is_projection(block.select),
        BlockKind.GROUPS: False,
    }
    return enough_rows(block.select) if are_result_rows[block.kind] else None


def _sort_elements(select: exp.Select) -> list[exp.Expr]:
    return [ordered for order in clauses_of(select, "order") for ordered in order.expressions]


def _select_span(
    select: exp.Select, text: SplicedText, without: Sequence[str] = ()
) -> tuple[int, int]:
    """Return the start and end of the SELECT, excluding WITH and the last clauses `without`."""
    start = text.start_of(select)
    assert start is not None
    spans = (text.span(part) for part in select.iter_expressions() if part.arg_key not in without)
    return start, max(span[1] for span in spans if span is not None)


def _from_span(select: exp.Select, text: SplicedText) -> tuple[int, int]:
    spans = [span_of(clause, text) for clause in from_clauses(select)]
    return spans[0][0], max(end for _, end in spans)
