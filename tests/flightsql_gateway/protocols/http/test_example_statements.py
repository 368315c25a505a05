"""The example application's statements under its row policy."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import duckdb
import pytest
from access_site import access_site, token_of
from http_world import client_of

from accel_dask.demo.app.hosting import POLICY
from accel_dask.demo.app.statements import SAMPLE_PARAMETERS, STATEMENTS
from accel_dask.model.access.roles import Grant
from flightsql_gateway.pipeline.pipeline import Pipeline
from flightsql_gateway.pipeline.requests.query import Query

FLIGHTS = """
    SELECT DATE '2013-06-01' AS day, 9::BIGINT AS hour, 5::BIGINT AS dep_delay,
        719::BIGINT AS distance, 'EWR' AS origin, 'ORD' AS dest, unnest(['UA', 'AA']) AS carrier
"""
ALL_FILTERS = {"hour_from": 5, "hour_to": 23, "dest": "ORD"}


def test_statements_need_no_barrier(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    barriers, authorize = set(), Pipeline.authorize

    def recording(pipeline: Pipeline, query: Query, is_cancelled: Any) -> Query:
        result = authorize(pipeline, query, is_cancelled)
        if result.authorization:
            barriers.add(result.authorization.has_barrier)
        return result

    monkeypatch.setattr(Pipeline, "authorize", recording)
    with access_site(tmp_path) as site, duckdb.connect() as database:
        site.serve("flights", [database.sql(FLIGHTS).to_arrow_table()])
        site.switch()
        user = site.grantee(Grant(table="flights", where=POLICY), carrier="UA")
        with client_of(f"http://127.0.0.1:{site.port('http')}", token_of(user)) as client:
            for name in ("totals", "histogram", "ranking"):
                sample = SAMPLE_PARAMETERS[name]
                no_filters = {key: sample[key] for key in sample.keys() & {"brushed", "chart"}}
                for parameters in (sample | ALL_FILTERS, dict.fromkeys(sample) | no_filters):
                    body = {"sql": STATEMENTS[name], "parameters": parameters}
                    result = client.post("/v1/query", json=body).json()
                    flights = [column["name"] for column in result["columns"]].index("flights")
                    assert [row[flights] for row in result["rows"]] == [1]
    assert barriers == {False}
