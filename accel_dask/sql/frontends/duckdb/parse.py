"""The gate: parses one read-only statement and locates its table names."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from dataclasses import replace
from itertools import pairwise
from typing import Final

from sqlglot import exp

from accel_dask.errors import InvalidQuery, QueryError, UnsupportedQuery
from accel_dask.model.ids import TenantId
from accel_dask.model.names import folded, quoted_text
from accel_dask.model.tenant import Quota
from accel_dask.sql.frontends.duckdb.ctes import cte_of, find_ctes
from accel_dask.sql.frontends.duckdb.grammar import LACKS_FROM
from accel_dask.sql.frontends.duckdb.implicit_names import name_preserving_edits
from accel_dask.sql.frontends.duckdb.lexemes import check_calls, render, tokenize
from accel_dask.sql.frontends.duckdb.plain_tokens import Lexeme, LexemeKind
from accel_dask.sql.frontends.duckdb.sized_calls import is_generated, is_series
from accel_dask.sql.frontends.duckdb.statement import check_tree, nodes_of, parse_statement
from accel_dask.sql.functions.table import SIZED
from accel_dask.sql.tree import (
    CATALOG,
    SPAN,
    Edit,
    ParameterMark,
    ParsedQuery,
    TableReference,
    called,
)

_NAMED: Final = (exp.Table, exp.TableAlias, exp.Anonymous)


def parse(sql: str, tenant: TenantId, quota: Quota, *, has_markers: bool = False) -> ParsedQuery:
    """Parse a statement of `tenant`, and check that it is allowed.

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
        return _parse(sql, tenant, quota)
    except QueryError as error:
        error.parsed_text = sql
        raise


def _parse(sql: str, tenant: TenantId, quota: Quota) -> ParsedQuery:
    tokens, all_lexemes, first_lexemes = tokenize(sql)
    tree, lexemes = parse_statement(sql, tokens, all_lexemes)
    nodes = nodes_of(tree)
    joins, set_operations = check_tree(nodes, lexemes, quota)
    if "with" in sql.lower():  # avoid the cost of walking the tree
        find_ctes(tree)
    text, offsets = render(lexemes)
    ends = [offset + len(lexeme.text) for offset, lexeme in zip(offsets, lexemes, strict=True)]
    names = _Names(lexemes, offsets, ends)
    tables, series, declared = [], [], set()
    for node in [node for node in nodes if isinstance(node, _NAMED)]:
        if isinstance(node, exp.TableAlias) and node.this is not None:
            declared.add(names.index_of(node.this))
        elif isinstance(node, exp.Table) and cte_of(node) is None and not is_generated(node):
            tables.append(names.reference(node))
        elif called(node) in SIZED:
            declared.update(names.plain_call(node))
            series += [node] if is_series(node) else []
    froms = (
        Edit(start=table.start, end=table.start, replacement=" FROM ")
        for table in tables
        if LACKS_FROM in table.node.meta
    )
    firsts = [first for first in first_lexemes if first < len(lexemes)]
    check_calls(lexemes, frozenset(declared))
    parsed = ParsedQuery(
        text=text,
        tables=tuple(sorted(tables, key=lambda table: table.start)),
        joins=joins,
        set_operations=set_operations,
        series=tuple(sorted(series, key=lambda call: call.meta[SPAN])),
        edits=(*names.session_calls(tenant), *froms),
        marks=tuple(
            ParameterMark(
                start=offsets[index],
                end=ends[index + (lexemes[index].text == "$")],
                number=number - 1,
            )
            for index, number in _parameters(lexemes)
        ),
        tree=tree,
        nodes=nodes,
        token_spans=tuple(
            (offsets[first], ends[following - 1])
            for first, following in pairwise([*firsts, len(lexemes)])
        ),
        token_starts=tuple(token.start for token in tokens),
        words=Counter([lexeme.word for lexeme in lexemes if lexeme.word]),
    )
    replaced = [Edit(start=table.start, end=table.end, replacement="") for table in tables]
    aliases = name_preserving_edits(parsed, [*parsed.edits, *replaced])
    return replace(parsed, edits=(*parsed.edits, *aliases))


_MAX_DIGITS: Final = 20


