"""The errors for update commands, which are always rejected."""

from __future__ import annotations

import re
from typing import NoReturn

from accel_dask.errors import ReadOnly, UnsupportedQuery


def refuse_update(sql: str) -> NoReturn:
    """Raise the error that explains why `sql` cannot run as an update.

    Raises:
        ReadOnly: If the statement is not a query.
        UnsupportedQuery: If it is a query that was sent as an update, for example by `executemany`.
    """
    if re.match(r"\s*(SELECT|WITH|FROM)\b", sql, re.IGNORECASE):
        raise UnsupportedQuery(
            "The client sent a query as an update request, but an update cannot return rows. "
            "This can happen when you call the driver's executemany method. Call execute in a "
            "loop instead, once for each row of parameters."
        )
    raise ReadOnly("Updates are not allowed, because accel-dask is read-only.")
