"""A dashboard gets rollups on a real cluster without any declaration."""

from __future__ import annotations

import json
import random
from datetime import datetime, timedelta
from pathlib import Path

import duckdb
import pytest
from gateway_actions import GatewayActions
from query_results import difference, gateway_client, plain_result
from sqllogic_runner import Layout, lay_out
from typer.testing import CliRunner
from waiting import wait_until

from accel_dask.cli.main import app
from accel_dask.local.cluster import LocalAccelCluster, LocalOptions

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

ROWS = """
SELECT TIMESTAMP '2024-01-01' + to_seconds(i * 30) AS ts, (hash(i) % 20)::INT AS store,
    'c' || hash(-i) % 4 AS channel, (i % 9973)::DECIMAL(9, 2) AS price, (i % 7)::INT AS quantity
FROM range(600000) t(i)
"""
UNUSUAL_TIMES = """
ALTER TABLE sales ALTER ts TYPE TIMESTAMP_NS;
INSERT INTO sales (ts) VALUES ('1700-01-01'), ('2024-02-29 23:59:59.999999999'), ('2262-01-01')
"""
TILES = (
    "SELECT sum(price * quantity + 98765) AS revenue FROM sales WHERE {} AND channel <> 'c1'",
    "SELECT date_trunc('day', ts) AS day, count(*) AS n FROM sales WHERE {} GROUP BY 1 ORDER BY 1",
    "SELECT count(DISTINCT store) AS stores FROM sales WHERE {}",
    "SELECT count(*) AS n FROM sales WHERE {} AND price * quantity < 987.65",
    (
        "SELECT region, max(price) AS top FROM sales JOIN stores USING (store) WHERE {} "
        "GROUP BY region ORDER BY top DESC, region LIMIT 10"
    ),
)


@pytest.mark.parametrize("alteration", ["", UNUSUAL_TIMES], ids=["plain", "unusual times"])
def test_dashboard_reads_rollups_that_nobody_declared(tmp_path: Path, alteration: str) -> None:
    rng = random.Random(1)
    with duckdb.connect() as plain, LocalAccelCluster(LocalOptions()) as cluster:
        plain.execute(f"CREATE TABLE sales AS {ROWS}; {alteration}")
        plain.execute(
            "CREATE TABLE stores AS SELECT i::INT store, i % 3 region FROM range(20) t(i)"
        )
        token = cluster.create_tenant("acme")
        for layout in (Layout(table="sales", sort_by="ts"), Layout(table="stores")):
            cluster.create_dataset(lay_out(plain, "acme", layout, tmp_path / layout.table))
            cluster.publish("acme", layout.table)
        cluster.wait_routed()
        config = ["--config", str(cluster.directory / "accel.toml")]
        with (
            gateway_client(cluster, "acme", token) as client,
            GatewayActions(cluster.gateway_urls[0], "acme", token) as session,
        ):

            def reuse() -> set[str]:
                """Show the dashboard for a new period, and return how its tiles were computed."""
                start = datetime(2024, 1, 1) + timedelta(seconds=rng.randrange(30 * 86_400))  # noqa: DTZ001
                period = f"ts >= '{start}' AND ts < '{start + timedelta(days=170, seconds=1)}'"
                found = set()
                for sql in (tile.format(period) for tile in TILES):
                    assert not difference(plain_result(plain, sql), client.ask(sql))
                    found.add((session.receipt() or {})["reuse"])
                return found

            assert reuse() == {"scan"}
            wait_until(lambda: reuse() == {"rollup"}, 90)
            shown = CliRunner().invoke(app, ["residency", "acme", "--json", *config]).output
            assert {row["dataset"] for row in json.loads(shown)["automatic_rollups"]} == {
                "acme.sales"
            }
            printed = CliRunner().invoke(app, ["residency", "acme.sales", *config]).output
            assert "auto_" in printed
            assert "98765" not in shown + printed
            assert "987.65" not in shown + printed
            for log in cluster.directory.rglob("*.log"):
                assert "+ 98765" not in log.read_text(errors="replace")
            change = ["dataset", "set", "acme.sales", "automatic_rollups=off", *config]
            assert CliRunner().invoke(app, change).exit_code == 0
            wait_until(lambda: reuse() == {"scan"}, 60)
