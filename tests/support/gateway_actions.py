"""A client for the gateway's custom Flight actions."""

from __future__ import annotations

from typing import Any

from accel_dask.client.transport import FlightTransport
from accel_dask.wire.flight_client import trusted_certificates


class GatewayActions(FlightTransport):
    def __init__(self, url: str, user: str, token: str) -> None:
        super().__init__(url, user, token, trusted_certificates())

    def receipts(self, last: int) -> list[dict[str, Any]]:
        """Return the latest receipts of the user's tenant, newest first."""
        return self.action("accel.receipts", {"last": last})

    def receipt(self, query_id: str | None = None) -> dict[str, Any] | None:
        """Return the receipt of a query (by default the user's latest), or None if unknown."""
        request = {"query_id": query_id} if query_id else {"last": 1, "mine": True}
        found = self.action("accel.receipts", request)
        return found[0] if found else None

    def explain(self, sql: str) -> str:
        return str(self.action("accel.explain", {"sql": sql}))

    def __enter__(self) -> GatewayActions:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
