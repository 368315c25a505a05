"""Records that let `accel-dask status` find and check a gateway after its lease has expired."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, field
from typing import ClassVar, Final

from accel_dask.model.ids import GatewayId, Path
from accel_dask.model.member import Gateway

REPORT_PATH: Final = "/report"
"""The URL path at which a gateway serves its `GatewayReport`, on the metrics port."""


@dataclass(frozen=True, slots=True, kw_only=True)
class KnownGateway:
    """A gateway that has started and has not shut down in an orderly way.

    Unlike `Gateway`, this record has no lease. It therefore remains if the gateway crashes or
    cannot reach the metastore. The leader deletes the record if the gateway stays unresponsive.
    """

    KIND: ClassVar[str] = "known_gateway"

    gateway: GatewayId
    address: str
    """The Flight SQL URL."""
    http_port: int
    """The gateway's metrics port, or 0 if it has none."""
    report_token: str = field(repr=False)
    """The token that authorizes requests for `REPORT_PATH`.

    The token is valid only for this gateway process. If another process later listens on the same
    address and receives the token, it gains no access.
    """
    life_sign_in: str = ""
    """See `Gateway.life_sign_in`."""

    @property
    def path(self) -> Path:
        return (KnownGateway.KIND, self.gateway)

    def is_replaced_by(self, others: Collection[KnownGateway]) -> bool:
        """Return whether one of `others` listens on the same ports as this gateway."""
        return any((o.address, o.http_port) == (self.address, self.http_port) for o in others)


@dataclass(frozen=True, slots=True, kw_only=True)
class GatewayReport:
    """A gateway's response to a direct probe."""

    why_not_ready: str = ""
    record: Gateway | None = None
    """The gateway's current `Gateway` record, or None if it is not available.

    The record comes directly from the gateway, so it can be newer than the metastore's copy.
    """
