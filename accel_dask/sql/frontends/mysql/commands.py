"""Parses the statements that return rows: queries, EXPLAIN, SUMMARIZE, DESCRIBE and SHOW."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Final, NamedTuple

from accel_dask.errors import InvalidQuery
from accel_dask.model.principal import Principal
from accel_dask.model.routing import DatasetRoute
from accel_dask.sql.frontends.mysql.show import NAME, as_select

_FLAGS: Final = re.IGNORECASE | re.DOTALL
_EXPLAIN: Final = r"(?:EXPLAIN|DESCRIBE|DESC)\s++"
_QUERY: Final = re.compile(
    rf"(?:(?P<explain>{_EXPLAIN})(?P<analyze>ANALYZE\s++)?|(?P<summarize>SUMMARIZE\s++))?"
    r"(?P<query>(?:SELECT\b|WITH\b|\().*)",
    _FLAGS,
)
_SUMMARIZED: Final = re.compile(rf"SUMMARIZE\s++({NAME}(?:\.{NAME})?)\s*+", _FLAGS)
_DESCRIBE: Final = re.compile(rf"{_EXPLAIN}({NAME}(?:\.{NAME})?)\s*+", _FLAGS)


class Command(NamedTuple):
    """A statement that returns rows."""

    query: str
    """The query in MySQL's SQL."""
    explain: str
    """`EXPLAIN`, `EXPLAIN ANALYZE` or ''."""
    is_summary: bool
    is_show: bool


def returns_rows(text: str) -> bool:
    """Return whether `text` returns rows. Queries, SHOW, DESCRIBE and SUMMARIZE do."""
    is_of_table = _DESCRIBE.match(text) or _SUMMARIZED.match(text)
    return bool(_QUERY.match(text) or text[:4].upper() == "SHOW" or is_of_table)


def parse_command(
    text: str, principal: Principal, route_of: Callable[[str, str], DatasetRoute]
) -> Command:
    """Return the query that the statement `text` runs. For `route_of`, see `as_select`.

    Raises:
        QueryError: If the statement returns no rows, or is an invalid SHOW or DESCRIBE.
    """
    if describe := _DESCRIBE.fullmatch(text):
        text = f"SHOW COLUMNS FROM {describe[1]}"
    if summarized := _SUMMARIZED.fullmatch(text):
        text = f"SUMMARIZE SELECT * FROM {summarized[1]}"
    is_show = text[:4].upper() == "SHOW"
    if is_show:
        text = as_select(text, principal, route_of)
    found = _QUERY.fullmatch(text)
    if found is None:
        raise InvalidQuery(
            f"The statement {text[:60]!r} is not a query. Send a SELECT, SHOW or DESCRIBE "
            "statement."
        )
    explain = "EXPLAIN ANALYZE" if found["analyze"] else "EXPLAIN" if found["explain"] else ""
    return Command(found["query"], explain, bool(found["summarize"]), is_show)
