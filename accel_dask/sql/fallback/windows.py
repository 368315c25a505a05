"""Compiles the OVER clause, and moves window functions into a subquery of their own.

A `window` node has three arguments: the `function`, the `partition` and the `sort`, which consists
of `sort_key` nodes. Its text is the frame clause.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace

from sqlglot import exp

from accel_dask.model.names import folded
from accel_dask.sql.fallback.refusals import check_arguments, describe, refuse
from accel_dask.sql.fallback.tree import (
    AGGREGATES,
    Block,
    Derived,
    Item,
    Node,
    Output,
    contains_aggregate,
    contains_window,
    reads_column,
)
from accel_dask.sql.nodes import Direction
from accel_dask.sql.types import DOUBLE, NULL

Read = Callable[[exp.Expr], Node]
_MAX_OFFSET = 2**31 - 1


@dataclass(frozen=True, slots=True)
class Over:
    """A compiled OVER clause."""

    construct: str
    """The SQL of the whole call, for error messages."""
    partition: Node
    sort: Node
    frame: str
    is_sliding: bool
    """Whether rows leave the frame as it advances."""

    def apply(
        self, name: str, result: Node, *arguments: Node, numbers: tuple[int, ...] = ()
    ) -> Node:
        """Return the call of the window function `name`, with the type and size of `result`."""
        if any(map(contains_window, (*arguments, self.partition, self.sort))):
            refuse(self.construct, "window functions cannot be nested")
        function = Node("function", NULL, arguments, text=name, numbers=numbers)
        return Node(
            "window",
            result.type,
            (function, self.partition, self.sort),
            text=self.frame,
            size=result.size,
            is_exact=result.is_exact,
        )

    def aggregated(self, node: Node) -> Node:
        """Turn the outermost aggregates of `node` into window functions."""
        if node.op not in AGGREGATES:
            return replace(node, args=tuple(map(self.aggregated, node.args)))
        if node.text:
            refuse(self.construct, "not all databases support DISTINCT in a window function")
        if node.op == "sum" and node.type == DOUBLE and self.is_sliding:
            refuse(
                self.construct,
                "some databases subtract the doubles that leave a frame, which loses digits; cast "
                "the values to DECIMAL",
            )
        return self.apply(node.op, node, *node.args)


def over_clause(node: exp.Window, read: Read) -> Over:
    """Compile the OVER clause of `node`, together with the named window that it extends."""
    check_arguments(node, "this", "partition_by", "order", "spec", "alias", "over")
    construct, parts = describe(node), _parts(node)
    partition = [read(key) for key in parts.get("partition_by", ())]
    sort = []
    for key in parts["order"].expressions if "order" in parts else ():
        check_arguments(key, "this", "desc", "nulls_first")
        sort.append(Node("sort_key", NULL, (read(key.this),), direction=Direction.of(key)))
    for key in (*partition, *(one.args[0] for one in sort)):
        if not key.is_exact:
            refuse(construct, "a key is a double whose last digits depend on the database")
        if not (reads_column(key) or contains_aggregate(key)):
            refuse(construct, "a key is a constant")
    frame = _frame(parts["spec"], construct) if "spec" in parts else ""
    if frame and not sort:
        refuse(construct, "without ORDER BY, the frame depends on the order in which rows are read")
    is_sliding = bool(frame) and _bound(parts["spec"], "start")[0] > -math.inf
    keys = Node("partition", NULL, tuple(partition)), Node("sort", NULL, tuple(sort))
    return Over(construct, *keys, frame, is_sliding)


def _parts(node: exp.Window) -> dict[str, exp.Expr]:
    own = {
        name: node.args[name] for name in ("partition_by", "order", "spec") if node.args.get(name)
    }
    if not node.alias:
        return own
    select = node.find_ancestor(exp.Select)
    declared = select.args.get("windows") or () if select is not None else ()
    named = [one for one in declared if folded(one.name) == folded(node.alias)]
    if len(named) != 1 or named[0].alias:
        return refuse(describe(node), "a named window must be declared in full in the same SELECT")
    inherited = _parts(named[0])
    if inherited.keys() & own.keys() or (own and "spec" in inherited):
        refuse(describe(node), "a clause of a named window cannot be overridden")
    return inherited | own


def _frame(spec: exp.Expr, construct: str) -> str:
    check_arguments(spec, "kind", "start", "start_side", "end", "end_side")
    kind = spec.text("kind").upper()
    start, end = _bound(spec, "start"), _bound(spec, "end")
    has_offsets = any(math.isfinite(offset) and offset for offset, _ in (start, end))
    if kind != "ROWS" and (kind != "RANGE" or has_offsets):
        refuse(construct, "only ROWS frames, and RANGE frames without an offset, are supported")
    if start[0] > end[0] or start[0] == math.inf or end[0] == -math.inf:
        refuse(construct, "the frame ends before it starts")
    return f"{kind} BETWEEN {start[1]} AND {end[1]}"


def _bound(spec: exp.Expr, name: str) -> tuple[float, str]:
    """Return a frame bound as its offset from the current row and as SQL."""
    value, side = spec.args.get(name), spec.text(f"{name}_side").upper()
    sign = -1 if side == "PRECEDING" else 1
    if isinstance(value, str) and value.upper() == "UNBOUNDED":
        return sign * math.inf, f"UNBOUNDED {side}"
    count = offset_of(value) if isinstance(value, exp.Expr) else 0
    return sign * count, f"{count} {side}" if count else "CURRENT ROW"


def offset_of(node: exp.Expr) -> int:
    """Return the value of a number of rows, which must be an integer literal."""
    is_integer = isinstance(node, exp.Literal) and not node.is_string and node.this.isdecimal()
    if not is_integer or int(node.this) > _MAX_OFFSET:
        refuse(f"{describe(node)} as a number of rows", "the value must be an integer literal")
    return int(node.this)


def with_windows_in_subquery(
    block: Block, qualify: Node | None, next_alias: Callable[[], str]
) -> Block:
    """Return `block` as three nested SELECTs, or unchanged if it has no window functions.

    The innermost SELECT computes the inputs, and the next calls the window functions on plain
    columns. The outermost applies `qualify` and the remaining clauses.
    """
    nodes = [*(item.node for item in block.items), *(key.node for key in block.order)]
    if not any(map(contains_window, nodes if qualify is None else [*nodes, qualify])):
        return block if qualify is None else refuse("QUALIFY without a window function")
    inputs, results = _Columns(next_alias()), _Columns(next_alias())

    def call(node: Node) -> Node:
        if node.op in {"window", "function", "partition", "sort", "sort_key"}:
            return replace(node, args=tuple(map(call, node.args)))
        return inputs.reference(node)

    def outer(node: Node) -> Node:
        if node.op in {"literal", "null"}:
            return node
        if node.op == "window" or not contains_window(node):
            return results.reference(call(node))
        return replace(node, args=tuple(map(outer, node.args)))

    items = tuple(replace(item, node=outer(item.node)) for item in block.items)
    order = tuple(replace(key, node=outer(key.node)) for key in block.order)
    where = outer(qualify) if qualify is not None else None
    if not inputs.nodes:  # count(*) OVER ()
        inputs.reference(Node("null", DOUBLE))
    rows = Block(block.relation, block.joins, block.where, block.grouping, *_listed(inputs.nodes))
    windows = Block(Derived(inputs.alias, rows), (), None, None, *_listed(results.nodes))
    return replace(
        block,
        relation=Derived(results.alias, windows),
        joins=(),
        where=where,
        grouping=None,
        items=items,
        order=order,
        has_windows=True,
    )


class _Columns:
    """Collects the select list of the subquery called `alias`."""

    def __init__(self, alias: str) -> None:
        self.alias = alias
        self.nodes: list[Node] = []

    def reference(self, node: Node) -> Node:
        """Add `node` if it is new, and return the column that reads it."""
        if node not in self.nodes:
            self.nodes.append(node)
        text = f"{self.alias}.c{self.nodes.index(node)}"
        return Node("column", node.type, text=text, size=node.size, is_exact=node.is_exact)


def _listed(nodes: Sequence[Node]) -> tuple[tuple[Item, ...], tuple[Output, ...]]:
    items = tuple(Item(f"c{index}", node) for index, node in enumerate(nodes))
    return items, tuple(Output(item.alias, item.node.type) for item in items)
