"""Prints DuckDB's rules for one time zone, as the JSON form of `ZoneRules`.

Usage: `python -m accel_dask.executor.catalog.zone_changes ZONE`. It prints `null` if DuckDB does
not know the zone. A gateway runs this program because it does not load DuckDB itself.
"""

from __future__ import annotations

import json
import sys
from typing import Final

import duckdb

_MINUTE: Final = 60_000_000
_DAY: Final = 1440 * _MINUTE
_START, _END = 10_957 * _DAY, 29_220 * _DAY
"""The starts of 2000 and 2050. No zone changes twice in one of these days, or within a minute."""
_OFFSET: Final = "(epoch_us(timezone($1, make_timestamptz({0}))) - ({0}))"
_CHANGES: Final = f"""
    WITH days AS MATERIALIZED (
        SELECT midnight, {_OFFSET.format("midnight")} AS before
        FROM range({_START}, {_END}, {_DAY}) AS days(midnight)
        WHERE before <> {_OFFSET.format(f"midnight + {_DAY}")}
    )
    SELECT min(midnight + time), any_value({_OFFSET.format("midnight + time")} ORDER BY time)
    FROM days, range({_MINUTE}, {_DAY + 1}, {_MINUTE}) AS minutes(time)
    WHERE {_OFFSET.format("midnight + time")} <> before
    GROUP BY midnight
    UNION ALL SELECT {_START}, {_OFFSET.format(_START)}
    ORDER BY 1
"""  # noqa: S608 - constants


def rules_of(zone: str) -> dict[str, list[int]] | None:
    """Return the fields of the `ZoneRules` of `zone`, or None if DuckDB does not know it."""
    with duckdb.connect(config={"threads": "1", "autoinstall_known_extensions": False}) as database:
        try:
            rows = database.execute(_CHANGES, [zone]).fetchall()
        except duckdb.NotImplementedException:
            return None
    return {"changes": [*(at for at, _ in rows), _END], "offsets": [offset for _, offset in rows]}


if __name__ == "__main__":
    # DuckDB imports these modules if they are available, which would triple the run time.
    sys.modules.update(pandas=None, polars=None, pyarrow=None)  # type: ignore[call-overload]
    json.dump(rules_of(sys.argv[1]), sys.stdout)
