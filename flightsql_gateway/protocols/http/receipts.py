"""`/v1/queries`: the receipts of recent queries."""

from __future__ import annotations

from typing import Annotated, Any, Final

import msgspec
from msgspec import Meta, Struct
from starlette.responses import Response

from accel_dask.errors import InvalidRequest
from accel_dask.model.principal import Principal
from flightsql_gateway.observability.receipts import MAX_RECEIPTS, Receipt, ReceiptFilter
from flightsql_gateway.protocols.base import GatewayParts
from flightsql_gateway.protocols.http.calls import HttpCall, json_response, url_fields

_SIBLING_REQUEST: Final = "receipts"


class ReceiptFields(Struct, frozen=True, forbid_unknown_fields=True):
    """The fields in the URL that select receipts."""

    limit: Annotated[int, Meta(ge=1, le=MAX_RECEIPTS)] = 20
    """The maximum number of receipts."""
    mine: bool = False
    """Whether an administrator gets only the administrator's own receipts."""
    request: str = ""
    """Selects the caller's latest query that had this name in the header `X-Accel-Request`."""


class ReceiptList(Struct, frozen=True):
    """The receipts of recent queries, newest first."""

    queries: list[Receipt]


async def queries(call: HttpCall) -> Response:
    """List the receipts of recent queries on this gateway.

    Only an administrator gets the receipts of other users. A user with restricted access gets
    receipts without the values that depend on hidden data.
    """
    fields = url_fields(call, ReceiptFields)
    wanted = ReceiptFilter(last=fields.limit, is_own=fields.mine, request=fields.request or None)
    return await call.in_thread(lambda: json_response(ReceiptList(_collected(call, wanted))))


async def receipt(call: HttpCall) -> Response:
    """Return the receipt of one query, which describes how the query ran."""
    query_id = call.request.path_params["query_id"]
    for found in await call.in_thread(_collected, call, ReceiptFilter(query_id=query_id)):
        return json_response(found)
    raise InvalidRequest(
        f"This gateway has no receipt for the query {query_id[:100]!r}. It stores the last "
        f"{MAX_RECEIPTS:,} receipts of each tenant. Older queries are in system.queries.",
        status=404,
    )


def share_receipts(parts: GatewayParts) -> None:
    """Let the other processes on the same port read this process's receipts."""

    def respond(*arguments: Any) -> list[Receipt]:
        return parts.receipts.visible(*msgspec.convert(arguments, tuple[Principal, ReceiptFilter]))

    parts.siblings.handle(_SIBLING_REQUEST, respond)


def _collected(call: HttpCall, wanted: ReceiptFilter) -> list[Receipt]:
    """Return receipts from all processes, because a client's requests can reach any of them."""
    parts = call.parts
    parts.pipeline.count_step(call.principal)
    found = parts.receipts.visible(call.principal, wanted)
    for _, response in parts.siblings.ask(_SIBLING_REQUEST, call.principal, wanted):
        found += msgspec.convert(response or [], list[Receipt])
    found.sort(key=lambda one: one.started_at_ms, reverse=True)
    return found[: wanted.last if wanted.request is None else 1]
