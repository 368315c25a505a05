"""Breaks ties in `ORDER BY ... LIMIT`, so that results and pages are repeatable.

Without tie-breaking, the order of rows with equal sort keys depends on threads, executors and
replicas. This module appends all result columns to ORDER BY. After that, only identical rows can
tie. However, the extra keys would defeat DuckDB's top-N optimization. To compensate, a query on a
single table gets an extra filter. The filter uses only the first sort key, and discards the rows
that cannot be within the LIMIT.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple

from sqlglot import exp

from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.names import folded, quoted
from accel_dask.query_planner.distribute.aggregates import aggregates_in_subquery
from accel_dask.query_planner.distribute.latest_rows import LIMITS, TYPES, Probe
from accel_dask.query_planner.distribute.templates import Placeholders
from accel_dask.sql.bind.result_columns import is_by_all, ordered_by
from accel_dask.sql.bind.scans import Scan
from accel_dask.sql.bind.scopes import Names, SelectScope
from accel_dask.sql.bind.sources import Output
from accel_dask.sql.calls import calls_in, returns_rows
from accel_dask.sql.functions.table import UNREPEATABLE
from accel_dask.sql.nodes import Direction, limit_of, unparenthesized
from accel_dask.sql.printers.duckdb import SplicedText
from accel_dask.sql.tree import Edit, called
from accel_dask.sql.types import Type

_NOT_ROWS: Final = ("distinct", "group", "having", "joins", "qualify", "sample", "windows")


class FirstRows(NamedTuple):
    """A query of the form `SELECT ... FROM table [WHERE ...] ORDER BY column, ... LIMIT n`."""

    scan: Scan
    column: str
    """The quoted, qualified name of the sort column."""
    key: str
    """The lowercase, unqualified name of the sort column."""
    ordered: exp.Expr
    """The first element of ORDER BY."""
    rows: int
    where: exp.Expr | None

    def columns(self) -> list[Column]:
        """Return the table columns that are used in `self.condition()`."""
        where = self.where
        names = {self.key}
        if where is not None:
            found = where.find_all(exp.Column)
            names |= {folded(part.name) for column in found for part in column.parts}
        return [column for column in self.scan.route.columns if folded(column.name) in names]

    def probe(self) -> Probe | None:
        """Return a `Probe` if the query selects the latest rows. Otherwise return None."""
        columns = self.columns()
        (column,) = (column for column in columns if folded(column.name) == self.key)
        is_latest = self.ordered.args.get("desc") and column.type in TYPES
        is_useful = is_latest and self.rows in LIMITS
        return Probe(self.scan, column, columns, self.rows, self.where) if is_useful else None

    def condition(self, text: SplicedText, placeholders: Placeholders, bound: str = "") -> str:
        """Return a WHERE condition that discards the rows beyond the LIMIT.

        The condition has a subquery that sorts the executor's rows and returns the first
        `self.rows` values of the sort column. A row is kept if its sort column has one of these
        values or is NULL. `bound` is an optional SQL expression for a lower bound on these values.
        """
        where, relation = self.where, placeholders.table(self.scan, self.columns())
        name = quoted(self.scan.reference.node.alias_or_name)
        span = text.span(where) if where is not None else None
        given = text.cut(*span) if span else ""
        if bound:
            bounded = f"({self.column} >= {bound} OR {self.column} IS NULL)"
            given = f"({given}) AND {bounded}" if given else bounded
        filtered = f" WHERE {given}" if given else ""
        keys = (
            f"SELECT {self.column} FROM {relation} AS {name}{filtered} "  # noqa: S608 - quoted names
            f"ORDER BY 1{Direction.of(self.ordered).sql} LIMIT {self.rows}"
        )
        return f"({self.column} IN ({keys}) OR {self.column} IS NULL)"


def tie_edits(text: SplicedText, names: Names) -> Iterator[Edit]:
    """Yield edits that append tie-breaking keys to each ORDER BY that has a LIMIT."""
    for query in text.parsed.find_all(exp.Select, exp.SetOperation):
        more = "".join(f", {position}" for position in tie_breakers(query, names))
        if _may_have_more(query, names):
            more += ", *"
        span = text.span(query.args["order"].expressions[-1]) if more else None
        if span is not None:
            yield Edit(start=span[1], end=span[1], replacement=more)


def first_rows_edits(text: SplicedText, names: Names, placeholders: Placeholders) -> Iterator[Edit]:
    """Yield edits that add `FirstRows.condition` to the WHERE clause of the outermost query.

    The condition discards most rows cheaply, so that few rows have to be sorted.
    """
    tree = text.parsed.tree
    first = first_rows(tree, text, names) if isinstance(tree, exp.Select) else None
    if first is None:
        return
    probe = first.probe()
    bound = probe.sql(text, placeholders) if probe else ""
    if probe and probe.rejects_nulls:
        # DuckDB skips row groups with this comparison only if it is not inside an OR.
        condition = f"{first.column} >= {bound}"
    else:
        condition = first.condition(text, placeholders, bound)
    if first.where is None:
        span = text.span(tree.args["from_"])
        if span is not None:
            yield Edit(start=span[1], end=span[1], replacement=f" WHERE {condition}")
        return
    span = text.span(first.where)
    if span is not None:
        yield Edit(start=span[0], end=span[0], replacement="(")
        yield Edit(start=span[1], end=span[1], replacement=f") AND {condition}")


def tie_breakers(query: exp.Expr, names: Names) -> list[int]:
    """Return the column positions to append to ORDER BY in order to break ties.

    The list is empty if the query has no LIMIT or is already ordered by all result columns.
    """
    if not _is_top_n(query) or _is_by_all(query):
        return []
    columns = names.columns_of(query).order_names
    given = [ordered_by(ordered.this, columns) for ordered in query.args["order"].expressions]
    return [position for position in range(1, len(columns) + 1) if [position] not in given]


def _may_have_more(query: exp.Expr, names: Names) -> bool:
    """Return whether `*` must be appended to ORDER BY to break ties.

    This is needed for a query without aggregation whose result columns are unknown to the planner.
    It is not allowed after a view or grant was merged, because `*` would include hidden columns.
    """
    if not isinstance(query, exp.Select) or not _is_top_n(query) or _is_by_all(query):
        return False
    is_of_rows = query.args.get("from_") is not None and not (
        query.args.get("group")
        or query.args.get("having")
        or any(any(calls_in(item)) for item in query.expressions)
    )
    has_unknown = is_of_rows and not names.columns_of(query).are_all
    return has_unknown and not names.has_definitions and not aggregates_in_subquery(query, names)


def _is_top_n(query: exp.Expr) -> bool:
    """Return whether `query` has ORDER BY together with LIMIT or OFFSET."""
    args = query.args
    return args.get("order") is not None and bool(args.get("limit") or args.get("offset"))


def _is_by_all(query: exp.Expr) -> bool:
    return any(is_by_all(ordered.this) for ordered in query.args["order"].expressions)


def first_rows(select: exp.Select, text: SplicedText, names: Names) -> FirstRows | None:
    """Describe `select` as a `FirstRows` if it is a single-table query with ORDER BY and LIMIT.

    Return None for any other query.
    """
    args = select.args
    order, rows = args.get("order"), limit_of(select)
    source = args["from_"].this if args.get("from_") is not None else None
    scan = names.scans.get(id(source))
    if (
        order is None
        or rows is None
        or scan is None
        or any(args.get(clause) for clause in _NOT_ROWS)
    ):
        return None
    start, from_ = text.start_of(select), text.span(args["from_"])
    # FROM comes first, as in `FROM t SELECT x`
    if start is None or from_ is None or start == from_[0]:
        return None
    if any(map(returns_rows, select.walk())) or any(
        item.find(exp.Window) or any(calls_in(item)) for item in select.expressions
    ):
        return None
    where = args["where"].this if args.get("where") is not None else None
    if where is not None and not _is_repeatable(where, text):
        return None
    scope = SelectScope(select, names)
    if where is not None and not _is_of_table(where, scope):
        return None  # WHERE is copied into a subquery, where an alias would mean the outer row
    ordered = order.expressions[0]
    result = names.columns_of(select)
    is_clear = scope.is_plain and result.are_all
    column = _column(ordered.this, scope, result) if is_clear else None
    if column is None:
        return None
    if Type.of(column.type).parts:
        return None  # a NULL inside a nested value makes IN return NULL
    key = folded(column.name)
    name = f"{quoted(scan.reference.node.alias_or_name)}.{quoted(key)}"
    return FirstRows(scan, name, key, ordered, rows, where)


def _is_repeatable(where: exp.Expr, text: SplicedText) -> bool:
    span = text.span(where)
    if span is None or where.find(exp.Query, exp.Placeholder):
        return False
    return UNREPEATABLE.isdisjoint(map(called, where.walk()))


def _is_of_table(where: exp.Expr, scope: SelectScope) -> bool:
    """Return whether the condition `where` refers only to columns of the tables in `scope`.

    Return False for a call with dot syntax, such as `name.upper()`, because `name` is not parsed as
    a column there.
    """
    return not where.find(exp.Dot, exp.Columns) and all(
        map(scope.resolve, where.find_all(exp.Column))
    )


def _column(by: exp.Expr, scope: SelectScope, result: Output) -> Column | None:
    """Return the dataset column that the sort key `by` refers to, or None if there is none.

    If a result column and a table column share a name, the result column takes precedence.
    """
    positions = ordered_by(by, result.order_names)
    if not positions:
        return scope.column(unparenthesized(by))
    found = {
        column.origins for position, column in enumerate(result.columns, 1) if position in positions
    }
    origins = found.pop() if len(found) == 1 else ()
    (scan,) = scope.scans.values()
    return scan.route.columns[origins[0].place.column] if origins else None
