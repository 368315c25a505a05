"""Generates the SQL for a SELECT that is computed on several executors (a `Block`).

Each executor runs a partial query, called a part, on its own shards. The coordinating executor runs
the merge query, which combines the results of the parts.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final

from sqlglot import exp

from accel_dask.model.names import folded, quoted
from accel_dask.query_planner.distribute.blocks import (
    Block,
    BlockKind,
    NotMergeable,
    group_elements,
    group_key,
    span_of,
)
from accel_dask.query_planner.distribute.items import (
    SourceWriter,
    check_order,
    is_star,
    item_name,
    star_names,
)
from accel_dask.query_planner.distribute.templates import Placeholders
from accel_dask.query_planner.distribute.ties import (
    FirstRows,
    direction_of,
    first_rows,
    tie_breakers,
)
from accel_dask.sql.bind.columns import UsedColumns
from accel_dask.sql.bind.identity import same_expression
from accel_dask.sql.bind.nodes import bare, own_nodes, unparenthesized
from accel_dask.sql.bind.result_columns import is_by_all, ordered_by
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.calls import below, distinct_argument, is_aggregate
from accel_dask.sql.frontends.duckdb.implicit_names import UNNAMED_FIELD, is_unnamed_field
from accel_dask.sql.printers.duckdb import SplicedText, table_edit
from accel_dask.sql.tree import Edit

_KEY, _PARTIAL, _ITEM, _ORDER = "accel_k", "accel_p", "accel_c", "accel_o"
_RESERVED: Final = frozenset([_KEY, _PARTIAL, _ITEM, _ORDER, "accel_t", "accel_u"])
"""The names that the generated SQL uses, without the numbers that follow them."""


@dataclass(frozen=True, slots=True)
class PartColumn:
    """An output column of a partial query. Each executor runs such a query on its own shards."""

    name: str
    template: str
    """The SQL template of the column's expression.

    Each `{name}` is replaced with a piece of the user's SQL text, as listed in `spans`.
    """
    spans: tuple[tuple[str, tuple[int, int]], ...] = ()
    """For each `{name}` in `template`, the start and end of its replacement in the SQL text."""
    state: str = ""
    """The SQL template that restores an aggregate state from an executor's result.

    `{}` stands for the result. The template is empty if no conversion is needed.
    """

    @classmethod
    def of(cls, name: str, span: tuple[int, int]) -> PartColumn:
        """Return a column whose expression is copied from the range `span` of the SQL text."""
        return cls(name, "{own}", (("own", span),))

    def text(self, spliced: SplicedText) -> str:
        """Return the column as `expression AS name`, for the select list of the partial query."""
        cut = {name: spliced.cut(*span) for name, span in self.spans}
        return f"{self.template.format(**cut)} AS {self.name}"

    @property
    def received(self) -> str:
        """The select-list item with which the coordinator reads the column."""
        return f"{self.state.format(self.name)} AS {self.name}" if self.state else self.name


@dataclass(slots=True)
class Merge:
    """Everything needed to generate the partial queries and the merge query of one SELECT."""

    block: Block
    why: str = ""
    """The reason why the executors must send individual rows instead of partial aggregates, or ''.
    """
    is_distinct: bool = False
    """Whether duplicate rows have no effect on the result, so that executors can remove them."""
    enough_rows: int | None = None
    """The number of rows needed for a LIMIT without ORDER BY, or None if all rows are needed."""
    width: int = 0
    """The minimum size in bytes of each row sent to the coordinator.

    Only the columns of the table that is spread over several executors are counted.
    """
    columns: list[PartColumn] = field(default_factory=list)
    items: list[tuple[str, str]] = field(default_factory=list)
    """The select list of the merge query, as (expression, quoted name). It is unused if the merge
    query computes aggregates.
    """
    names: list[str] = field(default_factory=list)
    """The quoted names of the result columns. Used only if the merge query has aggregates."""
    ties: list[int] = field(default_factory=list)
    """The select-list positions to append to ORDER BY to break ties. They are used only if the
    merge query computes aggregates.
    """
    edits: list[Edit] = field(default_factory=list)
    """The edits that make the merge query read from the executors' partial results."""
    first: FirstRows | None = None
    """A filter with which each executor keeps only the first rows that ORDER BY and LIMIT select.

    It is unused if the merge query computes aggregates.
    """
    order: list[tuple[str, str, str]] = field(default_factory=list)
    """The sort keys, as (key in the partial query, key in the merge query, direction). They are
    unused if the merge query computes aggregates.
    """

    @property
    def part_limit(self) -> int | None:
        """The LIMIT of the partial query, or None if it has none."""
        has_result_rows = self.block.kind in {BlockKind.ROWS, BlockKind.COMPLETE}
        is_limited = has_result_rows and self.block.limit is not None
        return self.block.limit if is_limited else self.enough_rows


