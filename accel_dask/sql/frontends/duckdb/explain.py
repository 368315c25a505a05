"""Parses the EXPLAIN in front of a statement."""

from __future__ import annotations

import re
from typing import Final

from accel_dask.sql.lexer.tokens import skip_comments

_EXPLAIN: Final = re.compile(r"EXPLAIN\b", re.IGNORECASE)
_ANALYZE: Final = re.compile(r"ANALY[SZ]E\b|\(\s*+ANALY[SZ]E\s*+\)", re.IGNORECASE)


def split_explain(sql: str) -> tuple[str, str]:
    """Return `EXPLAIN`, `EXPLAIN ANALYZE` or '', and the statement that follows it in `sql`."""
    start = _after(_EXPLAIN, sql, skip_comments(sql))
    if start is None:
        return "", sql
    end = _after(_ANALYZE, sql, start)
    return ("EXPLAIN ANALYZE", sql[end:]) if end else ("EXPLAIN", sql[start:])


def _after(keyword: re.Pattern[str], sql: str, start: int) -> int | None:
    match = keyword.match(sql, start)
    return None if match is None else skip_comments(sql, match.end())
