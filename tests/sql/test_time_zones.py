"""The locked versions of `tzdata` and DuckDB have the same rules."""

from __future__ import annotations

import datetime as dt

import duckdb
import pytest

from accel_dask.sql.time_zones import time_zone, zone_names


def test_current_offsets_are_those_of_duckdb() -> None:
    names = sorted(name for name in zone_names() if "/" in name)
    sql = """
        SELECT name, t, epoch(timezone(name, to_timestamp(t))) - t
        FROM unnest($1) AS zones(name), range(1700000000, 1900000000, 2000000) AS times(t)
    """
    different = {
        name
        for name, at, offset in duckdb.execute(sql, [names]).fetchall()
        if dt.datetime.fromtimestamp(at, time_zone(name)).utcoffset() != dt.timedelta(0, offset)
    }
    assert not different, "Upgrade duckdb and tzdata together."


@pytest.mark.parametrize("name", ["No/Where", "Europe", "../zones", "europe/berlin"])
def test_unknown_zone_is_a_key_error(name: str) -> None:
    with pytest.raises(KeyError):
        time_zone(name)