def prepare(block: Block, text: SplicedText, names: Names) -> Merge:
    """Prepare the SELECT `block` to run on several executors.

    The returned `Merge` is used to generate the executors' partial queries. It is also used to
    generate the merge query, which combines the partial results.

    Raises:
        NotMergeable: If a name or expression cannot be preserved.
    """
    for word in text.parsed.words:
        if word.partition(":")[0].rstrip("0123456789_") in _RESERVED:
            raise NotMergeable(f"the query uses the name {word}, which is reserved")
    writer = _Writer(block, text, names)
    write = {
        BlockKind.ROWS: writer.rows,
        BlockKind.GROUPS: writer.grouped,
        BlockKind.COMPLETE: writer.complete,
        BlockKind.SOURCE: writer.source,
    }
    merge = write[block.kind]()
    check_order(block, merge.names or [name for _, name in merge.items])
    return merge


def part_sql(
    merge: Merge, text: SplicedText, placeholders: Placeholders, columns: UsedColumns
) -> str:
    """Return the partial query that each executor runs on its shards of the spread table."""
    block, select = merge.block, merge.block.select
    edits = [
        table_edit(scan.reference, placeholders.table(scan, columns.of(scan)))
        for scan in (block.spread, *block.others)
    ]
    spliced = SplicedText(text.parsed, [*text.edits, *edits])
    if block.kind is BlockKind.COMPLETE:
        names = ", ".join(column.name for column in merge.columns)
        body = spliced.cut(*_body_span(block, spliced))
        clauses = [f"SELECT * FROM ({body}) AS accel_t({names})"]  # noqa: S608 - the user's text
    else:
        selected = ", ".join(column.text(spliced) for column in merge.columns)
        select_ = "SELECT DISTINCT" if merge.is_distinct else "SELECT"
        clauses = [f"{select_} {selected}", spliced.cut(*_from_span(select, spliced))]
        if merge.first is not None:
            condition = merge.first.condition(spliced, placeholders)
            given = merge.first.where
            own = f"({spliced.cut(*span_of(given, spliced))}) AND " if given is not None else ""
            clauses.append(f"WHERE {own}{condition}")
        elif (where := select.args.get("where")) is not None:
            clauses.append(spliced.cut(*span_of(where, spliced)))
    if block.kind is BlockKind.GROUPS and block.keys:
        clauses.append(f"GROUP BY {', '.join(str(n + 1) for n in range(len(block.keys)))}")
    if merge.part_limit is not None:
        if merge.order:
            clauses.append("ORDER BY " + ", ".join(f"{by}{how}" for by, _, how in merge.order))
        clauses.append(f"LIMIT {merge.part_limit}")
    return " ".join(clauses)


def merge_edits(merge: Merge, spliced: SplicedText, rows: str) -> list[Edit]:
    """Return the edits that turn the original SELECT into the merge query.

    `rows` is a query that returns the results of the partial query from all executors.
    """
    block, select = merge.block, merge.block.select
    source = f"({rows}) AS accel_u"
    if block.kind is BlockKind.SOURCE:
        return [*_source_edits(block, spliced, source), *merge.edits]
    if block.kind is BlockKind.GROUPS:
        clauses = _grouped_clauses(merge, spliced, source)
    else:
        distinct = "DISTINCT " if select.args.get("distinct") is not None else ""
        items = ", ".join(f"{item} AS {name}" for item, name in merge.items)
        clauses = [f"SELECT {distinct}{items}", f"FROM {source}"]
        if merge.order:
            clauses.append("ORDER BY " + ", ".join(f"{by}{how}" for _, by, how in merge.order))
    clauses += [
        spliced.cut(*span_of(select.args[name], spliced))
        for name in ("limit", "offset")
        if select.args.get(name) is not None
    ]
    start, end = block_span(block, spliced)
    return [Edit(start=start, end=end, replacement=" ".join(clauses))]


