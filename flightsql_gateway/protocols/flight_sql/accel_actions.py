"""Our own actions: receipts and plans, JSON in and out."""

from __future__ import annotations

import json
from typing import Any

from accel_dask.errors import InvalidQuery
from accel_dask.model.codec import encode
from accel_dask.query_planner.pipeline import explain as explain_plan
from flightsql_gateway.pipeline.requests.query import Query
from flightsql_gateway.protocols.flight_sql.call import FlightCall


def receipts(body: bytes, request: FlightCall) -> bytes:
    """The newest receipts of the caller's tenant, `{"last": 10}`, or of the caller alone,
    `{"last": 1, "mine": true}`, or the one of a query, `{"query_id": "..."}` or, by the name that
    the caller gave it in the header x-accel-request, `{"request": "..."}`; always a list."""
    asked = read_body(body)
    tenant = request.principal.tenant
    query_id = asked.get("query_id")
    if query_id is not None:
        receipt = request.receipts.find(tenant, str(query_id))
        return encode([] if receipt is None else [receipt])
    request_name = asked.get("request")
    if request_name is not None:
        receipt = request.receipts.named(tenant, request.principal.user, str(request_name))
        return encode([] if receipt is None else [receipt])
    last = asked.get("last", 10)
    if not isinstance(last, int):
        raise InvalidQuery("'last' must be a number")
    user = request.principal.user if asked.get("mine") is True else ""
    return encode(request.receipts.last(tenant, last, user))


def history(body: bytes, request: FlightCall) -> bytes:
    """What the caller's tenant has asked of this gateway, by shape; the body is not read."""
    del body
    return encode(request.receipts.history.shapes(request.principal.tenant))


def datasets(body: bytes, request: FlightCall) -> bytes:
    """The datasets of the caller's tenant and the epochs they serve; the body is not read."""
    del body
    listed = [
        {"dataset": route.dataset_id.name, "epoch": route.epoch, "same_rows_as": route.same_rows_as}
        for route in request.table.datasets_of(request.principal.tenant)
    ]
    return json.dumps(listed).encode()


def temporary_token(body: bytes, request: FlightCall) -> bytes:
    """Return a bearer token of the caller that expires, for Dask tasks. The body is not read."""
    del body
    return json.dumps(request.temporary_token()).encode()


def cancel(body: bytes, request: FlightCall) -> bytes:
    """End the caller's own call whose header x-accel-request says `{"request": "..."}`."""
    name = read_body(body).get("request")
    if not isinstance(name, str):
        raise InvalidQuery("'request' must be a text")
    return json.dumps(request.pipeline.named_calls.cancel(request.principal, name)).encode()


def explain(body: bytes, request: FlightCall) -> bytes:
    """The plan of `{"sql": "..."}` as text."""
    sql = read_body(body).get("sql")
    if not isinstance(sql, str):
        raise InvalidQuery("'sql' must be a text")
    with request.recording_errors(sql):
        plan = request.pipeline.planner.plan(Query(sql=sql, principal=request.principal))
    return json.dumps(explain_plan(plan)).encode()


def read_body(body: bytes) -> dict[str, Any]:
    try:
        read = json.loads(body or b"{}")
    except ValueError as error:
        raise InvalidQuery("the action's body is not JSON") from error
    if not isinstance(read, dict):
        raise InvalidQuery("the action's body is not a JSON object")
    return read
