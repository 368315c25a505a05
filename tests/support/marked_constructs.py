"""Checks that a translator has written each construct with its class."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

from accel_dask.sql.compose import Atom, Composed
from accel_dask.sql.frontends.constructs import NestedQuery, Now, Over, Unnest, Volatile

_SPELLINGS: Final = {
    r"random\(": (Volatile,),
    r"now\(": (Now,),
    r"unnest\(": (Unnest, NestedQuery),
    r"OVER \((?!\) AS _0)": (Over, Unnest),
    r"EXISTS \(": (NestedQuery,),
}


def unmarked(sql: str, *enclosing: str) -> Iterator[str]:
    """Yield the syntax in `sql` that spells a construct outside of a part of its class."""
    if not isinstance(sql, Composed):
        for pattern, classes in _SPELLINGS.items():
            if re.search(pattern, sql) and not any(isinstance(one, classes) for one in enclosing):
                yield sql
    elif not isinstance(sql, Atom):
        for part in sql.parts:
            yield from unmarked(part, sql, *enclosing)
