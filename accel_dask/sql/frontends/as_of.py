"""Parses the `AS OF` clause, which can end a statement of any dialect."""

from __future__ import annotations

import re
from typing import Final

from accel_dask.errors import InvalidQuery
from accel_dask.model.names import folded
from accel_dask.sql.lexer.tokens import code_tokens

Pins = tuple[tuple[str, int], ...]
"""Pairs of a dataset name and an epoch number."""

_HAS_PIN: Final = re.compile(r"\w@\d")
_CLAUSE: Final = re.compile(r"as of ((?:\w+ @ [0-9]{1,18} , )*\w+ @ [0-9]{1,18})(?: ;)*")
_MAX_SQL_LENGTH: Final = 256 * 1024
"""Only statements up to this length are searched for an AS OF clause.

A later stage rejects longer statements anyway.
"""


def split_as_of(sql: str) -> tuple[str, Pins]:
    """Split a trailing clause such as `AS OF orders@12, lines@7` from `sql`.

    Return two values: the rest of the statement, and the pins.

    Raises:
        InvalidQuery: If the clause is malformed or is not at the end of the statement.
    """
    if "@" not in sql or len(sql) > _MAX_SQL_LENGTH or not _HAS_PIN.search(sql):  # the common case
        return sql, ()
    found = list(code_tokens(sql))
    words = [folded(token.text) for token in found]
    for index in range(1, len(words)):
        if words[index : index + 2] == ["as", "of"] and "@" in words[index + 3 : index + 6]:
            clause = _CLAUSE.fullmatch(" ".join(words[index:]))
            if clause is None:
                raise InvalidQuery(
                    "Invalid AS OF clause. AS OF must come at the end of the statement, and "
                    "its dataset names must not include the tenant. Example: SELECT ... LIMIT "
                    "10 AS OF orders@12, lines@7"
                )
            pairs = (pin.split(" @ ") for pin in clause[1].split(" , "))
            return sql[: found[index].start], tuple((name, int(number)) for name, number in pairs)
    return sql, ()
