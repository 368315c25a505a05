"""A real cluster behind PostgreSQL's protocol: two hosts, damaged messages, idle sessions."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import ExitStack, closing
from functools import partial
from types import SimpleNamespace

import duckdb
import psutil
import psycopg
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from gateway_world import flights
from postgres_oracle import assert_same, cases, query, real_postgres
from postgres_wire import RawClient, send_mutations
from postgres_world import KINDS, QUOTA

from accel_dask.local.cluster import LocalAccelCluster, LocalOptions
from accel_dask.model.datasets.dataset import Dataset, SourceSpec, Spread
from accel_dask.model.tenant import MIB
from flightsql_gateway.protocols.postgres.messages import message

pytestmark = [pytest.mark.chaos, pytest.mark.timeout(600)]


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SimpleNamespace]:
    with duckdb.connect() as engine:  # Arrow cannot write intervals to Parquet.
        kinds = engine.execute(KINDS).sql("SELECT * EXCLUDE v FROM kinds").to_arrow_table()
    options = LocalOptions(workers=2, gateway_port=0, postgres=True, postgres_port=0)
    with LocalAccelCluster(options) as cluster:
        token = cluster.create_tenant("acme", QUOTA)
        cluster.create_tenant("other")
        for tenant, name, rows in (
            ("acme", "kinds", kinds),
            ("acme", "flights", flights()),
            ("other", "hidden", pa.table({"classified": ["classified"] * 3})),
        ):
            directory = tmp_path_factory.mktemp(name)
            pq.write_table(rows[:2], directory / "0.parquet")
            pq.write_table(rows[2:], directory / "1.parquet")
            source = SourceSpec(connector="parquet", options=(("path", str(directory)),))
            cluster.create_dataset(
                Dataset(
                    tenant=tenant,
                    name=name,
                    source=source,
                    shard_target_bytes=1,
                    spread=Spread.SPREAD,
                )
            )
            cluster.publish(tenant, name)
        url = cluster.protocol_urls["postgres"]
        yield SimpleNamespace(
            cluster=cluster,
            port=int(url.rpartition(":")[2]),
            token=token,
            connect=partial(psycopg.connect, url, user="acme", password=token, autocommit=True),
            memory=psutil.Process(cluster.pids()["gateway-0"]).memory_info,
        )


def test_two_host_results_match_postgresql(site: SimpleNamespace) -> None:
    different = []
    with real_postgres() as real, site.connect() as ours:
        real.execute("ALTER TABLE kinds DROP v")
        for case in cases("same") + cases("in every zone") + cases("analysts"):
            try:
                if not re.search(r"\bv\b|attnum", case):
                    assert_same((ours, real), query(case))
            except (AssertionError, psycopg.Error) as error:
                different.append(f"{case}: {error}")
    assert not different, "\n".join(different)


def test_timestamptz_range_prunes_shards(site: SimpleNamespace) -> None:
    with site.connect(options="-c TimeZone=Asia/Tokyo") as connection:
        plan = connection.execute("EXPLAIN SELECT id FROM kinds WHERE tz > '2024-06-01T00:00Z'")
        assert "1 of 2 shards" in str(plan.fetchall())


def test_corrupted_messages_cause_no_crash_or_leak(
    site: SimpleNamespace,
) -> None:
    pids = site.cluster.pids()
    send_mutations(site.port, site.token, 1000, seed=1)
    before = site.memory().rss
    send_mutations(site.port, site.token, 10_000, seed=2)
    grown = site.memory().rss - before
    print(f"grown by {grown / MIB:.1f} MiB")
    assert grown < 32 * MIB
    assert site.cluster.pids() == pids
    assert "unexpectedly" not in site.cluster.log_tail("gateway-0")


def test_a_thousand_idle_sessions_take_little_memory(site: SimpleNamespace) -> None:
    before = site.memory().rss
    with ExitStack() as clients:
        for _ in range(1000):
            client = clients.enter_context(closing(RawClient(site.port, site.token)))
            assert client.kinds(message(b"Q", "SELECT 1")) == b"TDCZ"
        grown = site.memory().rss - before
    print(f"grown by {grown / MIB:.1f} MiB")
    assert grown < 100 * MIB
