"""Generates the SQL for a SELECT that is computed on several executors (a `Block`).

Each executor runs a partial query, called a part, on its own shards. The coordinating executor runs
the merge query, which combines the results of the parts.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Final

from sqlglot import exp

from accel_dask.query_planner.distribute.blocks import Block, BlockKind
from accel_dask.query_planner.distribute.clauses import (
    NotMergeable,
    from_span,
    sort_elements,
    span_of,
)
from accel_dask.query_planner.distribute.deferred import Deferred
from accel_dask.query_planner.distribute.gathering import ignores_duplicates
from accel_dask.query_planner.distribute.items import (
    SourceWriter,
    check_order,
    is_star,
    item_name,
    star_columns,
)
from accel_dask.query_planner.distribute.limits import enough_rows, is_projection
from accel_dask.query_planner.distribute.templates import Placeholders
from accel_dask.query_planner.distribute.thresholds import SCORE, may_be_wanted
from accel_dask.query_planner.distribute.ties import (
    first_rows,
    tie_breakers,
)
from accel_dask.query_planner.distribute.top_groups import (
    BestGroups,
    Selection,
    needed_groups,
    varied_columns,
)
from accel_dask.query_planner.distribute.two_phase import (
    KEY,
    PARTIAL,
    TwoPhaseAggregation,
)
from accel_dask.sql.bind.columns import UsedColumns
from accel_dask.sql.bind.identity import same_expression
from accel_dask.sql.bind.result_columns import is_by_all, ordered_by
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.calls import calls_and_columns
from accel_dask.sql.nodes import Direction, bare, clauses_of, own_nodes, unparenthesized
from accel_dask.sql.printers.duckdb import SplicedText, table_edit
from accel_dask.sql.tree import Edit

_ITEM, _ORDER = "accel_c", "accel_o"
_UNREAD: Final = ([exp.Star()], [exp.Literal.number(1)])
"""The select lists for which EXISTS can return any column."""
_RESERVED: Final = frozenset([KEY, PARTIAL, SCORE, _ITEM, _ORDER, "accel_m", "accel_t", "accel_u"])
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
            for scan in (*block.partitioned, *block.replicated)
        ]
        self._part_text = SplicedText(text.parsed, [*text.edits, *tables, *self._deferring_edits()])
        self._keys = [*block.keys]
        """The grouping keys of the block, followed by the other `Deferred.operands`."""
        self._operands = [*map(self._operand_column, block.deferred.operands)]
        self._columns: dict[str, str] = {}
        """Maps the name of each column of the partial query to its expression."""
        self._states: dict[str, str] = {}
        """Maps a column that holds an aggregate's state to the SQL that restores the state."""
        self._branches: list[list[str]] = []
        """For `BlockKind.GROUPS`, see `TwoPhaseAggregation.branches`."""
        self.key_nodes: list[exp.Expr] = []
        """For `BlockKind.GROUPS`, the expressions by which the partial query groups."""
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
        self._is_distinct = is_unordered and ignores_duplicates(block.select, names)
        self.enough_rows = None if self._is_distinct else _enough_rows(block)
        """See `PartInput.enough_rows`."""
        has_result_rows = block.kind in {BlockKind.ROWS, BlockKind.COMPLETE}
        is_limited = has_result_rows and block.limit is not None
        self.part_limit = block.limit if is_limited else self.enough_rows
        self._with = f"WITH {', '.join(map(self._part_sql, block.ctes))} " * bool(block.ctes)
        self.part_sql = self._with + " ".join(self._part_clauses(placeholders))
        """The query that each executor runs on its shards of the spread table."""
        self.received = ", ".join(self._states.get(name, name) for name in self._columns)
        """The select list with which the coordinator reads the results of the parts."""
        self._padded_sql = self._padded(columns, placeholders) if block.deferred.outer_join else ""

    def _deferring_edits(self) -> Iterator[Edit]:
        """Yield the edits that remove the deferred decision from the partial query."""
        deferred = self.block.deferred
        for start, end in (span_of(one, self._text) for one in deferred.conditions):
            yield Edit(start=start, end=end, replacement="true")
        if (join := deferred.outer_join) is not None:
            start, end = (span_of(node, self._text)[0] for node in (join, join.this))
            yield Edit(start=start, end=end, replacement="JOIN ")

    def _operand_column(self, node: exp.Expr) -> str:
        """Return the column of the partial query for `node`, and add a key if it is new."""
        is_same = [same_expression(key, node, self.block.scope) for key in self._keys]
        self._keys += [] if any(is_same) else [node]
        return f"{KEY}{[*is_same, True].index(True)}"

    def _padded(self, columns: UsedColumns, placeholders: Placeholders) -> str:
        """Return the partial query for the case that the outer join finds no match at all."""
        block = self.block
        tables = [
            table_edit(scan.reference, relation(scan, columns.of(scan)))
            for scans, relation in (
                (block.partitioned, placeholders.no_rows),
                (block.replicated, placeholders.table),
            )
            for scan in scans
        ]
        text = SplicedText(self._text.parsed, [*self._text.edits, *tables])
        ctes = ", ".join(text.cut(*span_of(cte, text)) for cte in block.ctes)
        return f"WITH {ctes} " * bool(ctes) + self._grouped(text)

    def _part_clauses(self, placeholders: Placeholders) -> Iterator[str]:
        block, select, text = self.block, self.block.select, self._part_text
        if block.kind is BlockKind.COMPLETE:
            start, end = _select_span(select, text, without=("order", "limit", "offset"))
            body = text.cut(start, end)
            if more := "".join(f", {sql}" for sql in self._columns.values() if sql):
                at = span_of(select.expressions[-1], text)[1]
                body = text.cut(start, at) + more + text.cut(at, end)
            yield f"SELECT * FROM ({body}) AS accel_t({', '.join(self._columns)})"  # noqa: S608 - the user's text
        elif block.kind is BlockKind.GROUPS:
            yield self._grouped(text)
        else:
            yield "SELECT DISTINCT" if self._is_distinct else "SELECT"
            yield ", ".join(f"{sql} AS {name}" for name, sql in self._columns.items())
            yield text.cut(*from_span(select, text))
            is_of_rows = block.kind is BlockKind.ROWS
            if is_of_rows and (first := first_rows(select, text, self._names)):
                given = "" if first.where is None else f"({self._part_sql(first.where)}) AND "
                yield f"WHERE {given}{first.condition(text, placeholders)}"
            elif (where := select.args.get("where")) is not None:
                yield self._part_sql(where)
        if self.part_limit is not None:
            if self._order:
                yield f"ORDER BY {', '.join(key for key, _ in self._order)}"
            yield f"LIMIT {self.part_limit}"

    def _grouped(self, text: SplicedText, conditions: Sequence[str] = ()) -> str:
        """Return the query for the partial results of the rows that also satisfy `conditions`."""
        keys, branches = [*self._columns][: len(self._keys)], []
        for own in self._branches:
            columns = {
                n: sql if n in keys or n in own else None for n, sql in self._columns.items()
            }
            branches.append(self._branch(text, columns, conditions))
        return " UNION ALL ".join(branches)

    def _branch(
        self, text: SplicedText, columns: Mapping[str, str | None], conditions: Sequence[str] = ()
    ) -> str:
        """Return an aggregation that computes `columns`. Those without SQL are NULL."""
        select = self.block.select
        items = ", ".join(f"{sql or 'NULL'} AS {name}" for name, sql in columns.items())
        keys = [str(at) for at, n in enumerate(columns, 1) if columns[n] and n.startswith(KEY)]
        where = [text.cut(*span_of(clause.this, text)) for clause in clauses_of(select, "where")]
        where = [*(f"({one})" for one in where), *conditions] if conditions else where
        return (
            f"SELECT {items} {text.cut(*from_span(select, text))}"
            + f" WHERE {' AND '.join(where)}" * bool(where)
            + f" GROUP BY {', '.join(keys)}" * bool(keys)
        )

    def selection(self, placeholders: Placeholders) -> Selection | None:
        """Return the means to fetch only some groups, or None if the block might need all."""
        block, names, count = self.block, self._names, len(self.block.keys)
        is_plain = sum(name.startswith(KEY) for name in self._columns) == count
        needed = needed_groups(block, names, self._part_sql, has_row_per_group=is_plain)
        if needed is None or block.deferred != Deferred():
            return None
        scored = wanted = slack = least = ""
        if isinstance(needed, BestGroups):
            columns, slack, least = [*self._columns.items()], needed.slack, needed.least
            with_score = dict(columns if is_plain else columns[:count]) | {SCORE: needed.score}
            candidates = placeholders.add(lambda run: run.candidates)
            # The tests have subqueries. Beside the user's, they can keep DuckDB from turning a
            # cross product into joins. Other keys could fail on rows that WHERE or a join removes.
            has_subquery = any(one.find(exp.Query) for one in clauses_of(block.select, "where"))
            tests = [
                may_be_wanted(columns[at][1], at, candidates)
                for at, key in enumerate(() if has_subquery else block.keys)
                if isinstance(key, exp.Column) and (kind := names.type_of(key)) and not kind.parts
            ]
            scored = self._with + self._branch(self._part_text, with_score)
            wanted = self._with + (
                self._branch(self._part_text, with_score, tests)
                if is_plain
                else self._grouped(self._part_text, tests)
            )
        found = [
            names.table_column(one) for key in block.keys for one in varied_columns(key, names)
        ]
        used = frozenset((placeholders.index(one[0]), one[1].name) for one in found if one)
        templates = map(placeholders.template, (scored, wanted, slack, least))
        return Selection(needed, count, used if all(found) else None, is_plain, *templates)

    def edits(self, rows: str) -> list[Edit]:
        """Return the edits that turn the SELECT into the merge query.

        `rows` is a query that returns the results of the partial query from all executors. The
        subqueries that the coordinator evaluates must already have been rewritten.
        """
        if self._padded_sql:
            equal = (f"accel_t.{n} IS NOT DISTINCT FROM accel_m.{n}" for n in self._operands)
            rows = (
                f"WITH accel_m AS MATERIALIZED ({rows}) FROM accel_m UNION ALL "
                f"FROM ({self._padded_sql}) AS accel_t ANTI JOIN accel_m ON {' AND '.join(equal)}"
            )
        select, source = self.block.select, f"FROM ({rows}) AS accel_u"
        if self.block.kind is not BlockKind.SOURCE:
            start, end = _select_span(select, self._text)
            return [Edit(start=start, end=end, replacement=" ".join(self._merge_clauses(source)))]
        start, end = from_span(select, self._text)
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
        if block.deferred.conditions:
            for operand, name in zip(block.deferred.operands, self._operands, strict=True):
                self._replace_node(operand, name)
            yield f"WHERE ({') AND ('.join(map(self._merge_sql, block.deferred.conditions))})"
        if block.has_sets:
            yield self._merge_sql(select.args["group"])
        elif block.keys:
            yield f"GROUP BY {', '.join(f'{KEY}{n}' for n in range(len(block.keys)))}"
        if is_grouped:
            yield from map(self._merge_sql, clauses_of(select, "having", "qualify"))
            order = [*map(self._merge_sql, sort_elements(select))]
            order += map(str, tie_breakers(select, self._names))
        else:
            order = [key for _, key in self._order]
        if order:
            yield f"ORDER BY {', '.join(order)}"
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
        select = self.block.select
        is_unread = isinstance(select.parent, exp.Exists) and select.expressions in _UNREAD
        columns = [("1", '"1"')] if is_unread else self._result_columns()
        if not (is_unread and self._keys):
            self._columns = {f"{_ITEM}{number}": sql for number, (sql, _) in enumerate(columns)}
        self._columns |= {f"{KEY}{n}": self._part_sql(key) for n, key in enumerate(self._keys)}
        self._sort(len(columns), self._add_sort_column)
        return [name for _, name in columns]

    def _write_complete(self) -> list[str]:
        names = [name for _, name in self._result_columns()]
        self._columns = {f"{_ITEM}{number}": "" for number in range(len(names))}
        self._sort(len(names), self._selected_expression)
        return names

    def _result_columns(self) -> list[tuple[str, str]]:
        """Return the SQL and the quoted name of each result column."""
        block, columns = self.block, list[tuple[str, str]]()
        select = block.select
        for item in select.expressions:
            if is_star(item):
                columns += star_columns(item, select, self._names)
            elif block.kind is BlockKind.ROWS and any(map(is_star, own_nodes(item))):
                raise NotMergeable("* is part of an expression")
            else:
                name = item_name(item, block.scope, self._text)
                columns.append((self._part_sql(bare(item)), name))
        return columns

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
        for ordered in sort_elements(select):
            by, direction = ordered.this, Direction.of(ordered).sql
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
        # Another column must change neither DISTINCT nor GROUP BY ALL.
        parts = calls_and_columns(by)
        is_aggregated = parts and not any(isinstance(part, exp.Column) for part in parts)
        groups = clauses_of(self.block.select, "group")
        is_key = not is_aggregated and any(group.args.get("all") for group in groups)
        if is_key or self.block.select.args.get("distinct"):
            raise NotMergeable("an ORDER BY expression is not in the select list")
        return self._add_sort_column(by)

    def _add_sort_column(self, by: exp.Expr) -> tuple[str, str]:
        if by.find(exp.Query) or any(
            not isinstance(n.parent, exp.Count) for n in by.find_all(exp.Star)
        ):
            raise NotMergeable("ORDER BY contains a subquery or *")
        for node in own_nodes(by):
            is_unknown = isinstance(node, exp.Column) and self.block.scope.resolve(node) is None
            if is_unknown or self.block.scope.names_other_item(node):
                raise NotMergeable("an ORDER BY expression refers to select-list aliases")
        name = f"{_ORDER}{len(self._columns)}"
        self._columns[name] = self._part_sql(by)
        return str(len(self._columns)), name

    def _write_groups(self) -> list[str]:
        block = self.block
        phases = TwoPhaseAggregation(
            block.scope,
            self._keys,
            self._part_text,
            self._names,
            has_values_apart=lambda node: self._keys == block.keys and block.has_values_apart(node),
        )
        self._columns, self.key_nodes = phases.keys | phases.partials, phases.key_nodes
        self._branches, self._states, self._edits = phases.branches, phases.states, phases.edits
        return [item_name(item, block.scope, self._text) for item in block.select.expressions]


def _enough_rows(block: Block) -> int | None:
    """Return the number of rows that satisfy the LIMIT of `block`, or None if it needs all."""
    are_result_rows = {
        BlockKind.ROWS: True,
        BlockKind.COMPLETE: not block.select.args.get("distinct"),
        BlockKind.SOURCE: is_projection(block.select),
        BlockKind.GROUPS: False,
    }
    return enough_rows(block.select) if are_result_rows[block.kind] else None


def _select_span(
    select: exp.Select, text: SplicedText, without: Sequence[str] = ()
) -> tuple[int, int]:
    """Return the start and end of the SELECT, excluding WITH and the last clauses `without`."""
    start = text.start_of(select)
    assert start is not None
    spans = (text.span(part) for part in select.iter_expressions() if part.arg_key not in without)
    return start, max(span[1] for span in spans if span is not None)