def _source_edits(block: Block, text: SplicedText, source: str) -> list[Edit]:
    """Return the edits that make the SELECT read from `source` instead of its FROM and WHERE.

    `source` is the SQL for the combined rows of all executors.
    """
    start, end = _from_span(block.select, text)
    edits = [Edit(start=start, end=end, replacement=f"FROM {source}")]
    if (where := block.select.args.get("where")) is not None:
        start, end = span_of(where, text)
        edits.append(Edit(start=start, end=end, replacement=""))
    return edits


def _grouped_clauses(merge: Merge, spliced: SplicedText, source: str) -> list[str]:
    block, select = merge.block, merge.block.select
    items = [
        f"{spliced.cut(*span_of(bare(item), spliced), merge.edits)} AS {name}"
        for item, name in zip(select.expressions, merge.names, strict=True)
    ]
    distinct = "DISTINCT " if select.args.get("distinct") is not None else ""
    clauses = [f"SELECT {distinct}{', '.join(items)}", f"FROM {source}"]
    shown = len(block.keys) - block.hidden
    if block.has_sets:
        clauses.append(spliced.cut(*span_of(select.args["group"], spliced), merge.edits))
    elif shown:
        clauses.append("GROUP BY " + ", ".join(f"{_KEY}{n}" for n in range(shown)))
    clauses += [
        spliced.cut(*span_of(select.args[name], spliced), merge.edits)
        for name in ("having", "qualify", "order")
        if select.args.get(name) is not None
    ]
    clauses += [f", {position}" for position in merge.ties]
    return clauses


def block_span(block: Block, text: SplicedText) -> tuple[int, int]:
    """Return the start and end of the SELECT, excluding its WITH clause."""
    return _span_of(block.select, text, frozenset())


def _body_span(block: Block, text: SplicedText) -> tuple[int, int]:
    """Return the start and end of the SELECT, excluding WITH, ORDER BY, LIMIT and OFFSET."""
    return _span_of(block.select, text, frozenset(["order", "limit", "offset"]))


def _span_of(select: exp.Select, text: SplicedText, without: frozenset[str]) -> tuple[int, int]:
    start = text.start_of(select)
    assert start is not None
    parts = [*select.expressions, *(select.args.get("joins") or ())]
    parts += [
        value
        for name, value in select.args.items()
        if isinstance(value, exp.Expr) and name not in without
    ]
    spans = [text.span(part) for part in parts if not isinstance(part, exp.Distinct)]
    return start, max(span[1] for span in spans if span is not None)


