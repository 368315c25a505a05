"""Defines the request that a protocol passes to the pipeline, and the SQL dialect interface."""

from __future__ import annotations

import datetime as dt
from collections.abc import Callable
from typing import Final, NamedTuple, Protocol

import pyarrow as pa
from msgspec import Struct

from accel_dask.model.principal import Principal
from accel_dask.model.routing import RoutingTable
from accel_dask.sql.cache import StatementCache
from accel_dask.sql.frontends.mysql.translator import MySqlTranslator
from accel_dask.sql.frontends.postgres.translator import PostgresTranslator
from flightsql_gateway.pipeline.requests.compile_locks import CompileLock
from flightsql_gateway.pipeline.requests.options import DEFAULTS, Options
from flightsql_gateway.pipeline.requests.query import CatalogFlavor, ColumnCheck
from flightsql_gateway.routing.transactions import Transaction


class Translators:
    """The translators of one tenant."""

    def __init__(self, cache: StatementCache) -> None:
        self.postgres: Final = PostgresTranslator(cache)
        self.mysql: Final = MySqlTranslator(cache)


class TranslationContext(NamedTuple):
    """The context in which a dialect translates one statement."""

    principal: Principal
    routing: Callable[[], RoutingTable]
    """A function that returns the routing table, adjusted for the statement's pinned epochs."""
    check_dataset: Callable[[str], None]
    """A function that takes a dataset's name and checks that the dataset can be queried.

    If not, the function raises the same error as the planner.
    """
    translators: Translators
    compile_lock: CompileLock
    now: Callable[[], dt.datetime]
    """Returns the current time in UTC, without a time zone."""


class Translation[D](Struct, frozen=True):
    """A statement in DuckDB's SQL."""

    sql: str
    """The statement. If it is composed SQL, later stages need not parse it."""
    description: D
    """The description of the result columns in the client's dialect."""
    catalog: CatalogFlavor | None = None
    constants: pa.RecordBatch | None = None
    verify: ColumnCheck | None = None
    reads_clock: bool = False
    """See `Query.reads_clock`."""
    explain: str = ""
    """`EXPLAIN` or `EXPLAIN ANALYZE`, if the client wants the plan instead of the rows."""
    system_tables: tuple[str, ...] = ()
    """See `Query.system_tables`."""
    depends_on_zone: bool = False
    """Whether the result of a catalog query might depend on `Request.time_zone`."""


class Dialect[D](Protocol):
    """An SQL dialect, with the session settings and parameters needed for translation."""

    @property
    def name(self) -> str:
        """The name of the dialect, as shown in receipts."""

    def translate(self, text: str, context: TranslationContext) -> Translation[D]:
        """Translate one statement.

        Raises:
            AccelError: If the statement is invalid or not supported.
        """


class Request[D](Struct, frozen=True, kw_only=True):
    """One statement as a client sent it."""

    principal: Principal
    dialect: Dialect[D]
    text: str
    parameters: bytes = b""
    """The values of DuckDB's parameters as an Arrow IPC stream with one row, or empty."""
    parameter_count: int = 0
    options: Options = DEFAULTS
    transaction: Transaction | None = None
    time_zone: str = "UTC"
    """The session's time zone for DuckDB's dialect. The other dialects apply their own setting."""
