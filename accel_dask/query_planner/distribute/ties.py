"""Rows that tie in `ORDER BY ... LIMIT`, so that answers and pages are the same from call to call.

Which of several rows with the same key come first would depend on threads, executors and replicas.
Behind what the query is ordered by, it is ordered by all columns of its result: rows that still tie
are equal. So that this does not cost the engine its short way to the first rows, plain rows of a
table are chosen by their first key before.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from sqlglot import exp

from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import ShardId
from accel_dask.model.names import folded, quoted
from accel_dask.query_planner.bind.nodes import count_of
from accel_dask.query_planner.bind.result_columns import is_by_all, ordered_by
from accel_dask.query_planner.bind.scopes import Names, Scope
from accel_dask.query_planner.bind.sources import Output
from accel_dask.query_planner.distribute.aggregates import aggregates_in_subquery, calls_in
from accel_dask.query_planner.gate.functions import UNREPEATABLE
from accel_dask.query_planner.physical import SplicedText, relation_of, shard_ids
from accel_dask.query_planner.plan import Edit, Scan

_WORDS: Final = re.compile(r"[^\W\d][\w$]*")
_OTHER_QUERIES: Final = re.compile("summarize|pivot|values")
_HOW: Final = frozenset(["asc", "desc", "nulls", "first", "last"])
_NOT_ROWS: Final = ("distinct", "group", "having", "joins", "qualify", "sample", "windows")


class FirstRows(NamedTuple):
    """Plain rows of one table, of which the first by a column are wanted."""

    scan: Scan
    column: str
    """The column as it is called in the query, in quotes."""
    key: str
    """The column's name alone, in lower case."""
    how: str
    """What stands behind it in ORDER BY."""
    rows: int
    where: exp.Expr | None

    def condition(self, text: SplicedText, shards: Sequence[ShardId]) -> str:
        """What holds for the first rows of some shards, and for few others: that their key is one
        of the first rows' keys."""
        where = self.where
        names = {self.key}
        if where is not None:
            found = where.find_all(exp.Column)
            names |= {folded(part.name) for column in found for part in column.parts}
        columns = [column for column in self.scan.route.columns if folded(column.name) in names]
        relation = relation_of(self.scan.route, shards, columns)
        name = quoted(self.scan.reference.node.alias_or_name)
        span = text.span(where) if where is not None else None
        filtered = f" WHERE {text.cut(*span)}" if span else ""
        keys = (
            f"SELECT {self.column} FROM {relation} AS {name}{filtered} "  # noqa: S608 - quoted names
            f"ORDER BY 1{self.how} LIMIT {self.rows}"
        )
        return f"({self.column} IN ({keys}) OR {self.column} IS NULL)"


def tie_edits(tree: exp.Expr, text: SplicedText, names: Names) -> Iterator[Edit]:
    """What is put behind each ORDER BY with a LIMIT."""
    for query in _queries(tree, text.text.lower()):
        more = "".join(f", {place}" for place in more_places(query, names))
        if _may_have_more(query, names):
            more += ", *"
        span = text.span(query.args["order"]) if more else None
        if span is not None:
            yield Edit(start=span[1], end=span[1], replacement=more)


def _queries(tree: exp.Expr, text: str) -> Iterator[exp.Expr]:
    """Queries in `tree` that may have a LIMIT."""
    if not any(word in text for word in ("limit", "offset", "fetch")):
        return
    if (
        isinstance(tree, exp.Select)
        and text.count("select") == 1
        and text.count("from") == 1
        and not _OTHER_QUERIES.search(text)
    ):
        yield tree  # there is no other, and walking the tree takes its time
    else:
        yield from tree.find_all(exp.Select, exp.SetOperation)


def first_rows_edits(tree: exp.Expr, text: SplicedText, names: Names) -> Iterator[Edit]:
    """What chooses the rows of a whole statement by their first key."""
    first = first_rows(tree, text, names) if isinstance(tree, exp.Select) else None
    if first is None:
        return
    condition = first.condition(text, shard_ids(first.scan))
    if first.where is None:
        span = text.span(tree.args["from_"])
        if span is not None:
            yield Edit(start=span[1], end=span[1], replacement=f" WHERE {condition}")
        return
    span = text.span(first.where)
    if span is not None:
        yield Edit(start=span[0], end=span[0], replacement="(")
        yield Edit(start=span[1], end=span[1], replacement=f") AND {condition}")


def more_places(query: exp.Expr, names: Names) -> list[int]:
    """Positions of the columns that a SELECT or set operation is to be ordered by, behind what it
    says itself; none where it has no LIMIT or is ordered by all of them."""
    if not _is_cut(query) or _is_by_all(query):
        return []
    columns = names.columns_of(query).order_names
    given = [ordered_by(ordered.this, columns) for ordered in query.args["order"].expressions]
    return [place for place in range(1, len(columns) + 1) if [place] not in given]


