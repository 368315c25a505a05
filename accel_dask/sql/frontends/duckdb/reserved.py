"""Rejects unquoted words that sqlglot accepts as names but DuckDB does not."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise
from typing import Final

from sqlglot import exp

from accel_dask.errors import InvalidQuery
from accel_dask.sql.frontends.duckdb.plain_tokens import Lexeme
from accel_dask.sql.lexer.keywords import RESERVED

_ALSO_NO_NAMES: Final = """
    anti asof at authorization binary by collation concurrently cross freeze full glob ilike inner
    is isnull join left like natural notnull outer overlaps positional right semi similar
    tablesample unpack verbose
"""
NO_NAMES: Final = (RESERVED - {"interval"}) | frozenset(_ALSO_NO_NAMES.split())
"""Words that cannot name columns and tables."""
_NO_BARE_ALIASES: Final = """
    centuries century day days decade decades escape exclude export_state filter hour hours ignore
    microsecond microseconds millennia millennium millisecond milliseconds minute minutes month
    months over precision quarter quarters rename replace respect second seconds varying week weeks
    within without year years
"""
_NEED_AS: Final = NO_NAMES | frozenset(_NO_BARE_ALIASES.split())
"""Words that can be a column alias only after AS."""
_NAMED: Final = (exp.Alias, exp.Column, exp.Join, exp.Table, exp.TableAlias)


def may_be_reserved(name: exp.Identifier) -> bool:
    """Return whether `name` is an unquoted word that DuckDB may treat as a keyword."""
    return not name.args.get("quoted") and str(name.this).lower() in _NEED_AS


def check_names(names: Sequence[exp.Identifier], lexemes: Sequence[Lexeme]) -> None:
    """Check that no keyword is used as a name.

    Raises:
        InvalidQuery: If a keyword is used as a name. The message gives its position and shows how
            to write the name.
    """
    before = {lexeme.start: previous.text.lower() for previous, lexeme in pairwise(lexemes)}
    prefixes = {lexeme.start for lexeme, following in pairwise(lexemes) if following.text == ":"}
    for name in names:
        word, start = str(name.this), name.meta.get("start")
        is_alias = isinstance(name.parent, exp.Alias) and start not in prefixes  # as in `day: x`
        if start not in before or before[start] == "." or not isinstance(name.parent, _NAMED):
            continue
        if is_alias and before[start] == "as":
            continue
        if is_alias or word.lower() in NO_NAMES:
            written = f"AS {word}" if is_alias else f'it as "{word}"'
            raise InvalidQuery(
                f"Syntax error at line {name.meta['line']}, column "
                f"{name.meta['col'] - len(word) + 1}, near {word!r}: expected a name but found "
                f"a keyword. If {word} is a name, write {written}."
            ).at(start, start + len(word))
