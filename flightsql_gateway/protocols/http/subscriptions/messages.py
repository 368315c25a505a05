"""The request and the events of a subscription. The OpenAPI document is generated from them."""

from __future__ import annotations

from typing import Annotated, Any

from msgspec import Meta, Struct

from flightsql_gateway.protocols.http.messages import DatasetVersion, Problem, ResultColumn, TileId


class TileRequest(Struct, frozen=True, forbid_unknown_fields=True):
    """A query whose result the client wants to keep up to date."""

    sql: str
    parameters: list[Any] | dict[str, Any] | None = None
    """A list for `?` and `$1` placeholders, or an object for `$name` placeholders."""
    version: Annotated[str, Meta(max_length=100)] | None = None
    """The version of the result that the client already has. That version is not sent again."""


class SubscriptionRequest(Struct, frozen=True, forbid_unknown_fields=True):
    """The tiles of a dashboard, under IDs that the client chooses."""

    tiles: Annotated[dict[TileId, TileRequest], Meta(min_length=1)]


class TileResult(Struct, frozen=True):
    """The complete result of a tile."""

    columns: list[ResultColumn]
    rows: list[list[Any]]
    row_count: int
    version: str
    """A digest of the columns and rows. It is the same on every gateway."""


class TileFailure(Struct, frozen=True):
    """The error of a tile. The subscription continues, and sends the tile again if it recovers."""

    error: Problem


class Update(Struct, frozen=True):
    """The data of an `update` event."""

    datasets: list[DatasetVersion]
    """The epochs that all tiles now reflect, including the tiles that this event omits."""
    tiles: dict[str, TileResult | TileFailure]
    """The tiles that have changed. It is empty if only the epochs have changed."""
