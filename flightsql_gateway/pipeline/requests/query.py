"""A query as it was asked."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass

from accel_dask.model.ids import TenantId
from accel_dask.model.principal import Principal
from accel_dask.model.routing import DatasetRoute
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
    """What a client asks."""

    sql: str
    principal: Principal
    parameters: bytes = b""
    """Arrow IPC stream with one row; empty: none."""
    parameter_count: int = 0
    options: Options = DEFAULTS
    describe_only: bool = False
    transaction: Transaction | None = None
    catalog: CatalogFlavor | None = None
    """The catalog that the statement is about, if its front end knows that it reads no rows."""
