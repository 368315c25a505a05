"""A query after translation to DuckDB's SQL. All later stages take this query as input."""

from __future__ import annotations

import datetime as dt
import math
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass

import pyarrow as pa
from msgspec import Struct, field, structs

from accel_dask.access.relations import Relation
from accel_dask.model.ids import DatasetId, TenantId
from accel_dask.model.principal import Principal
from accel_dask.model.routing import DatasetRoute
from accel_dask.sql.frontends.duckdb.statement import Statement
from flightsql_gateway.pipeline.requests.compile_locks import FREE_SECONDS, Compilation
from flightsql_gateway.pipeline.requests.options import DEFAULTS, Options
from flightsql_gateway.routing.transactions import Transaction

ColumnCheck = Callable[[Sequence[DatasetRoute]], None]
"""Raises an AccelError if the routes of a plan have other columns than an earlier stage saw."""


@dataclass(frozen=True, slots=True)
class CatalogFlavor:
    """The extra system catalog objects of one protocol.

    The protocol's clients expect these objects, but DuckDB does not provide them.
    """

    name: str
    setup: Callable[[TenantId, Sequence[DatasetRoute]], Iterable[str]]
    """A function that returns the SQL to create the catalog objects for a tenant's tables.

    The SQL must not create tables in the tenant's schema or change the current schema.
    """


@dataclass(frozen=True, slots=True, kw_only=True)
class Authorization:
    """The facts that the authorization stage has determined about a query."""

    statement: str
    """The statement in DuckDB's SQL before views and grants were applied."""
    tables: tuple[str, ...]
    """The datasets and views that the statement names."""
    schema: int | None = None
    """The `Schema.serial_number` of the views and roles that were applied."""
    is_rewritten: bool = False
    source: Statement | None = None
    """If the statement was rewritten, the original without any EXPLAIN."""
    relations: tuple[Relation, ...] = ()
    """If the statement was rewritten, what the user sees of each table that it names."""
    has_barrier: bool = False
    """Whether the statement relies on DuckDB to apply row policies before the user's conditions.

    Such a statement must not run on a fallback engine. That engine might evaluate the conditions on
    hidden rows, and an error could reveal those rows.
    """
    controlling: frozenset[DatasetId] = frozenset()
    """The datasets that can hold the user's permissions; see `Schema.controlling`."""


class Query(Struct, frozen=True, kw_only=True):
    """A statement in DuckDB's SQL, with its principal, parameters and options."""

    sql: str
    principal: Principal
    parameters: bytes = b""
    """The parameter values as an Arrow IPC stream with one row, or empty."""
    parameter_count: int = 0
    options: Options = DEFAULTS
    explain: str = ""
    """`EXPLAIN` or `EXPLAIN ANALYZE`, if `sql` starts with that command and a space."""
    describe_only: bool = False
    is_unbound: bool = False
    """Whether the query is described before its parameters have values.

    The limits on scans do not apply then, because the values can still exclude shards.
    """
    transaction: Transaction | None = None
    catalog: CatalogFlavor | None = None
    """The system catalog on which the statement runs.

    Translation sets this field only if the statement reads no dataset.
    """
    system_tables: tuple[str, ...] = ()
    """The system tables that a catalog query reads. `sql` refers to them in `SYSTEM_DATABASE`."""
    constants: pa.RecordBatch | None = None
    """The result of a constant query, if it was already computed during translation."""
    verify: ColumnCheck | None = None
    reads_clock: bool = False
    """Whether a second translation of the same request could produce a different query.

    This is True if the translation read a varying input, such as the clock or the connection's ID.
    It is False only if the translation depends on nothing but the principal, the text, the
    parameters, the session's settings and the routing table.
    """
    now: dt.datetime | None = None
    """The time that calls such as `now()` must return, or None if any current time will do.

    It is set in a batch, and if the translator might have replaced such a call.
    """
    arrived_at: float = math.inf
    """A Unix time by which the request had arrived, if the protocol knows one; see `Clock`."""
    text: str = ""
    """The statement as the client sent it. If empty, it equals `sql`."""
    dialect: str = "duckdb"
    translate_ms: float = 0.0
    authorization: Authorization | None = None
    """The result of the authorization stage. The planner requires it if the user is restricted."""
    source: Statement | None = None
    """The statement in `sql`, without any EXPLAIN, as the previous stage has left it."""
    compilation: Compilation = field(default_factory=Compilation)

    def statement(self) -> Statement:
        """Return the statement in `sql`. The gate rejects it if it has EXPLAIN."""
        sql, source = self.sql, self.source
        return source if source is not None and source.text == sql else Statement(sql)

    def explained(self) -> Query:
        """Return the query that follows EXPLAIN, or this query if it has no EXPLAIN."""
        if not self.explain:
            return self
        return structs.replace(self, sql=self.sql[len(self.explain) + 1 :], explain="")

    def with_statement(self, old: Statement, new: Statement, **changes: object) -> Query:
        """Return a copy in which the statement `old` is replaced, and any EXPLAIN is kept."""
        sql = self.sql.removesuffix(old.text) + new.text
        return structs.replace(self, sql=sql, source=new, **changes)

    @property
    def is_rewritten(self) -> bool:
        """Whether the query was rewritten to apply grants or views."""
        return self.authorization is not None and self.authorization.is_rewritten

    @property
    def is_protected(self) -> bool:
        """Whether the user is restricted, and the query was rewritten."""
        return self.principal.is_restricted and self.is_rewritten

    def release(self) -> None:
        """Free the trees of a query that has ended; see `Statement.release`."""
        self.compilation.free_seconds = FREE_SECONDS
        for statement in (self.source, self.authorization.source if self.authorization else None):
            if statement is not None:
                statement.release()

    def detached(self) -> Query:
        """Return a copy that can run in the background after the client's request has ended.

        The copy loses only what belongs to the request, such as its transaction and options. It
        keeps the authorization that `sql` was rewritten with, even if the grants change later.
        That is safe, because a client reaches the copy's result only through the result cache, and
        only if authorizing the client's own query yields the same SQL.
        """
        return structs.replace(
            self,
            options=DEFAULTS,
            transaction=None,
            verify=None,
            text="",
            source=None,
            compilation=Compilation(),
        )
