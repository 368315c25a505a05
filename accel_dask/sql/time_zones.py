"""The IANA time zones, from the `tzdata` package.

The operating system's copy is often older than DuckDB's. A literal and a column in the same zone
would then differ by an hour.
"""

from __future__ import annotations

from functools import cache
from importlib.resources import files
from zoneinfo import ZoneInfo


@cache
def zone_names() -> frozenset[str]:
    """Return the names of all zones."""
    return frozenset(files("tzdata").joinpath("zones").read_text().split())


@cache
def time_zone(name: str) -> ZoneInfo:
    """Return the zone `name`, or raise KeyError if it is not in `zone_names`."""
    if name not in zone_names():
        raise KeyError(name)
    with files("tzdata").joinpath("zoneinfo", *name.split("/")).open("rb") as file:
        return ZoneInfo.from_file(file, name)
