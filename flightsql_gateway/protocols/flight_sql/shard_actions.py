"""Our own actions for clients that read shard by shard, where the shards are; JSON in and out."""

from __future__ import annotations

import base64
import json
from typing import Any

from accel_dask.errors import InvalidQuery
from accel_dask.model.datasets.epoch import ShardSummary
from flightsql_gateway.pipeline.requests.options import Options, parse_shard, pin_of
from flightsql_gateway.pipeline.requests.request import Request
from flightsql_gateway.pipeline.translation.duckdb import DUCKDB
from flightsql_gateway.protocols.flight_sql.accel_actions import read_body
from flightsql_gateway.protocols.flight_sql.call import FlightCall


def shards(body: bytes, request: FlightCall) -> bytes:
    """The shards that `{"sql": "..."}`, over one dataset, reads of the epoch that serves now or
    is pinned, in the epoch's order, with what is known of their values."""
    sql = _text(body, "sql")
    with request.recording_errors(sql):
        scans = request.pipeline.planner.shards(sql, request.principal, request.pinned_table)
    routes = {scan.route.dataset_id: scan.route for scan in scans}
    if len(routes) != 1:
        raise InvalidQuery("only a query over one dataset can be read shard by shard")
    (route,) = routes.values()
    kept = sorted({index for scan in scans for index in scan.shards})
    answer = {
        "tenant": route.dataset_id.tenant,
        "dataset": route.dataset_id.name,
        "epoch": route.epoch,
        "same_rows_as": route.same_rows_as,
        "total_shards": len(route.shards),
        "shards": [_describe(route.shards[index]) for index in kept],
    }
    return json.dumps(answer).encode()


def ticket(body: bytes, request: FlightCall) -> bytes:
    """A signed ticket for `{"sql": "...", "shard": "flights@12/<shard id>"}`, good until the
    query's deadline, and the executors that take it. No executor: none can answer it alone."""
    asked = parse_shard(_text(body, "shard"), request.principal.tenant)
    statement = Request(
        principal=request.principal,
        dialect=DUCKDB,
        text=_text(body, "sql"),
        options=Options(
            limits=request.options.limits,
            pins=(*request.options.pins, *pin_of(asked)),
            shard=asked,
        ),
    )
    plan, signed = request.pipeline.issue_ticket(statement)
    fragment = plan.fragments[0]
    candidates = () if fragment.inputs else fragment.candidates
    answer = {
        "ticket": base64.b64encode(signed).decode(),
        "executors": [
            {"worker": candidate.worker, "address": candidate.address}
            for candidate in candidates
            if not candidate.is_cold
        ],
    }
    return json.dumps(answer).encode()


def _describe(shard: ShardSummary) -> dict[str, Any]:
    return {
        "shard": shard.shard_id,
        "rows": shard.rows,
        "stats": {
            column.name: {"nulls": column.null_count, "lower": column.lower, "upper": column.upper}
            for column in shard.stats
        },
    }


def _text(body: bytes, name: str) -> str:
    text = read_body(body).get(name)
    if not isinstance(text, str):
        raise InvalidQuery(f"{name!r} must be a text")
    return text