def _parameters(lexemes: list[Lexeme]) -> list[tuple[int, int]]:
    """Return the lexeme index and number of each parameter marker, in order of appearance.

    Raises:
        UnsupportedQuery: If a parameter is named.
        InvalidQuery: If `?` and `$1` are mixed, or the numbering has a gap.
    """
    found: list[tuple[int, int]] = []
    kinds: set[str] = set()
    for index, lexeme in enumerate(lexemes):
        if lexeme.kind is not LexemeKind.SYMBOL or lexeme.text not in {"?", "$"}:
            continue
        kinds.add(lexeme.text)
        if lexeme.text == "?":
            found.append((index, len(found) + 1))
            continue
        following = lexemes[index + 1] if index + 1 < len(lexemes) else None
        if following is None or not following.text.isdecimal() or following.start != lexeme.end:
            raise UnsupportedQuery("Named parameters are not supported. Use ? instead.")
        # `int` rejects thousands of digits. The number 0 is reported as a gap.
        found.append((index, int(following.text) if len(following.text) <= _MAX_DIGITS else 0))
    if len(kinds) > 1:
        raise InvalidQuery("The query mixes ? and $1 parameters. Use only one style.")
    numbers = {number for _, number in found}
    if numbers != set(range(1, len(numbers) + 1)):
        raise InvalidQuery("Parameters must be numbered $1, $2, ... without gaps.")
    return found


_SESSION_CALLS: Final = frozenset(
    ["current_catalog", "current_database", "current_schema", "current_user", "session_user"]
)


class _Names:
    """Finds the positions of names in the SQL text, using the offsets of the lexemes."""

    def __init__(self, lexemes: list[Lexeme], offsets: list[int], ends: list[int]) -> None:
        self._lexemes, self._offsets, self._ends = lexemes, offsets, ends
        self._at = {lexeme.start: index for index, lexeme in enumerate(lexemes)}

    def reference(self, table: exp.Table) -> TableReference:
        parts = table.parts
        first, last = self.index_of(parts[0]), self.index_of(parts[-1])
        between = self._lexemes[first + 1 : last : 2]
        if last - first != 2 * (len(parts) - 1) or any(lexeme.text != "." for lexeme in between):
            raise UnsupportedQuery(
                "A qualified table name has an unsupported form. Write it as schema.table."
            )
        return TableReference(
            start=self._offsets[first],
            end=self._ends[last],
            parts=tuple(str(part.name) for part in parts),
            has_alias=bool(table.alias),
            node=table,
        )

    def index_of(self, identifier: exp.Expr) -> int:
        index = self._at.get(identifier.meta.get("start", -1))
        if index is None or not self._lexemes[index].word:
            raise UnsupportedQuery(
                f"{identifier.name[:60]!r} is not a supported identifier. Write names without "
                "quotes or in double quotes."
            )
        return index

    def plain_call(self, call: exp.Expr) -> Iterator[int]:
        """Yield the index of the lexeme that holds the function name in `call`.

        Yield nothing if the call uses dot syntax, as in `x.lpad(...)`.
        """
        index = self._at.get(call.meta.get("start", -1))
        if index and self._lexemes[index - 1].text != ".":
            yield index

    def session_calls(self, tenant: TenantId) -> Iterator[Edit]:
        """Yield edits that replace calls such as `current_schema()` with the session's values."""
        for index, lexeme in enumerate(self._lexemes):
            if lexeme.word not in _SESSION_CALLS:
                continue
            is_called = [found.text for found in self._lexemes[index + 1 : index + 3]] == ["(", ")"]
            before = self._lexemes[index - 1].text if index else ""
            if is_called and before != ".":
                start, end = self._offsets[index], self._ends[index + 2]
                value = session_value(lexeme.word, folded(tenant))
                yield Edit(start=start, end=end, replacement=value)


def session_value(word: str, tenant: str) -> str:
    """Return SQL for the value of a session function, such as `current_user`, for `tenant`.

    The value is wrapped in a cast, because GROUP BY and ORDER BY reject a plain literal.
    """
    text = CATALOG if word in {"current_database", "current_catalog"} else tenant
    return f"CAST({quoted_text(text)} AS VARCHAR)"