class _Writer:
    """Builds the `Merge` for one SELECT that is split across executors."""

    def __init__(self, block: Block, text: SplicedText, names: Names) -> None:
        self._block = block
        self._text = text
        self._names = names

    def rows(self) -> Merge:
        merge = Merge(self._block)
        items = self._block.select.expressions
        if is_star(items[0]) and len(items) == 1:
            table = self._block.spread.reference.node
            # EXISTS (SELECT * ...) reads no columns.
            is_whole = id(table) in self._names.bindings.whole
            for number, name in enumerate(star_names(self._block) if is_whole else ["1"]):
                merge.columns.append(
                    PartColumn(f"{_ITEM}{number}", name.replace("{", "{{").replace("}", "}}"))
                )
                merge.items.append((f"{_ITEM}{number}", name if is_whole else '"1"'))
        else:
            for number, item in enumerate(items):
                if isinstance(item, exp.Star) or item.find(exp.Star):
                    raise NotMergeable("* is combined with other columns")
                column = f"{_ITEM}{number}"
                merge.columns.append(PartColumn.of(column, span_of(bare(item), self._text)))
                merge.items.append((column, item_name(item, self._block, self._text)))
        for ordered, how in self._ordered():
            merge.order.append((*self._row_order(merge, ordered.this), how))
        self._break_ties(merge)
        merge.first = first_rows(self._block.select, self._text, self._names)
        return merge

    def complete(self) -> Merge:
        merge = Merge(self._block)
        names: list[str] = []
        for item in self._block.select.expressions:
            if is_star(item):
                names += star_names(self._block)
            elif isinstance(item, exp.Column) and isinstance(item.this, exp.Star):
                raise NotMergeable("the query uses a qualified *, such as t.*")
            else:
                names.append(item_name(item, self._block, self._text))
        merge.columns += [PartColumn(f"{_ITEM}{n}", "") for n in range(len(names))]
        merge.items += [(f"{_ITEM}{n}", name) for n, name in enumerate(names)]
        for ordered, how in self._ordered():
            position = self._selected(ordered.this, len(names)) or self._position_of(ordered.this)
            merge.order.append((position, position, how))
        self._break_ties(merge)
        return merge

    def _break_ties(self, merge: Merge) -> None:
        """Add sort keys so that every executor orders tied rows in the same way."""
        positions = map(str, tie_breakers(self._block.select, self._names))
        merge.order += [(position, position, "") for position in positions]

    def _selected(self, by: exp.Expr, count: int) -> str:
        """Return the select-list position that the sort key `by` refers to, as a string.

        `count` is the number of result columns. Return "ALL" for ORDER BY ALL. Return '' if `by` is
        neither the name nor the position of a result column.

        Raises:
            NotMergeable: If DuckDB would reject the sort key.
        """
        if is_by_all(by):
            return "ALL"
        positions = ordered_by(by, self._names.columns_of(self._block.select).order_names)
        if isinstance(by, exp.Literal) and not positions:
            raise NotMergeable("the query is ordered by a constant")
        if positions and not 1 <= positions[0] <= count:
            raise NotMergeable("an ORDER BY position is not in the select list")
        return str(positions[0]) if positions else ""

    def _position_of(self, by: exp.Expr) -> str:
        """Return the select-list position of the sort expression `by`."""
        items = self._block.select.expressions
        for position, item in enumerate(items, 1):
            if not any(map(is_star, items)) and same_expression(bare(item), by, self._block.scope):
                return str(position)
        raise NotMergeable("an ORDER BY expression is not in the select list")

    def source(self) -> Merge:
        merge = Merge(self._block)
        writer = SourceWriter(self._block, self._text, self._names)
        writer.write()
        merge.columns = [PartColumn.of(name, span) for name, span in writer.columns]
        if not merge.columns:
            merge.columns = [PartColumn(f"{_ITEM}0", "1")]
        merge.edits = writer.edits
        merge.width = writer.width
        return merge

    def _row_order(self, merge: Merge, by: exp.Expr) -> tuple[str, str]:
        """Return the sort key `by` as (key in the partial query, key in the merge query)."""
        if position := self._selected(by, len(merge.items)):
            return position, position
        if by.find(exp.Query, exp.Star):
            raise NotMergeable("ORDER BY contains a subquery or *")
        for node in own_nodes(by):
            is_unknown = isinstance(node, exp.Column) and self._block.scope.resolve(node) is None
            if is_unknown or self._is_alias(node):
                raise NotMergeable("an ORDER BY expression refers to select-list aliases")
        if self._block.select.args.get("distinct") is not None:
            raise NotMergeable("an ORDER BY expression is not in the select list")
        name = f"{_ORDER}{len(merge.columns)}"
        merge.columns.append(PartColumn.of(name, span_of(by, self._text)))
        return str(len(merge.columns)), name

    def grouped(self) -> Merge:
        block = self._block
        merge = Merge(block)
        group = block.select.args.get("group")
        for part in (*block.select.expressions, *([group] if group is not None else [])):
            if part.find(exp.Query):
                raise NotMergeable(
                    "the select list or GROUP BY of an aggregation contains a subquery"
                )
        for number, key in enumerate(block.keys):
            merge.columns.append(PartColumn.of(f"{_KEY}{number}", span_of(key, self._text)))
        for number in range(len(block.calls)):
            self._add_call(merge, number)
        if not merge.columns:
            raise NotMergeable("the query has neither grouping keys nor aggregates")
        merge.ties = tie_breakers(block.select, self._names)
        for item in block.select.expressions:
            merge.names.append(item_name(item, block, self._text))
            self._replace(merge, bare(item), "expressions")
        for name in ("having", "qualify"):
            if (clause := block.select.args.get(name)) is not None:
                self._replace(merge, clause.this, name)
        if group is not None and block.has_sets:
            self._replace_groups(merge, group)
        for ordered, _ in self._ordered():
            by = ordered.this
            if id(by) not in self._names.bindings.item_names and not is_by_all(by):
                self._replace(merge, by, "order")
        return merge

    def _add_call(self, merge: Merge, number: int) -> None:
        call = self._block.calls[number]
        start, end = span_of(call.node, self._text)
        if call.node.find(exp.Query):
            raise NotMergeable("an aggregate contains a subquery")
        if call.phases is None:
            argument = distinct_argument(call.node)
            assert argument is not None
            inside = self._text.span(argument)
            if inside is None or not start < inside[0] <= inside[1] < end:
                raise NotMergeable("the query uses syntax that cannot be rewritten")
            edit = Edit(start=inside[0], end=inside[1], replacement=f"{_KEY}{call.argument}")
            merge.edits.append(edit)
            return
        names = []
        spans = tuple((key, span_of(node, self._text)) for key, node in call.phases.nodes.items())
        for index, template in enumerate(call.phases.parts):
            name = f"{_PARTIAL}{number}" + f"_{index}" * (len(call.phases.parts) > 1)
            names.append(name)
            merge.columns.append(PartColumn(name, template, spans, call.phases.state))
        merge.edits.append(Edit(start=start, end=end, replacement=call.phases.final.format(*names)))

    def _replace_groups(self, merge: Merge, group: exp.Expr) -> None:
        """Rewrite the grouping sets to refer to the key columns of the partial results."""
        for element in group_elements(group):
            start, end = span_of(element, self._text)
            key = self._key_column(group_key(element, self._block.scope))
            merge.edits.append(Edit(start=start, end=end, replacement=key))

    def _key_column(self, node: exp.Expr) -> str:
        """Return the column of the partial results that has the grouping key `node`, or ''."""
        block = self._block
        keys = enumerate(block.keys[: len(block.keys) - block.hidden])
        return next(
            (f"{_KEY}{n}" for n, key in keys if same_expression(node, key, block.scope)), ""
        )

    def _replace(self, merge: Merge, root: exp.Expr, clause: str) -> None:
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
                if self._block.has_sets and node in map(unparenthesized, self._block.keys):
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
                start, end = span_of(node, self._text)
                merge.edits.append(Edit(start=start, end=end, replacement=field_name + key))
            elif isinstance(node, exp.Column):
                raise NotMergeable(f"{node.name} is not a grouping key")
            else:
                pending += below(node, is_windowed)

    def _is_alias(self, node: exp.Expr) -> bool:
        """Return whether `node` is a name that the select list gives to another expression."""
        scope = self._block.scope
        is_name = isinstance(node, exp.Column) and not node.table
        return is_name and folded(node.name) in scope.aliases and not scope.is_own_alias(node)

    def _check_alias(self, name: exp.Expr, clause: str) -> None:
        """Check that DuckDB reads `name` as an alias, even if a column has the same name.

        HAVING prefers the alias unless the column is a grouping key. Other clauses prefer the
        column.
        """
        column = self._block.scope.resolve(name)
        is_preferred = clause == "having" and column is not None and column[0] != ""
        if self._key_column(name) or (column is not None and not is_preferred):
            raise NotMergeable(f"{name.name} is both a column and the alias of another expression")

    def _field_name(self, argument: exp.Expr) -> str:
        """Return the prefix `"x" := ` that preserves the field name in `struct_pack(x)`.

        The merge query renames the column `x`. Without the prefix, the field would be renamed too.

        Raises:
            NotMergeable: If the argument is not a plain column.
        """
        scope = self._block.scope
        if scope.column(argument) is None or folded(argument.name) in scope.aliases:
            raise NotMergeable(UNNAMED_FIELD)
        return f"{quoted(argument.name)} := "

    def _ordered(self) -> list[tuple[exp.Expr, str]]:
        """Return each element of ORDER BY with its direction, such as ` DESC`."""
        order = self._block.select.args.get("order")
        return [] if order is None else [(one, direction_of(one)) for one in order.expressions]


def _from_span(select: exp.Select, text: SplicedText) -> tuple[int, int]:
    start, end = span_of(select.args["from_"], text)
    for join in select.args.get("joins") or ():
        end = max(end, span_of(join, text)[1])
    return start, end
