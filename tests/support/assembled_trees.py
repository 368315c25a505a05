"""Checks that a statement assembled from composed SQL equals the result of parsing its text."""

from __future__ import annotations

from typing import Any

from sqlglot import exp

from accel_dask.sql.compose import Composed, plain
from accel_dask.sql.frontends.duckdb.assemble import Assembled, assemble
from accel_dask.sql.frontends.duckdb.source import Source
from accel_dask.sql.tree import CALLED, IS_PLUS, KEYWORD, SPAN, SPELLING, WRITTEN, parameter_of


def _described(value: Any) -> Any:
    if isinstance(value, list):
        return [_described(item) for item in value]
    return type(value).__name__ if isinstance(value, exp.Expr) else value


def _observable(node: exp.Expr) -> tuple[object, ...]:
    """Return everything that a pass can observe of one node."""
    arguments = {key: _described(value) for key, value in node.args.items() if value}
    if parameter_of(node) is not None:
        arguments.pop("is_string", None)  # A marker is written as a string, even for a number.
    meta = [node.meta_get(key) for key in (SPAN, KEYWORD, CALLED, IS_PLUS, SPELLING, WRITTEN)]
    if parameter_of(node) is not None:
        del meta[-1]  # A marker has no value as written.
    if isinstance(node, exp.SetOperation):
        del meta[0]  # The parser does not record every span of a set operation.
    if isinstance(node, exp.Literal):
        meta.append(node.meta_get("start") is None)
    return type(node).__name__, node.arg_key, node.index, meta, arguments


def checked_assemble(sql: Composed) -> Assembled | None:
    """Return `assemble(sql)` after comparing it with the parser's result."""
    if (assembled := assemble(sql)) is None:
        return None
    source = Source(plain(sql))
    omitted = source.check()
    assert "".join(assembled.text.split()) == "".join(source.text.split())
    if assembled.text != source.text:
        source = Source(assembled.text)
    assert assembled.text == source.text
    for own, parsed in zip(assembled.tree.dfs(), source.tree.dfs(), strict=False):
        found, expected = _observable(own), _observable(parsed)
        assert found == expected, (found, expected, sql)
    assert assembled.omitted.words >= omitted.words, sql
    assert assembled.omitted.operands >= omitted.operands, sql
    return assembled
