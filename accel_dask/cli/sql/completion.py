"""Completes keywords, functions, tables and columns."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import pairwise
from typing import Final

from prompt_toolkit.completion import CompleteEvent, Completer, Completion
from prompt_toolkit.document import Document

from accel_dask.cli.terminal import visible
from accel_dask.model.names import folded, quoted
from accel_dask.sql.functions.table import FUNCTIONS
from accel_dask.sql.lexer.tokens import code_tokens, tokens

Tables = Mapping[str, Sequence[str]]
"""The column names of each table."""

_KEYWORDS: Final = """
ALL AND ANY ARRAY AS ASC ASOF AT BETWEEN BOTH BY CASE CAST CHECK COLLATE COLUMN CONSTRAINT CREATE
CROSS DEFAULT DESC DESCRIBE DISTINCT DO ELSE END EXCEPT EXCLUDE EXISTS EXPLAIN FALSE FETCH FILTER
FOR FOREIGN FROM FULL GROUP HAVING ILIKE IN INNER INTERSECT INTERVAL INTO IS JOIN LATERAL LEADING
LEFT LIKE LIMIT NATURAL NOT NULL NULLS OFFSET ON ONLY OR ORDER OUTER OVER PARTITION PIVOT PRIMARY
QUALIFY REFERENCES RIGHT SELECT SET SHOW SOME TABLE TABLES THEN TO TRAILING TRUE UNION UNIQUE
UNPIVOT USING VALUES WHEN WHERE WINDOW WITH
""".split()  # noqa: SIM905
_WORD: Final = re.compile(r'(?:"[^"]*|\w*)\Z')
_BEFORE_TABLE: Final = frozenset(["from", "join", "describe"])


class SqlCompleter(Completer):
    """Suggests table names after FROM and JOIN. Elsewhere, it suggests column names first."""

    def __init__(self, tables: Callable[[], Tables]) -> None:
        self._tables = tables

    def get_completions(
        self,
        document: Document,
        complete_event: CompleteEvent,  # noqa: ARG002
    ) -> Iterator[Completion]:
        before = document.text_before_cursor
        kind, last = [("space", " "), *tokens(before)][-1]
        if kind in ("string", "number") or (kind == "space" and not last.isspace()):
            return
        word = last if _WORD.fullmatch(last) else ""
        prefix = folded(word.lstrip('"'))
        offered = set()
        for name, what in self._candidates(before.removesuffix(word), document.text):
            is_name = what in {"table", "column"}
            if not folded(name).startswith(prefix) or (word[:1] == '"' and not is_name):
                continue
            if is_name and (word[:1] == '"' or not _is_plain(name)):
                text = quoted(name)
            else:
                text = name.lower() if what == "keyword" and word.islower() else name
            if text not in offered:
                offered.add(text)
                yield Completion(text, -len(word), display=visible(text), display_meta=what)

    def _candidates(self, before: str, text: str) -> Iterator[tuple[str, str]]:
        tables, previous = self._tables(), ["", "", *_words(before)]
        if previous[-1] in _BEFORE_TABLE or previous[-2:] == ["\\", "d"]:
            yield from ((table, "table") for table in tables)
            return
        words = _words(text)
        named = [table for table in tables if folded(table) in words]
        if previous[-1] == ".":
            plain = [word for word in words if word != "as"]
            aliased = {a for a, b in pairwise(plain) if b == previous[-2]}
            named = [one for one in tables if folded(one) in {previous[-2], *aliased}] or named
        for table in named or tables:
            yield from ((column, "column") for column in tables[table])
        if previous[-1] != ".":
            yield from ((keyword, "keyword") for keyword in _KEYWORDS)
            yield from ((table, "table") for table in tables)
            yield from ((function, "function") for function in sorted(FUNCTIONS))


def _words(sql: str) -> list[str]:
    """Return the tokens of `sql` in lower case and without quotes."""
    return [folded(token.name or token.text) for token in code_tokens(sql)]


def _is_plain(name: str) -> bool:
    return name.isidentifier() and name.upper() not in _KEYWORDS
