"""Compiles each SELECT and UNION of a validated statement into a dialect-independent tree."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import lru_cache
from typing import Final

from sqlglot import exp

from accel_dask.errors import QueryError
from accel_dask.model.ids import TenantId
from accel_dask.model.names import folded
from accel_dask.model.tenant import Quota
from accel_dask.sql.bind.result_columns import ordered_by
from accel_dask.sql.fallback import literals
from accel_dask.sql.fallback.coerce import coerced
from accel_dask.sql.fallback.expressions import Reader, with_semijoins
from accel_dask.sql.fallback.from_clause import (
    FromReader,
    Relation,
    Table,
    full_size,
    with_column_names,
)
from accel_dask.sql.fallback.names_in_scope import Correlation, Scope
from accel_dask.sql.fallback.refusals import check_arguments, describe, refuse
from accel_dask.sql.fallback.tree import (
    AGGREGATES,
    Block,
    Derived,
    Grouping,
    Item,
    Join,
    Node,
    OrderKey,
    Output,
    Query,
    UnionBlock,
    contains_aggregate,
    contains_window,
    reads_column,
)
from accel_dask.sql.fallback.windows import with_windows_in_subquery
from accel_dask.sql.frontends.duckdb.checks import position_of
from accel_dask.sql.frontends.duckdb.ctes import cte_of
from accel_dask.sql.frontends.duckdb.parse import parse
from accel_dask.sql.types import NULL, Kind, common_type

NameOf = Callable[[exp.Expr], str]
_SELECT_PARTS: Final = (
    "with_", "expressions", "from_", "joins", "where", "group", "having", "distinct", "order",
    "limit", "offset", "windows", "qualify",
)  # fmt: skip


@dataclass(slots=True)
class AliasGenerator:
    """Generates a unique alias for each relation."""

    last: int = -1

    def next(self) -> str:
        self.last += 1
        return f"t{self.last}"


@dataclass(frozen=True, slots=True)
class QueryReader:
    """Compiles one statement."""

    tables: Mapping[int, Table]
    """Maps the ID of each table node to its dataset."""
    name_of: NameOf
    """A function that returns DuckDB's name for a select-list item without an alias."""
    tenant: str = ""
    parameters: Mapping[int, Node] = field(default_factory=dict)
    numbers: AliasGenerator = field(default_factory=AliasGenerator)

    def read(self, node: exp.Expr, outer: Correlation | None = None) -> Query:
        """Compile a query. If it is a SELECT, its WHERE clause can use the columns of `outer`.

        Raises:
            NotPortable: If the query is outside the portable subset.
        """
        _check_ctes(node.args.get("with_"))
        if isinstance(node, exp.Select):
            return self.select(node, outer)
        if isinstance(node, exp.Union):
            return self.union(node)
        if isinstance(node, exp.Subquery):
            check_arguments(node, "this", "with_", "alias")
            return self.read(node.this, outer)
        return refuse(type(node).__name__.upper())

    def cte(self, node: exp.Table) -> Query | None:
        """Compile the CTE that `node` refers to, or return None if `node` does not refer to a CTE.

        A CTE is compiled again for each reference.
        """
        cte = cte_of(node)
        return None if cte is None else with_column_names(self.read(cte.this), cte)

    def table(self, node: exp.Table) -> Table | None:
        return self.tables.get(id(node))

    def next_alias(self) -> str:
        return self.numbers.next()

    def row_filter(self, table: Table, scope: Scope) -> Node | None:
        """Compile the row filter of a dataset, resolving its column names in `scope`."""
        if table.row_filter is None:
            return None
        try:
            parsed = _parsed_filter(table.row_filter, table.dataset.tenant)
        except QueryError as error:
            return refuse(f"the row filter of {table.dataset}", str(error).rstrip("."))
        check_arguments(parsed, "expressions", "from_", "where")
        where = parsed.args["where"]
        reader = Reader(scope=scope, query_of=self._no_subquery)
        return reader.row_condition(where.this, "a row filter")

    @staticmethod
    def _no_subquery(node: exp.Expr, _: Correlation | None) -> Query:
        return refuse(describe(node), "a row filter cannot contain a subquery")

    def select(self, node: exp.Select, outer: Correlation | None) -> Block:
        check_arguments(node, *_SELECT_PARTS)
        if node.args.get("from_") is None:
            refuse("a SELECT without FROM", "it reads no dataset")
        found = FromReader(self, self._reader).read(node)
        aliases = {
            folded(expression.alias): expression.this
            for expression in node.expressions
            if expression.alias
        }
        group = node.args.get("group")
        reader = self._reader(found.scope)
        reader = replace(reader, aliases=aliases, is_grouped=group is not None)
        where = None
        if (clause := node.args.get("where")) is not None:
            where = with_semijoins(replace(reader, outer=outer).row_condition(clause.this, "WHERE"))
        if _ignores_items(node):
            items = [("one", literals.integer(1))]
        else:
            items = self._items(node, reader)
        clauses = _Clauses(node, reader, items)
        return clauses.block(found.relation, found.joins, where, self.next_alias)

    def _reader(self, scope: Scope) -> Reader:
        return Reader(scope=scope, query_of=self.read, parameters=self.parameters)

    def _items(self, select: exp.Select, reader: Reader) -> list[tuple[str, Node]]:
        items: list[tuple[str, Node]] = []
        for expression in select.expressions:
            if isinstance(expression, exp.Star):
                check_arguments(expression)
                items += reader.scope.star()
            elif isinstance(expression, exp.Column) and isinstance(expression.this, exp.Star):
                check_arguments(expression.this)
                items += reader.scope.star(expression.table)
            else:
                items.append(self._item(expression, reader))
        for name, node in items:
            if node.op == "unread":
                refuse(f"the column {node.text}", "databases represent this type differently")
            if node.type == NULL:
                refuse(
                    f"the column {name}, which is an untyped NULL",
                    "its type is unknown; add a cast",
                )
        return items

    def _item(self, one: exp.Expr, reader: Reader) -> tuple[str, Node]:
        if isinstance(one, exp.Alias):
            check_arguments(one, "this", "alias")
            return one.alias, reader.read(one.this)
        if isinstance(one, exp.Column):
            found = reader.scope.find(one)
            return one.name if found is None else found[0], reader.read(one)
        return self.name_of(one), reader.read(one)

    def union(self, node: exp.Union) -> UnionBlock:
        check_arguments(node, "this", "expression", "distinct", "with_", "order", "limit", "offset")
        branches = [self.read(node.this), self.read(node.expression)]
        counts = {len(branch.outputs) for branch in branches}
        if len(counts) > 1:
            refuse("a UNION of queries with different numbers of columns")
        outputs = []
        for columns in zip(*(branch.outputs for branch in branches), strict=True):
            kind = common_type(column.type for column in columns)
            if not kind.name or (kind.kind is Kind.DECIMAL and len({c.type for c in columns}) > 1):
                refuse(
                    "a UNION of columns with different types",
                    "databases convert them differently; cast them to the same type",
                )
            outputs.append(Output(columns[0].name, kind))
        is_distinct = bool(node.args.get("distinct"))
        if is_distinct and any(output.type.kind is Kind.FLOAT for output in outputs):
            refuse("a UNION of doubles", "it compares doubles for equality; use UNION ALL")
        casted = tuple(self._cast(branch, outputs) for branch in branches)
        block = UnionBlock(casted, tuple(outputs), is_distinct)
        limit, offset = limits(node)
        return replace(block, order=_union_order(node, block), limit=limit, offset=offset)

    def _cast(self, query: Query, outputs: Sequence[Output]) -> Query:
        """Return `query` with its columns cast to the types of `outputs`."""
        if all(ours.type == to.type for ours, to in zip(query.outputs, outputs, strict=True)):
            return query
        alias = self.next_alias()
        items = []
        for index, (ours, to) in enumerate(zip(query.outputs, outputs, strict=True)):
            node = Node("column", ours.type, text=f"{alias}.c{index}", size=full_size(ours.type))
            items.append(Item(f"c{index}", coerced(node, to.type)))
        return Block(Derived(alias, query), (), None, None, tuple(items), tuple(outputs))


