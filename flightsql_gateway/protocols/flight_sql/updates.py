"""Updates: refused, each with its reason."""

from __future__ import annotations

import re
from typing import NoReturn

from accel_dask.errors import ReadOnly, UnsupportedQuery


def refuse_update(sql: str) -> NoReturn:
    """Say why `sql` is not carried out.

    Raises:
        ReadOnly: it would change something.
        UnsupportedQuery: it is a query, sent as an update or for several rows of parameters.
    """
    if re.match(r"\s*(SELECT|WITH|FROM)\b", sql, re.IGNORECASE):
        raise UnsupportedQuery(
            "a query was sent as an update (executemany?); execute it once per row of parameters"
        )
    raise ReadOnly("updates are refused: this is a read-only cache")


def refuse_ingest() -> NoReturn:
    raise ReadOnly("ingesting rows is refused: this is a read-only cache; publish a snapshot")
