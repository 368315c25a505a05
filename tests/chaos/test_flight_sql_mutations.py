"""Ten thousand corrupted Flight SQL messages cause no crash, hang or data leak."""

from __future__ import annotations

import random
from collections import Counter
from pathlib import Path

import grpc
import psutil
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from mutations import mutated
from whole_cluster import run_query

from accel_dask.local.cluster import LocalAccelCluster, LocalOptions
from accel_dask.model.datasets.dataset import Dataset, SourceSpec
from accel_dask.model.ids import TenantId
from accel_dask.model.serving.executor import Executor
from accel_dask.model.tenant import MIB
from accel_dask.wire.protobuf import message_classes
from flightsql_gateway.protocols.flight_sql import messages

pytestmark = pytest.mark.chaos

FLIGHT = message_classes(
    "test.flight",
    """
Bytes: bytes value=1
Descriptor: int32 type=1, bytes cmd=2
Action: string type=1, bytes body=2
Data: bytes descriptor=1, bytes header=2, bytes body=1000
""",
    "proto2",
)
SECRET = "confidential"
STATEMENTS = (
    "SELECT word, count(*) FROM words WHERE word <> 'x' GROUP BY 1",
    "SELECT * FROM information_schema.columns",
    "SHOW ALL TABLES",
    "BEGIN",
    "SET search_path = 'acme'",
)
Call = tuple[str, list[bytes]]


def encoded(kind: str, **fields: object) -> bytes:
    return FLIGHT[kind](**fields).SerializeToString()


def command(kind: str, **fields: object) -> bytes:
    return messages.wrap(messages.new(kind, **fields))


def send(channel: grpc.Channel, token: str, call: Call) -> list[bytes]:
    method = channel.stream_stream(f"/arrow.flight.protocol.FlightService/{call[0]}")
    return list(method(iter(call[1]), timeout=60, metadata=[("authorization", f"Bearer {token}")]))


def valid_calls(channel: grpc.Channel, token: str) -> list[Call]:
    request = command("ActionCreatePreparedStatementRequest", query="FROM words WHERE word = ?")
    prepare = "DoAction", [encoded("Action", type="CreatePreparedStatement", body=request)]
    result = FLIGHT["Bytes"].FromString(send(channel, token, prepare)[0]).value
    handle = messages.unwrap(result)[1].prepared_statement_handle
    prepared = command("CommandPreparedStatementQuery", prepared_statement_handle=handle)
    descriptor = encoded("Descriptor", type=2, cmd=prepared)
    row = pa.record_batch({"0": ["words"]})
    schema, batch = (pa.ipc.read_message(part.serialize()) for part in (row.schema, row))
    bind = [
        encoded("Data", descriptor=descriptor, header=bytes(schema.metadata)),
        encoded("Data", header=bytes(batch.metadata), body=bytes(batch.body)),
    ]
    commands = [
        *(command("CommandStatementQuery", query=sql) for sql in STATEMENTS),
        command("CommandGetTables", table_name_filter_pattern="%", include_schema=True),
        command("CommandGetSqlInfo", info=[0, 1, 504]),
    ]
    return [
        prepare,
        *[("DoPut", bind)] * 4,
        ("GetSchema", [descriptor]),
        ("DoAction", [encoded("Action", type="accel.receipts", body=b'{"last": 10}')]),
        *(("GetFlightInfo", [encoded("Descriptor", type=2, cmd=cmd)]) for cmd in commands),
        *(("DoGet", [encoded("Bytes", value=cmd)]) for cmd in commands),
    ]


def corrupted(call: Call, rng: random.Random) -> Call:
    """Corrupt a call. One in four corrupts only the SQL, which other mutations rarely reach."""
    if rng.randrange(4) == 0:
        sql = mutated(rng.choice(STATEMENTS).encode(), rng).decode(errors="ignore")
        return "DoGet", [encoded("Bytes", value=command("CommandStatementQuery", query=sql))]
    parts, at = list(call[1]), rng.randrange(len(call[1]))
    parts[at] = mutated(parts[at], rng)
    return call[0], parts


def test_corrupted_messages_are_harmless(tmp_path: Path) -> None:
    with LocalAccelCluster(LocalOptions(workers=1)) as cluster:
        url, tokens = cluster.gateway_urls[0], {}
        for tenant, name in (("acme", "words"), ("rival", SECRET)):
            tokens[tenant] = cluster.create_tenant(tenant)
            pq.write_table(pa.table({"word": [name]}), file := tmp_path / f"{name}.parquet")
            source = SourceSpec(connector="parquet", options=(("path", str(file)),))
            cluster.create_dataset(Dataset(tenant=TenantId(tenant), name=name, source=source))
            cluster.publish(tenant, name)
        processes = cluster.pids(), {e.incarnation for e in cluster.view.records(Executor)}
        gateway = psutil.Process(cluster.pids()["gateway-0"])
        rng, outcomes, memory = random.Random(0), Counter[str](), []
        with grpc.insecure_channel(url.removeprefix("grpc://")) as channel:
            calls = valid_calls(channel, tokens["acme"])
            for call in calls:
                send(channel, tokens["acme"], call)
            for _ in range(10):
                assert run_query(
                    url, "rival", tokens["rival"], f"FROM {SECRET}", use_cache=False
                ) == [(SECRET,)]
                for call in rng.choices(calls, k=1000):
                    try:
                        outcome, seen = (
                            "OK",
                            repr(send(channel, tokens["acme"], corrupted(call, rng))),
                        )
                    except grpc.RpcError as error:
                        outcome, seen = error.code().name, error.details()
                    outcomes[outcome] += 1
                    assert outcome not in {"DEADLINE_EXCEEDED", "UNAVAILABLE"}, seen
                    assert SECRET not in seen
                    assert "Traceback" not in seen
                memory.append(gateway.memory_info().rss)
        print(outcomes, [size // MIB for size in memory])
        assert outcomes["OK"] > 100
        assert memory[-1] - memory[1] < 16 * MIB
        assert (
            cluster.pids(),
            {e.incarnation for e in cluster.view.records(Executor)},
        ) == processes
