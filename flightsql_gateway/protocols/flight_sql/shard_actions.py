"""The `accel.*` actions for clients that read shards directly from executors.

Requests and responses are JSON.
"""

from __future__ import annotations

import base64
import json
from typing import Any

from accel_dask.errors import InvalidQuery
from accel_dask.model.datasets.epoch import ShardSummary
from flightsql_gateway.pipeline.authorization import shards_denied
from flightsql_gateway.pipeline.requests.options import Options, parse_shard, pin_of
from flightsql_gateway.pipeline.requests.query import Query
from flightsql_gateway.pipeline.requests.request import Request
from flightsql_gateway.pipeline.translation.duckdb import DUCKDB
from flightsql_gateway.protocols.flight_sql.accel_actions import read_body
from flightsql_gateway.protocols.flight_sql.call import FlightCall


def shards(body: bytes, call: FlightCall) -> bytes:
    """Return the shards that a query reads, with their column statistics.

    The body is `{"sql": "..."}`. The query must read exactly one dataset. If the request pins an
    epoch, the shards come from that epoch. Otherwise they come from the served epoch. They are
    listed in the epoch's order.
    """
    sql = _string_field(body, "sql")
    with call.recording_errors(sql):
        call.pipeline.count_step(call.principal)
        if call.time_zone != "UTC":
            raise InvalidQuery(
                f"Shards cannot be listed in the time zone {call.time_zone}. Use a session in UTC."
            )
        query = Query(sql=sql, principal=call.principal, options=call.options)
        # The clock is not replaced, because the shards are read at a later time.
        table = call.pipeline.routing.current()
        query = call.pipeline.access.authorize(query, table, call.is_cancelled)
        if query.authorization is not None and query.authorization.is_rewritten:
            raise shards_denied(query.authorization.tables)
        scans = call.pipeline.planner.shards(query, call.is_cancelled)
    routes = {scan.route.dataset_id: scan.route for scan in scans}
    if len(routes) != 1:
        raise InvalidQuery("A query must read exactly one dataset to be split into shards.")
    (route,) = routes.values()
    indexes = sorted({index for scan in scans for index in scan.shards})
    response = {
        "tenant": route.dataset_id.tenant,
        "dataset": route.dataset_id.name,
        "epoch": route.epoch,
        "same_rows_as": route.same_rows_as,
        "total_shards": len(route.shards),
        "shards": [_describe(route.shards[index]) for index in indexes],
    }
    return json.dumps(response).encode()


def ticket(body: bytes, call: FlightCall) -> bytes:
    """Return a signed ticket to query one shard, and a list of executors that can run it.

    The body is `{"sql": "...", "shard": "flights@12/<shard id>"}`. The ticket is valid until the
    query's deadline. The list of executors is empty if no executor can run the query on its own.
    """
    requested = parse_shard(_string_field(body, "shard"), call.principal.tenant)
    statement = Request(
        principal=call.principal,
        dialect=DUCKDB,
        text=_string_field(body, "sql"),
        time_zone=call.time_zone,
        options=Options(
            limits=call.options.limits,
            pins=(*call.options.pins, *pin_of(requested)),
            shard=requested,
            use_rollups=call.options.use_rollups,
        ),
    )
    plan, signed = call.pipeline.issue_ticket(statement)
    fragment = plan.fragments[0]
    candidates = () if fragment.inputs else fragment.candidates
    response = {
        "ticket": base64.b64encode(signed).decode(),
        "executors": [
            {"worker": candidate.worker, "address": candidate.address}
            for candidate in candidates
            if not candidate.is_cold
        ],
    }
    return json.dumps(response).encode()


def _describe(shard: ShardSummary) -> dict[str, Any]:
    return {
        "shard": shard.shard_id,
        "rows": shard.rows,
        "stats": {
            column.name: {"nulls": column.null_count, "lower": column.lower, "upper": column.upper}
            for column in shard.stats
        },
    }


def _string_field(body: bytes, name: str) -> str:
    text = read_body(body).get(name)
    if not isinstance(text, str):
        raise InvalidQuery(f"The field {name!r} of the action body must be a string.")
    return text