def _may_have_more(query: exp.Expr, names: Names) -> bool:
    """Whether rows that tie must be told apart by the rows that they are made of: some columns of
    the result are not known here."""
    if not isinstance(query, exp.Select) or not _is_cut(query) or _is_by_all(query):
        return False
    is_of_rows = query.args.get("from_") is not None and not (
        query.args.get("group")
        or query.args.get("having")
        or any(any(calls_in(item)) for item in query.expressions)
    )
    has_unknown = is_of_rows and not names.columns_of(query).are_all
    return has_unknown and not aggregates_in_subquery(query, names)


def _is_cut(query: exp.Expr) -> bool:
    """Whether it is ordered and has a LIMIT or OFFSET."""
    args = query.args
    return args.get("order") is not None and bool(args.get("limit") or args.get("offset"))


def _is_by_all(query: exp.Expr) -> bool:
    return any(is_by_all(ordered.this) for ordered in query.args["order"].expressions)


def first_rows(select: exp.Select, text: SplicedText, names: Names) -> FirstRows | None:
    """None: `select` gives no plain rows of one table, or its first key is no column."""
    args = select.args
    order, rows = args.get("order"), _rows(select)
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
    if start is None or from_ is None or start == from_[0]:  # FROM t SELECT x
        return None
    is_rowwise = "unnest" not in text.text.lower()  # the tree has several forms of it
    if not is_rowwise or any(
        item.find(exp.Window) or any(calls_in(item)) for item in select.expressions
    ):
        return None
    where = args["where"].this if args.get("where") is not None else None
    if where is not None and not _is_repeatable(where, text):
        return None
    scope = Scope(select, names)
    if where is not None and not _is_of_table(where, scope):
        return None  # where it is repeated, an alias would be that of the outer row
    ordered = order.expressions[0]
    result = names.columns_of(select)
    is_clear = scope.is_plain and result.are_all
    column = _column(ordered.this, scope, result) if is_clear else None
    how = directions(order, text)
    if column is None or how is None:
        return None
    if "[" in column.type or ("(" in column.type and not column.type.startswith("DECIMAL")):
        return None  # a NULL within a value makes IN unknown
    key = folded(column.name)
    name = f"{quoted(scan.reference.node.alias_or_name)}.{quoted(key)}"
    return FirstRows(scan, name, key, how[0], rows, where)


def _rows(select: exp.Select) -> int | None:
    """LIMIT and OFFSET together; None: they are no plain numbers."""
    clauses = [select.args[name] for name in ("limit", "offset") if select.args.get(name)]
    counts = [count for count in map(count_of, clauses) if count is not None]
    is_plain = select.args.get("limit") is not None and len(counts) == len(clauses)
    return sum(counts) if is_plain else None


def _is_repeatable(where: exp.Expr, text: SplicedText) -> bool:
    span = text.span(where)
    if span is None or where.find(exp.Query, exp.Placeholder):
        return False
    words = {word.lower() for word in _WORDS.findall(text.text[slice(*span)])}
    return not words & UNREPEATABLE


def _is_of_table(where: exp.Expr, scope: Scope) -> bool:
    """Whether all names in it are plain columns. Those of `name.upper()` are not to be seen."""
    return not where.find(exp.Dot, exp.Columns) and all(
        map(scope.resolve, where.find_all(exp.Column))
    )


def _column(by: exp.Expr, scope: Scope, result: Output) -> Column | None:
    """The table's column that rows are ordered by first: one of the result comes before others."""
    places = ordered_by(by, result.order_names)
    if not places:
        return scope.column(by)
    found = {column.origins for place, column in enumerate(result.columns, 1) if place in places}
    origins = found.pop() if len(found) == 1 else ()
    (scan,) = scope.scans.values()
    return scan.route.columns[origins[0].place.column] if origins else None


def directions(order: exp.Expr, text: SplicedText) -> list[str] | None:
    """What stands behind each element of ORDER BY, such as ` DESC`; None: nothing that is known."""
    whole, spans = text.span(order), [text.span(ordered.this) for ordered in order.expressions]
    known = [span for span in spans if span is not None]
    if whole is None or len(known) < len(spans):
        return None
    until = [*(start for start, _ in known[1:]), whole[1]]
    words = [
        text.text[end:start].rstrip().removesuffix(",").strip()
        for (_, end), start in zip(known, until, strict=True)
    ]
    if any(set(how.lower().split()) - _HOW for how in words):
        return None
    return [f" {how}" * bool(how) for how in words]
