"""What a protocol's server is given by its gateway, and what the gateway needs of it."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Protocol

from accel_dask.config import GatewaySettings
from accel_dask.model.ids import TenantId
from flightsql_gateway.observability.receipts import Receipts
from flightsql_gateway.pipeline.service import QueryService
from flightsql_gateway.routing.cache import RoutingCache


@dataclass(frozen=True, slots=True, kw_only=True)
class GatewayParts:
    """The parts of a gateway that are the same for every protocol."""

    settings: GatewaySettings
    service: QueryService
    routing: RoutingCache
    receipts: Receipts


class FrontEnd(Protocol):
    """A server that listens. `serve(parts)` of a protocol's module `server` makes it, or raises
    ConfigError."""

    @property
    def url(self) -> str:
        """Where clients connect."""

    def forget(self, tenant: TenantId) -> None:
        """Drop what is kept of a deleted tenant. Called from another thread."""

    def shutdown(self) -> None:
        """Take no more calls, and wait without a limit for those under way."""