@lru_cache(maxsize=256)
def _parsed_filter(row_filter: str, tenant: TenantId) -> exp.Expr:
    return parse(f"FROM t WHERE ({row_filter})", tenant, Quota()).tree


def _ignores_items(select: exp.Select) -> bool:
    """Return whether `select` is a plain `EXISTS (SELECT * ...)`, which needs no columns."""
    clauses = {name for name, value in select.args.items() if value}
    return (
        isinstance(select.parent, exp.Exists)
        and clauses <= {"expressions", "from_", "joins", "where"}
        and all(isinstance(item, exp.Star | exp.Null) for item in select.expressions)
    )


def _check_ctes(with_: exp.With | None) -> None:
    if with_ is None:
        return
    check_arguments(with_, "expressions")
    for cte in with_.expressions:
        check_arguments(cte, "this", "alias", "materialized")


def _union_order(node: exp.Union, block: UnionBlock) -> tuple[OrderKey, ...]:
    order = node.args.get("order")
    keys = []
    for expression in order.expressions if order is not None else ():
        places = ordered_by(expression.this, [folded(output.name) for output in block.outputs])
        if len(places) != 1 or not 1 <= places[0] <= len(block.outputs):
            return refuse(
                f"ORDER BY {describe(expression.this)} after a UNION",
                "the sort key must be a result column",
            )
        keys.append(_key(expression, _output(block, places[0] - 1)))
    if keys and (node.args.get("limit") or node.args.get("offset")):
        known = {key.node for key in keys}
        outputs = (_output(block, position) for position in range(len(block.outputs)))
        keys += [OrderKey(output, False, False) for output in outputs if output not in known]
    return tuple(keys)


