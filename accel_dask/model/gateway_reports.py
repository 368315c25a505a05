"""The records with which `accel-dask status` finds and checks gateways whose leases expired."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, field
from typing import ClassVar, Final

from accel_dask.model.ids import GatewayId, Path
from accel_dask.model.member import Gateway

REPORT_PATH: Final = "/report"
"""The path on a gateway's metrics port that returns a `GatewayReport`."""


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
    """The token for `REPORT_PATH`. It is valid only for this process, so that a probe reveals no
    other secret to a process that has since taken over the address.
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
    """The record that the gateway would write to the metastore now, if it is available."""
