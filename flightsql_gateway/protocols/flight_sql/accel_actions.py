"""The `accel.*` Flight actions for receipts, plans and tokens. Requests and responses are JSON."""

from __future__ import annotations

import hmac
import json
from typing import Any

from accel_dask.errors import InvalidQuery, PermissionDenied
from accel_dask.model.codec import encode
from accel_dask.model.serving.ticket import purpose_key
from flightsql_gateway.observability.receipts import ReceiptFilter
from flightsql_gateway.pipeline.local import explanation
from flightsql_gateway.pipeline.requests.request import Request
from flightsql_gateway.pipeline.translation.duckdb import DUCKDB
from flightsql_gateway.protocols.flight_sql.call import FlightCall


def receipts(body: bytes, call: FlightCall) -> bytes:
    """Return the receipts that the JSON request body selects.

    The body `{"last": 10}` selects the tenant's newest receipts. Add `"mine": true` to get only the
    caller's own receipts. The body `{"query_id": ...}` selects one query by its ID. The body
    `{"request": ...}` selects one query by the name in its `x-accel-request` header.

    Only an administrator gets the receipts of other users. A restricted user gets redacted
    receipts.
    """
    return encode(call.receipts.visible(call.principal, _receipt_filter(read_body(body))))


def _receipt_filter(fields: dict[str, Any]) -> ReceiptFilter:
    if (query_id := fields.get("query_id")) is not None:
        return ReceiptFilter(query_id=str(query_id))
    if (request_name := fields.get("request")) is not None:
        return ReceiptFilter(request=str(request_name))
    if not isinstance(last := fields.get("last", 10), int):
        raise InvalidQuery("The field 'last' of the action body must be an integer.")
    return ReceiptFilter(last=last, is_own=fields.get("mine") is True)


def history(body: bytes, call: FlightCall) -> bytes:
    """Return the totals of the tenant's queries on this gateway, grouped by query shape.

    The request body is ignored.
    """
    del body
    if not call.principal.is_admin:
        raise PermissionDenied(
            "Reading the query history requires the role admin, because the history contains "
            "other users' statements."
        )
    return encode(call.receipts.history.shapes(call.principal.tenant))


def datasets(body: bytes, call: FlightCall) -> bytes:
    """Return the tenant's datasets with their current epochs. The request body is ignored.

    The list also includes each view that reads a dataset hidden from the user. Such a view has a
    version number instead of an epoch.
    """
    del body
    visible = call.pipeline.access.visible(call.principal, call.table).datasets
    listed: list[dict[str, object]] = [
        {"dataset": route.dataset_id.name, "epoch": route.epoch, "same_rows_as": route.same_rows_as}
        for route in call.table.datasets_of(call.principal.tenant)
        if route.dataset_id in visible
    ]
    listed += [
        {"dataset": view, "epoch": version, "same_rows_as": None}
        for view, version in call.pipeline.access.view_versions(call.principal, call.table).items()
    ]
    return json.dumps(listed).encode()


def access_version(body: bytes, call: FlightCall) -> bytes:
    """Return a string that changes whenever the caller's roles or claims, or any views, change.

    It also changes when a dataset that the caller's row policies or views read is refreshed.
    Clients use it in cache keys. It is a keyed hash, because policies are secret. The request body
    is ignored.
    """
    del body
    access = call.table.access_of(call.principal.tenant)
    roles = [access.roles.get(name) for name in call.principal.roles]
    data = call.pipeline.access.controlling_version(call.principal, call.table)
    described = encode((call.principal, roles, sorted(access.views.items()), data))
    key = purpose_key(call.handle_keys[0], "access version")
    return json.dumps(hmac.new(key, described, "sha256").hexdigest()).encode()


def temporary_token(body: bytes, call: FlightCall) -> bytes:
    """Return an expiring bearer token for the caller's Dask tasks. The request body is ignored."""
    del body
    return json.dumps(call.temporary_token()).encode()


def cancel(body: bytes, call: FlightCall) -> bytes:
    """Cancel one of the caller's queries by name.

    The body is `{"request": "<name>"}`, with the name from the query's x-accel-request header.
    """
    name = read_body(body).get("request")
    if not isinstance(name, str):
        raise InvalidQuery("The field 'request' of the action body must be a string.")
    return json.dumps(call.pipeline.named_calls.cancel(call.principal, name)).encode()


def explain(body: bytes, call: FlightCall) -> bytes:
    """Return the plan of a query as a JSON string. The body is `{"sql": "..."}`."""
    sql = read_body(body).get("sql")
    if not isinstance(sql, str):
        raise InvalidQuery("The field 'sql' of the action body must be a string.")
    with call.recording_errors(sql):
        request = Request(
            principal=call.principal,
            dialect=DUCKDB,
            text=sql,
            options=call.options,
            time_zone=call.time_zone,
        )
    pipeline = call.pipeline
    with pipeline.prepared(request, call.is_cancelled) as query:
        _, text = explanation(
            query, pipeline.planner, pipeline.results, pipeline.advice, call.is_cancelled
        )
    return json.dumps(text).encode()


def read_body(body: bytes) -> dict[str, Any]:
    try:
        parsed = json.loads(body or b"{}")
    except ValueError as error:
        raise InvalidQuery("The action body is not valid JSON.") from error
    if not isinstance(parsed, dict):
        raise InvalidQuery("The action body must be a JSON object.")
    return parsed
