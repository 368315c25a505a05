"""Detects column references that sqlglot misses but DuckDB reads.

For example, sqlglot drops the arguments that it does not expect in some function calls. DuckDB
would read a missed column from the unmasked table, so this module checks the tokens as well as the
syntax tree.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Set
from itertools import pairwise
from typing import Final

from sqlglot import exp

from accel_dask.model.names import folded
from accel_dask.sql.frontends.duckdb.names import KEYWORDS, RESERVED
from accel_dask.sql.functions.table import CLOCK_WORDS
from accel_dask.sql.tree import ParsedQuery

_NAME: Final = re.compile(r'[^\W\d][\w$]*|".*"', re.DOTALL)
_KEYWORDS: Final = KEYWORDS | CLOCK_WORDS
_BEFORE_TYPE: Final = frozenset(["as", "::", "collate"])
_OPERAND_END: Final = re.compile(r"[)?'0-9]")
"""Matches the first character of a token that ends an operand.

A name after such a token is a keyword, such as `DAY` in `INTERVAL 3 DAY`.
"""


def has_unparsed_columns(parsed: ParsedQuery, columns: Set[str]) -> bool:
    """Return whether the statement might read a column that is missing from its syntax tree.

    `columns` has the lowercase names of all columns of the statement's tables, including the hidden
    columns.
    """
    tokens = [folded(parsed.text[start:end]) for start, end in parsed.token_spans]
    expansions = sum(pair == ("columns", "(") for pair in pairwise(tokens))
    if expansions > len(parsed.find_all(exp.Columns)):
        return True
    declared = {folded(node.name) for node in parsed.find_all(exp.Identifier)}
    return any(
        name not in _KEYWORDS or name in columns or name in declared
        for name in _unparsed_names(parsed, tokens)
    )


def _unparsed_names(parsed: ParsedQuery, tokens: list[str]) -> Iterator[str]:
    """Yield the names that are missing from the syntax tree and could be column references."""
    known = {node.meta.get("start") for node in parsed.find_all(exp.Identifier)}
    # Only DISTINCT ON (...) lets an operand follow a parenthesis.
    has_distinct_on = ("distinct", "on") in pairwise(tokens)
    padded = ["", "", *tokens, ""]
    for at, start in enumerate(parsed.token_starts[: len(tokens)]):
        earlier, before, token, after = padded[at : at + 4]
        if start in known or token in RESERVED or not _NAME.fullmatch(token):
            continue
        is_keyword = (
            after.startswith(("(", "'"))
            or before in _BEFORE_TYPE
            or (earlier, before, after) == ("extract", "(", "from")
            or (_OPERAND_END.match(before) and not (before == ")" and has_distinct_on))
        )
        if not is_keyword:
            yield token
