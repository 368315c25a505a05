"""A request after translation, as the remaining stages receive it."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass

import pyarrow as pa

from accel_dask.model.ids import TenantId
from accel_dask.model.principal import Principal
from accel_dask.model.routing import DatasetRoute
from accel_dask.query_planner.plan import QueryPlan
from flightsql_gateway.pipeline.requests.options import DEFAULTS, Options
from flightsql_gateway.routing.transactions import Transaction


@dataclass(frozen=True, slots=True)
class CatalogFlavor:
    """What the clients of one protocol expect in a catalog, beyond DuckDB's own."""

    name: str
    setup: Callable[[TenantId, Sequence[DatasetRoute]], Iterable[str]]
    """Statements that make it for a tenant's tables. They make no table in the tenant's schema,
    and leave that the current one."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Query:
    """A statement in DuckDB's SQL, and who runs it."""

    sql: str
    principal: Principal
    parameters: bytes = b""
    """Arrow IPC stream with one row; empty: none."""
    parameter_count: int = 0
    options: Options = DEFAULTS
    describe_only: bool = False
    transaction: Transaction | None = None
    catalog: CatalogFlavor | None = None
    """The catalog to query, if the translation found that the statement reads no dataset."""
    constants: pa.RecordBatch | None = None
    """The result, if the translation could already compute it."""
    verify: Callable[[QueryPlan], None] | None = None
    """Raises an AccelError if the datasets of a plan differ from those the translation assumed."""
    text: str = ""
    """The statement as the client sent it. If empty, it equals `sql`."""
    dialect: str = "duckdb"
    translate_ms: float = 0.0
