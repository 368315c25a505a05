"""DuckDB's time zone rules, read in the test's own process."""

from __future__ import annotations

from functools import cache

import msgspec

from accel_dask.executor.catalog.zone_changes import rules_of
from accel_dask.sql.zone_rules import ZoneRules


@cache
def duckdb_zones(name: str) -> ZoneRules | None:
    rules: ZoneRules | None = msgspec.convert(rules_of(name), ZoneRules | None)
    return rules