def _output(block: UnionBlock, position: int) -> Node:
    return Node("output", block.outputs[position].type, text=f"c{position}")


def limits(node: exp.Expr) -> tuple[int | None, int]:
    """Return the LIMIT and OFFSET of a query."""
    numbers: list[int | None] = []
    for name in ("limit", "offset"):
        part = node.args.get(name)
        if part is None:
            numbers.append(None)
            continue
        check_arguments(part, "this", "expression")
        value = part.expression if part.expression is not None else part.this
        if not isinstance(value, exp.Literal) or value.is_string or not value.this.isdigit():
            refuse(f"{name.upper()} {describe(value)}", "the value must be an integer literal")
        numbers.append(int(value.this))
    return numbers[0], numbers[1] or 0


def _key(ordered: exp.Ordered, node: Node) -> OrderKey:
    check_arguments(ordered, "this", "desc", "nulls_first")
    is_descending = bool(ordered.args.get("desc"))
    return OrderKey(node, is_descending, bool(ordered.args.get("nulls_first")))


class _Clauses:
    """Compiles the GROUP BY, HAVING, ORDER BY and DISTINCT clauses of one SELECT.

    The select list must already be compiled.
    """

    def __init__(
        self, select: exp.Select, reader: Reader, items: Sequence[tuple[str, Node]]
    ) -> None:
        self._select = select
        self._reader = reader
        self._names = [folded(name) for name, _ in items]
        self._outputs = tuple(Output(name, node.type) for name, node in items)
        self._nodes = [node for _, node in items]
        self._keys: list[Item] = []
        self._aggregates: list[Item] = []
        self._alias = ""

    def block(
        self,
        relation: Relation,
        joins: tuple[Join, ...],
        where: Node | None,
        next_alias: Callable[[], str],
    ) -> Block:
        select = self._select
        self._alias = next_alias()
        having = select.args.get("having")
        condition = self._reader.condition(having.this) if having is not None else None
        if condition is not None and contains_window(condition):
            refuse("a window function in HAVING")
        order, qualify = self._order(), self._qualify()
        is_grouped = select.args.get("group") is not None or any(
            contains_aggregate(node)
            for node in (*self._nodes, *(one.node for one in order), qualify)
            if node is not None
        )
        grouping = None
        if is_grouped or condition is not None:
            self._find_keys(select.args.get("group"))
            self._nodes = [self._split(node) for node in self._nodes]
            order = [replace(one, node=self._split(one.node)) for one in order]
            condition = self._split(condition) if condition is not None else None
            qualify = self._split(qualify) if qualify is not None else None
            grouping = Grouping(self._alias, tuple(self._keys), tuple(self._aggregates), condition)
        items = tuple(Item(f"c{index}", node) for index, node in enumerate(self._nodes))
        limit, offset = limits(select)
        block = Block(
            relation=relation,
            joins=joins,
            where=where,
            grouping=grouping,
            items=items,
            outputs=self._outputs,
            is_distinct=self._is_distinct(order),
            order=tuple(order),
            limit=limit,
            offset=offset,
        )
        return with_windows_in_subquery(block, qualify, next_alias)

    def _qualify(self) -> Node | None:
        qualify = self._select.args.get("qualify")
        if qualify is None:
            return None
        self._check_names(qualify.this, "QUALIFY")
        return self._reader.condition(qualify.this)

    def _is_distinct(self, order: list[OrderKey]) -> bool:
        distinct = self._select.args.get("distinct")
        if distinct is None:
            return False
        check_arguments(distinct, "expressions")
        if distinct.args.get("on") or any(not node.is_exact for node in self._nodes):
            refuse("DISTINCT ON, or DISTINCT on doubles that were summed or rounded")
        if any(key.node not in self._nodes for key in order):
            refuse("an ORDER BY expression that is not in the SELECT DISTINCT list")
        return True

    def _order(self) -> list[OrderKey]:
        order = self._select.args.get("order")
        if order is None:
            return []
        check_arguments(order, "expressions", "this")
        first, *others = order.expressions
        if not others and isinstance(first.this, exp.Var) and first.name.upper() == "ALL":
            return [_key(first, node) for node in dict.fromkeys(self._nodes)]
        keys = [_key(one, self._order_node(one.this)) for one in order.expressions]
        if self._select.args.get("limit") or self._select.args.get("offset"):
            # Break ties by the result columns, as the in-memory route does.
            known = {key.node for key in keys}
            more = (
                node for node in dict.fromkeys(self._nodes) if node not in known and node.is_exact
            )
            keys += [OrderKey(one, False, False) for one in more]
        return keys

    def _order_node(self, node: exp.Expr) -> Node:
        found = {self._at(place, "ORDER BY") for place in ordered_by(node, self._names)}
        if len(found) > 1:
            refuse(f"ORDER BY {describe(node)}", "several columns have this name")
        if found:
            return found.pop()
        self._check_names(node, "ORDER BY")
        return self._computed(node, "ORDER BY")

    def _check_names(self, node: exp.Expr, clause: str) -> None:
        for column in node.find_all(exp.Column):
            is_alias = not column.table and folded(column.name) in self._reader.aliases
            if is_alias and self._reader.scope.find(column) is not None:
                refuse(f"{clause} {describe(node)}", f"{column.name} is both a column and an alias")

    def _at(self, number: int, clause: str) -> Node:
        if not 1 <= number <= len(self._nodes):
            refuse(f"{clause} {number}", "there is no such column")
        return self._nodes[number - 1]

    def _find_keys(self, group: exp.Group | None) -> None:
        if group is None:
            return
        check_arguments(group, "expressions", "all")
        nodes = [self._key_node(expression) for expression in group.expressions]
        if group.args.get("all"):
            nodes = [node for node in self._nodes if not contains_aggregate(node)]
            if not all(map(reads_column, nodes)):
                refuse(
                    "GROUP BY ALL with a constant",
                    "databases treat it differently; list the grouping keys",
                )
        for node in dict.fromkeys(nodes):
            if contains_aggregate(node) or contains_window(node) or not node.is_exact:
                refuse("GROUP BY on an aggregate, a window function or doubles that were rounded")
            self._keys.append(Item(f"k{len(self._keys)}", node))

    def _key_node(self, node: exp.Expr) -> Node:
        if (position := position_of(node)) is not None:
            return self._at(position, "GROUP BY")
        return self._computed(node, "GROUP BY")

    def _computed(self, node: exp.Expr, clause: str) -> Node:
        """Compile an expression in GROUP BY or ORDER BY.

        Constants are rejected, because other databases read a constant such as `+1` as a position.
        """
        found = self._reader.read(node)
        if found.op == "literal":
            refuse(f"{clause} {describe(node)}", "the key is a constant")
        return found

    def _split(self, node: Node) -> Node:
        """Rewrite `node` to read its grouping keys and aggregates from the GROUP BY subquery.

        If the subquery lacks one of the aggregates, add that aggregate to the subquery.
        """
        for key in self._keys:
            if key.node == node or _same_but_type(key.node, node):
                return self._reference(key, node)
        if node.op in AGGREGATES:
            for aggregate in self._aggregates:
                if aggregate.node == node:
                    return self._reference(aggregate, node)
            item = Item(f"a{len(self._aggregates)}", node)
            self._aggregates.append(item)
            return self._reference(item, node)
        if node.op in {"exists", "scalar"} and node.args:
            refuse("a correlated subquery that is evaluated after GROUP BY")
        if node.op == "column":
            refuse(f"a column that is neither grouped nor aggregated ({node.type})")
        return replace(node, args=tuple(self._split(argument) for argument in node.args))

    def _reference(self, item: Item, node: Node) -> Node:
        return Node(
            "column",
            node.type,
            text=f"{self._alias}.{item.alias}",
            size=node.size,
            is_exact=node.is_exact,
        )


def _same_but_type(key: Node, node: Node) -> bool:
    """Return whether two integer expressions differ at most in type, such as INTEGER and BIGINT."""
    both_ints = key.type.kind is Kind.INTEGER and node.type.kind is Kind.INTEGER
    return both_ints and replace(key, type=node.type) == node
