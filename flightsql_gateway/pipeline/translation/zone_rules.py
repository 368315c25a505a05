"""Obtains the rules of time zones from DuckDB.

Python's rules come from the operating system, and differ from DuckDB's whenever one of the two has
not caught up with a country's decision. A period would then be wrong by an hour.
"""

from __future__ import annotations

import logging
import math
import subprocess
import sys
import threading
import time
from functools import partial
from typing import Final

import msgspec

from accel_dask.sql.frontends.postgres.literals import zone_name
from accel_dask.sql.zone_rules import ZoneRules, Zones
from flightsql_gateway.pipeline.catalog.processes import lean_environment

log = logging.getLogger(__name__)

_COMMAND: Final = (sys.executable, "-m", "accel_dask.executor.catalog.zone_changes")
_TIMEOUT_SECONDS: Final = 10.0
_RETRY_SECONDS: Final = 60.0
_MAX_NEW_ZONES: Final = 2


class RulesUnavailable(Exception):
    """Raised if the rules of a zone cannot be obtained at the moment."""


class DuckDbZones:
    """The rules of each zone that a statement has needed. Thread-safe."""

    def __init__(self, command: tuple[str, ...] = _COMMAND) -> None:
        self._command = command
        self._rules: dict[str, ZoneRules | None] = {}
        self._lock = threading.Lock()
        self._retry_at = -math.inf

    def for_statement(self) -> Zones:
        """Return the rules for one statement, which can start only `_MAX_NEW_ZONES` processes."""
        return partial(self._limited, len(self._rules) + _MAX_NEW_ZONES)

    def _limited(self, limit: int, name: str) -> ZoneRules | None:
        """Return the rules of an IANA time zone, or None for any other `name`.

        The first call for a zone runs a process, which takes about 0.2 s.

        Raises:
            RulesUnavailable: If `limit` zones are known, or a process has failed within a minute.
        """
        try:
            zone = zone_name(name)
        except ValueError:
            return None
        if zone.lower() != name.lower():  # DuckDB does not have PostgreSQL's other spellings.
            return None
        if zone not in self._rules:
            if len(self._rules) >= limit:
                raise RulesUnavailable
            with self._lock:
                if zone not in self._rules:
                    self._rules[zone] = self._read(zone)
        return self._rules[zone]

    def _read(self, zone: str) -> ZoneRules | None:
        if time.monotonic() < self._retry_at:
            raise RulesUnavailable
        try:
            output = subprocess.check_output(
                [*self._command, zone],
                stdin=subprocess.DEVNULL,
                env=lean_environment(),
                timeout=_TIMEOUT_SECONDS,
            )
            rules: ZoneRules | None = msgspec.json.decode(output, type=ZoneRules | None)
        except (OSError, subprocess.SubprocessError, msgspec.DecodeError) as error:
            self._retry_at = time.monotonic() + _RETRY_SECONDS
            log.warning(
                "Cannot read the rules of the time zone %s, so its queries may be slower: %s",
                zone, error,
            )  # fmt: skip
            raise RulesUnavailable from error
        return rules
