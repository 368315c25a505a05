"""The gate: parses one read-only statement and locates its table names."""

from __future__ import annotations

import re
from contextlib import suppress
from dataclasses import replace
from typing import Final

from sqlglot import exp

from accel_dask.errors import (
    InvalidQuery,
    InvariantViolated,
    QueryError,
    TextLimit,
    UnsupportedQuery,
)
from accel_dask.model.ids import TenantId
from accel_dask.model.tenant import Quota
from accel_dask.sql.compose import Composed, plain
from accel_dask.sql.frontends.duckdb.assemble import Assembled, assemble
from accel_dask.sql.frontends.duckdb.checks import MAX_TREE_DEPTH, check_tree, nodes_of
from accel_dask.sql.frontends.duckdb.ctes import cte_of, find_ctes
from accel_dask.sql.frontends.duckdb.implicit_names import name_preserving_edits
from accel_dask.sql.frontends.duckdb.lexemes import MAX_UNARY_RUN, tokenize
from accel_dask.sql.frontends.duckdb.sized_calls import is_generated, is_series
from accel_dask.sql.frontends.duckdb.source import SESSION_CALLS, Source, Tokens
from accel_dask.sql.tree import (
    LACKS_FROM,
    MAX_TEXT_BYTES,
    SPAN,
    Edit,
    Omitted,
    ParsedQuery,
    TableReference,
)

_MARK_OR_SESSION_CALL: Final = re.compile("|".join(["[?$]", *SESSION_CALLS]))


def parse(
    sql: str,
    tenant: TenantId,
    quota: Quota,
    *,
    has_markers: bool = False,
    max_bytes: int = MAX_TEXT_BYTES,
) -> ParsedQuery:
    """Parse a statement of `tenant`, and check that it is allowed.

    Composed SQL is not parsed again, but assembled from its parts, with the same result.
    Set `has_markers` only for SQL that was printed from a statement with parameters.

    Raises:
        InvalidQuery: If it has a syntax error.
        ReadOnly: If it would modify data or settings.
        UnsupportedQuery: If it uses an unsupported statement, construct or function.
        TextLimit: If it exceeds a limit on size or complexity.
    """
    try:
        if "\0" in sql and not has_markers:
            raise InvalidQuery(
                "The SQL text contains a NUL character. Remove it, or use chr(0) in a string "
                "expression."
            )
        return _parse(sql, tenant, quota, max_bytes)
    except QueryError as error:
        error.parsed_text = plain(sql)
        raise


def has_room(parsed: ParsedQuery) -> bool:
    """Return whether `parsed` is far enough from the limits on depth and nesting to be rewritten.

    The rewrite can add two levels of parentheses. If `parsed` is a tile, its filters fit too.
    """
    depth = parsed.nodes[-1].depth + 2
    try:
        # The word `case` counts as nesting even if it is a name, which adds no depth to the tree.
        if depth + parsed.text.lower().count("case") > MAX_UNARY_RUN:
            tokenize("((" + parsed.text)
    except TextLimit:
        return False
    return depth <= 0.9 * MAX_TREE_DEPTH


def _parse(sql: str, tenant: TenantId, quota: Quota, max_bytes: int) -> ParsedQuery:
    if isinstance(sql, Composed) and len(sql.encode()) <= max_bytes:
        # If this fails, the parser reports the error with its position.
        with suppress(UnsupportedQuery, RecursionError):
            if (assembled := assemble(sql)) is not None:
                return _checked(assembled, tenant, quota, max_bytes)
    source = Source(plain(sql), max_bytes)
    counts = check_tree(source.nodes, quota)
    return _statement(source.text, source.nodes, counts, source.check(), source, tenant)


def _checked(assembled: Assembled, tenant: TenantId, quota: Quota, max_bytes: int) -> ParsedQuery:
    text, nodes = assembled.text, nodes_of(assembled.tree)
    # The limits on nesting, the parameters and the session's functions are defined on tokens.
    needs_tokens = nodes[-1].depth > MAX_UNARY_RUN or _MARK_OR_SESSION_CALL.search(text.lower())
    tokens = Tokens(text, max_bytes) if needs_tokens else None
    if tokens is not None and tokens.text != text:
        raise InvariantViolated("The SQL of an assembled statement is not normalized.")
    return _statement(text, nodes, check_tree(nodes, quota), assembled.omitted, tokens, tenant)


def _statement(
    text: str,
    nodes: tuple[exp.Expr, ...],
    counts: tuple[int, int],
    omitted: Omitted,
    tokens: Tokens | None,
    tenant: TenantId,
) -> ParsedQuery:
    """Locate the tables, series and parameters of a tree that has passed the checks."""
    if any(type(node) is exp.With for node in nodes):
        find_ctes(nodes[0])
    tables, series = [], []
    for node in nodes:
        if type(node) is exp.Table and cte_of(node) is None and not is_generated(node):
            parts = node.parts
            reference = TableReference(
                start=parts[0].meta[SPAN][0],
                end=parts[-1].meta[SPAN][1],
                parts=tuple([str(part.name) for part in parts]),
                has_alias=bool(node.alias),
                node=node,
            )
            tables.append(reference)
        elif type(node) is exp.Anonymous and is_series(node):
            series.append(node)
    edits = [*tokens.session_calls(tenant)] if tokens else []
    edits += (
        Edit(start=table.start, end=table.start, replacement=" FROM ")
        for table in tables
        if LACKS_FROM in table.node.meta
    )
    parsed = ParsedQuery(
        text=text,
        tables=tuple(sorted(tables, key=lambda table: table.start)),
        joins=counts[0],
        set_operations=counts[1],
        series=tuple(sorted(series, key=lambda call: call.meta[SPAN])),
        edits=tuple(edits),
        marks=tokens.marks() if tokens else (),
        tree=nodes[0],
        nodes=nodes,
        omitted=omitted,
    )
    replaced = [Edit(start=table.start, end=table.end, replacement="") for table in tables]
    aliases = [*name_preserving_edits(parsed, [*edits, *replaced])]
    return replace(parsed, edits=(*edits, *aliases)) if aliases else parsed
