"""A gateway sends the traces of queries to an OTLP collector."""

from __future__ import annotations

import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Any

import psycopg
import pytest
from adbc_driver_flightsql import dbapi
from gateway_world import World, flights
from otlp_receiver import Receiver
from waiting import LONG_SECONDS

from accel_dask.config import TracingSettings
from accel_dask.errors import ConfigError
from accel_dask.model.member import WireProtocol

TRACE, PARENT = "4bf92f3577b34da6a3ce929d0e0e4736", "00f067aa0ba902b7"
HEADER = "adbc.flight.sql.rpc.call_header.traceparent"
SQL = "SELECT count(*) FROM flights WHERE 'private' <> 'value'"


@pytest.fixture
def receiver(monkeypatch: pytest.MonkeyPatch) -> Iterator[Receiver]:
    monkeypatch.setattr("flightsql_gateway.observability.tracing._CLOSE_SECONDS", LONG_SECONDS)
    with Receiver() as listening:
        yield listening


@contextmanager
def traced(endpoint: str, **settings: Any) -> Iterator[World]:
    """Yield a running gateway. All spans have been sent when the `with` block has ended."""
    with closing(World(protocol=WireProtocol.POSTGRES)) as world:
        world.tenant("acme")
        world.serve("acme", {"flights": (1, [flights()])})
        world.app.trace(TracingSettings(endpoint=endpoint, **settings))
        world.start()
        world.url = world.app.urls[WireProtocol.FLIGHT_SQL]
        yield world


def run(world: World, sql: str, **options: str) -> None:
    with world.connect("acme", "secret-of-acme", **options) as db, db.cursor() as cursor:
        cursor.execute(sql)
        cursor.fetchall()


def test_a_header_continues_the_clients_trace(receiver: Receiver) -> None:
    with traced(receiver.url, sample_ratio=0) as world:
        run(world, SQL + " AND true")
        run(world, SQL + " AND false", **{HEADER: f"00-{'1' * 32}-{PARENT}-00"})
        run(world, SQL, **{HEADER: f"00-{TRACE}-{PARENT}-01"})
        query_id = world.executors[0].tickets[-1].query_id
    spans = receiver.trace(TRACE)
    assert {span.trace_id for span in receiver.spans} == {TRACE}, "the others are not sampled"
    query, execute, remote = spans["query"], spans["execute"], spans["run"]
    parents = [span.parent_id for span in (query, spans["plan"], execute, remote)]
    assert parents == [PARENT, query.span_id, query.span_id, execute.span_id]
    assert (query.service, remote.service) == ("accel-dask-gateway", "accel-dask-executor")
    assert all(query.start_ns <= s.start_ns <= s.end_ns <= query.end_ns for s in spans.values())
    assert query.attributes["accel.query_id"] == query_id
    assert query.attributes["db.namespace"] == "acme"
    assert query.attributes["db.query.text"] == "SELECT count(*) FROM flights WHERE ? <> ?"
    assert not query.has_failed


def test_a_comment_continues_the_trace_and_allows_cache_hits(receiver: Receiver) -> None:
    with traced(receiver.url, sample_ratio=0) as world:
        port = int(world.app.urls[WireProtocol.POSTGRES].rpartition(":")[2])
        login = {"user": "acme", "password": "secret-of-acme", "dbname": "acme"}
        with psycopg.connect(host="127.0.0.1", port=port, autocommit=True, **login) as db:
            db.execute(f"{SQL} /*{' ' * 3000}traceparent='00-{TRACE}-{PARENT}-01'*/")
            db.execute(f"/*traceparent='00-{'2' * 32}-{PARENT}-01'*/ {SQL}")
    assert receiver.trace(TRACE)["query"].parent_id == PARENT
    hit = receiver.trace("2" * 32)
    assert hit["query"].attributes["accel.reuse"] == "hit"
    assert "execute" not in hit


def test_a_failure_has_its_code_but_no_values(receiver: Receiver) -> None:
    with traced(receiver.url, sample_ratio=1) as world, pytest.raises(dbapi.Error):
        run(world, "SELECT 'private'::INTEGER FROM flights", **{HEADER: "not valid"})
    (trace_id,) = {span.trace_id for span in receiver.spans if span.has_failed}
    query = receiver.trace(trace_id)["query"]
    assert (query.parent_id, query.attributes["error.type"]) == ("", "INVALID_QUERY")
    assert b"private" not in receiver.received


def test_clients_cannot_exceed_the_limit_of_traces(receiver: Receiver) -> None:
    with traced(receiver.url, tenant_traces_per_second=0) as world:
        run(world, SQL, **{HEADER: f"00-{TRACE}-{PARENT}-01"})
    assert receiver.spans == []


def test_a_silent_collector_blocks_neither_queries_nor_shutdown() -> None:
    with (
        socket.create_server(("127.0.0.1", 0)) as silent,
        traced(f"http://127.0.0.1:{silent.getsockname()[1]}", sample_ratio=1) as world,
    ):
        run(world, SQL)


def test_opentelemetry_is_not_imported_without_an_endpoint() -> None:
    script = "import sys, flightsql_gateway.app; sys.exit('opentelemetry' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", script], check=False).returncode == 0


@pytest.mark.parametrize("wrong", [{"endpoint": "collector:4318"}, {"sample_ratio": 2}])
def test_invalid_settings_are_rejected(wrong: dict[str, Any]) -> None:
    with pytest.raises(ConfigError):
        TracingSettings(**wrong)
