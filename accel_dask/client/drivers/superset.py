"""The Superset engine spec, which Superset discovers through an entry point."""

from __future__ import annotations

import datetime as dt
import re
from typing import Any, Final

from sqlalchemy import types
from superset.constants import TimeGrain
from superset.db_engine_specs.base import BaseEngineSpec
from superset.sql.parse import SQLGLOT_DIALECTS
from superset.utils.core import GenericDataType

from accel_dask.client.drivers.dbapi import Cursor
from accel_dask.client.drivers.estimate import estimate_of
from accel_dask.client.drivers.parameters import literal

# Superset parses and regenerates each statement. Make it use DuckDB's dialect, because its generic
# dialect would change the meaning of some statements.
SQLGLOT_DIALECTS.setdefault("accel", SQLGLOT_DIALECTS["duckdb"])

_UNITS: Final = ("second", "minute", "hour", "day", "week", "month", "quarter", "year")
_BUCKETS: Final = {
    TimeGrain.FIVE_SECONDS: "5 SECOND",
    TimeGrain.THIRTY_SECONDS: "30 SECOND",
    TimeGrain.FIVE_MINUTES: "5 MINUTE",
    TimeGrain.TEN_MINUTES: "10 MINUTE",
    TimeGrain.FIFTEEN_MINUTES: "15 MINUTE",
    TimeGrain.THIRTY_MINUTES: "30 MINUTE",
    TimeGrain.SIX_HOURS: "6 HOUR",
}
_MONDAY: Final = "date_trunc('week', {col})"
_MONDAY_FROM_SUNDAY_ON: Final = "date_trunc('week', {col} + INTERVAL 1 DAY)"
_TIME_GRAINS: Final = {
    None: "{col}",
    **{TimeGrain[unit.upper()]: f"date_trunc('{unit}', {{col}})" for unit in _UNITS},
    **{grain: f"time_bucket(INTERVAL {width}, {{col}})" for grain, width in _BUCKETS.items()},
    TimeGrain.WEEK_STARTING_MONDAY: _MONDAY,
    TimeGrain.WEEK_ENDING_SUNDAY: f"({_MONDAY} + INTERVAL 6 DAY)",
    TimeGrain.WEEK_STARTING_SUNDAY: f"({_MONDAY_FROM_SUNDAY_ON} - INTERVAL 1 DAY)",
    TimeGrain.WEEK_ENDING_SATURDAY: f"({_MONDAY_FROM_SUNDAY_ON} + INTERVAL 5 DAY)",
}


class AccelEngineSpec(BaseEngineSpec):  # type: ignore[misc]
    engine = "accel"
    engine_name = "accel-dask"
    default_driver = "flightsql"
    sqlalchemy_uri_placeholder = "accel://user:token@host:31337/"
    supports_file_upload = False

    _time_grain_expressions = _TIME_GRAINS
    # Superset matches type names by prefix, so it would treat DATE[] as a date and INTERVAL as an
    # integer.
    column_type_mappings = (
        (
            re.compile(r".*\]$|LIST|STRUCT|MAP|JSON|UUID|INTERVAL|TIME\b"),
            types.String(),
            GenericDataType.STRING,
        ),
        (re.compile(r"U?(TINY|SMALL|BIG|HUGE)?INT"), types.BigInteger(), GenericDataType.NUMERIC),
    )

    @classmethod
    def epoch_to_dttm(cls) -> str:
        return "epoch_ms(CAST(CAST({col} AS DOUBLE) * 1000 AS BIGINT))"

    @classmethod
    def epoch_ms_to_dttm(cls) -> str:
        return "epoch_ms(CAST({col} AS BIGINT))"

    @classmethod
    def convert_dttm(
        cls, target_type: str, dttm: dt.datetime, db_extra: dict[str, Any] | None = None
    ) -> str | None:
        """Return the timestamp `dttm` as a SQL literal, for use in a time filter.

        The planner can use a literal to skip shards. Return None if `target_type` is not a date or
        timestamp type.
        """
        kind = cls.get_sqla_column_type(target_type)
        if isinstance(kind, types.Date) and dttm.time() == dt.time():
            return literal(dttm.date())
        return literal(dttm) if isinstance(kind, types.Date | types.DateTime) else None

    @classmethod
    def get_cancel_query_id(cls, cursor: Cursor, query: Any) -> str:
        return cursor.request

    @classmethod
    def cancel_query(cls, cursor: Cursor, query: Any, cancel_query_id: str) -> bool:
        return cursor.connection.cancel(cancel_query_id)

    @classmethod
    def get_allow_cost_estimate(cls, extra: dict[str, Any]) -> bool:
        return True

    @classmethod
    def estimate_statement_cost(
        cls, database: Any, statement: str, cursor: Cursor
    ) -> dict[str, str]:
        return estimate_of(line for (line,) in cursor.execute(f"EXPLAIN {statement}"))

    @classmethod
    def query_cost_formatter(cls, raw_cost: list[dict[str, str]]) -> list[dict[str, str]]:
        """Format a cost estimate as one row per statistic.

        One column per statistic would be too wide for Superset's dialog.
        """
        return [{"Figure": name, "Value": text} for one in raw_cost for name, text in one.items()]
