"""Records that let `accel-dask status` find and check a gateway after its lease has expired."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import dataclass, field
from typing import ClassVar, Final

from accel_dask.model.ids import GatewayId, Path
from accel_dask.model.member import Gateway

REPORT_PATH: Final = "/report"
"""The URL path at which a gateway serves its `GatewayReport`, on the metrics port."""
_DEFAULT_SERVING_SECONDS: Final = 3600.0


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
    process: int = 0
    """The gateway's index among the processes that share its ports."""
    life_sign_in: str = ""
    """See `Gateway.life_sign_in`."""
    frozen_serving_seconds: float = _DEFAULT_SERVING_SECONDS
    """The gateway's setting of this name. Hosts keep serving for as long as any gateway does."""

    @property
    def path(self) -> Path:
        return (KnownGateway.KIND, self.gateway)

    def is_replaced_by(self, others: Collection[KnownGateway]) -> bool:
        """Return whether one of `others` has taken this gateway's place on its ports."""
        place = (self.address, self.http_port, self.process)
        return any((other.address, other.http_port, other.process) == place for other in others)


@dataclass(frozen=True, slots=True, kw_only=True)
class GatewayReport:
    """A gateway's response to a direct probe."""

    why_not_ready: str = ""
    is_frozen: bool = False
    """Whether the gateway accepted the connection but did not respond. The prober sets this."""
    record: Gateway | None = None
    """The gateway's current `Gateway` record, or None if it is not available.

    The record comes directly from the gateway, so it can be newer than the metastore's copy.
    """
    seconds_left: float | None = None
    """How much longer the gateway serves without the metastore, or None if that is unknown."""


def longest_serving_seconds(gateways: Iterable[KnownGateway]) -> float:
    """Return how long the last of `gateways` keeps serving without the metastore."""
    limits = (gateway.frozen_serving_seconds for gateway in gateways)
    return max(limits, default=_DEFAULT_SERVING_SECONDS)
