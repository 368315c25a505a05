"""Determines which columns and which time range a statement needs from a system table.

The analysis uses DuckDB's own syntax tree. If the tree has an unknown construct, the whole table is
selected. The analysis only reduces the amount of data to read. Access control is enforced
separately, by the gateway.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Sequence
from typing import Any, Final

import duckdb

from accel_dask.model.system_tables import (
    DAY,
    DAY_MS,
    INSTANT,
    MARGIN_MS,
    SYSTEM_TABLES,
    Selection,
    SystemTable,
)

Node = dict[str, Any]

_CLOCK_WORDS: Final = frozenset(["current_date", "current_timestamp", "localtimestamp"])
_VOLATILE: Final = re.compile("random|uuid", re.IGNORECASE)
_BOUNDS: Final = {
    "COMPARE_EQUAL": (True, True),
    "COMPARE_GREATERTHAN": (True, False),
    "COMPARE_GREATERTHANOREQUALTO": (True, False),
    "COMPARE_LESSTHAN": (False, True),
    "COMPARE_LESSTHANOREQUALTO": (False, True),
}
"""Maps the operator in `a OP b` to the flags `(is_lower, is_upper)`.

They say whether `b` is a lower bound of `a`, and whether it is an upper bound. For example, `a > b`
gives `(True, False)`.
"""
_ALL_COLUMNS: Final = ("STAR", "POSITIONAL_REFERENCE", "PIVOT")


def selections(
    engine: duckdb.DuckDBPyConnection, sql: str, names: Sequence[str]
) -> tuple[Selection, ...]:
    """Return the part of each table in `names` that `sql` needs."""
    try:
        tree = _parse(engine, sql)
    except RecursionError:
        tree = {"error": True}
    nodes = list(_nodes(tree))
    # A table function such as query_table() can read a table that the tree does not show.
    if tree["error"] or any(node.get("type") == "TABLE_FUNCTION" for node in nodes):
        return tuple(Selection(table=name) for name in names)
    return tuple(_selection(engine, nodes, SYSTEM_TABLES[name]) for name in names)


def _parse(engine: duckdb.DuckDBPyConnection, sql: str) -> Node:
    [(text,)] = engine.execute("SELECT json_serialize_sql(?)", [sql]).fetchall()
    tree: Node = json.loads(text)
    return tree


def _nodes(tree: Any) -> Iterator[Node]:
    """Yield the nodes of `tree`. Skip the contents of DESCRIBE, which reads no rows."""
    pending = [tree]
    while pending:
        item = pending.pop()
        if isinstance(item, list):
            pending += item
        elif isinstance(item, dict):
            yield item
            if item.get("show_type") != "DESCRIBE":
                pending += item.values()


def _selection(
    engine: duckdb.DuckDBPyConnection, nodes: list[Node], table: SystemTable
) -> Selection:
    references = [
        node
        for node in nodes
        if node.get("type") == "BASE_TABLE" and node["table_name"].lower() == table.name
    ]
    conditions = {
        id(node["from_table"]): node.get("where_clause")
        for node in nodes
        if node.get("type") == "SELECT_NODE" and not node.get("sample")
    }
    periods = [_period(engine, table, one, conditions.get(id(one))) for one in references]
    return Selection(
        table=table.name,
        columns=_columns(nodes, table, references),
        first_ms=min((first for first, _ in periods), default=0),
        last_ms=max((last for _, last in periods), default=-1),
    )


def _columns(
    nodes: list[Node], table: SystemTable, references: list[Node]
) -> tuple[str, ...] | None:
    """Return the columns of `table` that the statement refers to by name.

    Return None if the statement might also read other columns, as `SELECT *` does.
    """
    paths = [path for path in map(_column_path, nodes) if path]
    names = {name.lower() for path in paths for name in path}
    whole_rows = {path[-1].lower() for path in paths}
    if any(
        node.get("type") in _ALL_COLUMNS
        or node.get("ref_type") == "NATURAL"
        or node.get("using_columns")
        for node in nodes
    ) or any(one.get("column_name_alias") or _alias(one) in whole_rows for one in references):
        return None
    return tuple(column.name for column in table.columns if column.name in names)


def _column_path(node: Node) -> list[str]:
    """Return the parts of the column name in `node`, if `node` refers to a column."""
    if node.get("class") == "FUNCTION":  # `route.upper()` means `upper(route)`.
        return list(node["qualified_name"]["path"][:-1])
    return list(node.get("column_names", ()))


def _alias(reference: Node) -> str:
    return str(reference.get("alias") or reference["table_name"]).lower()


def _period(
    engine: duckdb.DuckDBPyConnection, table: SystemTable, reference: Node, where: Node | None
) -> tuple[int, int]:
    """Return a period that covers all rows of `table` for which `where` is true.

    `table` must be the only table that the SELECT reads.
    """
    everything = Selection(table=table.name)
    first, last = everything.first_ms, everything.last_ms
    if where is None or reference.get("column_name_alias") or reference.get("sample"):
        return first, last
    for column, value, is_lower, is_upper in _comparisons(where):
        *qualifier, name = (part.lower() for part in column.get("column_names") or [""])
        is_time = name in {DAY, table.time_column} and qualifier in ([], [_alias(reference)])
        if not is_time or (at_ms := _evaluate(engine, value, INSTANT)) is None:
            continue
        start, end = at_ms - MARGIN_MS, at_ms + MARGIN_MS
        if name == DAY:
            # A string with a UTC offset can denote another day if DuckDB converts it to a DATE.
            if (date_ms := _evaluate(engine, value, "DATE")) is None:
                continue
            days = date_ms, at_ms - at_ms % DAY_MS
            start, end = min(days), max(days) + DAY_MS + MARGIN_MS
        first = max(first, start) if is_lower else first
        last = min(last, end) if is_upper else last
    return first, last


def _comparisons(where: Node) -> Iterator[tuple[Node, Node, bool, bool]]:
    """Yield `(a, b, is_lower, is_upper)` for each comparison that `where` combines with AND.

    The flags say whether `b` is a lower or an upper bound of `a`.
    """
    pending = [where]
    while pending:
        node = pending.pop()
        if node["type"] == "CONJUNCTION_AND":
            pending += node["children"]
        elif node["type"] == "COMPARE_BETWEEN":
            yield node["input"], node["lower"], True, False
            yield node["input"], node["upper"], False, True
        elif node["class"] == "COMPARISON" and node["type"] in _BOUNDS:
            is_lower, is_upper = _BOUNDS[node["type"]]
            yield node["left"], node["right"], is_lower, is_upper
            yield node["right"], node["left"], is_upper, is_lower


def _evaluate(engine: duckdb.DuckDBPyConnection, value: Node, kind: str) -> int | None:
    """Cast a constant expression to the type `kind`, and return its value in Unix milliseconds.

    Return None if this is not possible.
    """
    for node in _nodes(value):
        column = ".".join(_column_path(node)).lower()
        if node.get("class") in {"SUBQUERY", "PARAMETER"} or column not in {
            "",
            "main",
            *_CLOCK_WORDS,
        }:
            return None
        if node.get("class") == "FUNCTION" and _VOLATILE.search(node["qualified_name"]["path"][-1]):
            return None
    tree = _parse(engine, f"SELECT CAST(NULL AS {kind})")
    tree["statements"][0]["node"]["select_list"][0]["child"] = value
    try:
        [(sql,)] = engine.execute("SELECT json_deserialize_sql(?)", [json.dumps(tree)]).fetchall()
        [(at_ms,)] = engine.execute(f"SELECT epoch_ms(({sql}))").fetchall()
    except duckdb.ProgrammingError, duckdb.DataError, duckdb.NotSupportedError:
        return None  # The statement itself reports the error, if there is one.
    return None if at_ms is None else int(at_ms)
