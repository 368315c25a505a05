"""Tools built for other Flight SQL servers work unchanged. See scripts/tools/flight.sh."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pyarrow.parquet as pq
import pytest
from gateway_world import flights

from accel_dask.local.cluster import LocalAccelCluster, LocalOptions
from accel_dask.model.datasets.dataset import Dataset, SourceSpec
from accel_dask.model.ids import TenantId

pytestmark = pytest.mark.tools

PLACE = Path(sys.prefix) / "tools" / "flight"
ROWS = flights(rows=300_000)
DELAYS = ROWS.to_pandas().groupby("carrier").delay.sum().to_dict()
SQL = "SELECT carrier, sum(delay) AS total FROM flights GROUP BY carrier"


@pytest.fixture(scope="module")
def login(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, str]]:
    file = tmp_path_factory.mktemp("lake") / "flights.parquet"
    pq.write_table(ROWS, file)
    with LocalAccelCluster(LocalOptions(workers=1)) as cluster:
        token = cluster.create_tenant("acme")
        source = SourceSpec(connector="parquet", options=(("path", str(file)),))
        cluster.create_dataset(Dataset(tenant=TenantId("acme"), name="flights", source=source))
        cluster.publish("acme", "flights")
        yield {"PORT": cluster.gateway_urls[0].rpartition(":")[2], "TOKEN": token, "SQL": SQL}


def run(login: dict[str, str], *argv: str | Path, cwd: Path = PLACE / "npm", code: int = 0) -> str:
    environ = {**os.environ, **login, "DO_NOT_TRACK": "1"}
    done = subprocess.run(argv, cwd=cwd, env=environ, capture_output=True, text=True, check=False)
    assert done.returncode == code, done.stdout[-3000:] + done.stderr[-3000:]
    return done.stdout


IBIS = """
import ibis, json, os
con = ibis.gizmosql.connect(host="127.0.0.1", port=int(os.environ["PORT"]), user="acme",
                            password=os.environ["TOKEN"], use_encryption=False)
t = con.table("flights")
totals = t.group_by("carrier").agg(total=t.delay.sum())
print(json.dumps([
    con.current_catalog, con.current_database, con.list_tables(), list(t.columns),
    dict(totals.execute().values), dict(con.sql(os.environ["SQL"]).execute().values),
    int(t.join(totals, "carrier").filter(t.id < 10).id.sum().execute()),
]))
"""


def test_ibis_browses_and_computes(login: dict[str, str]) -> None:
    seen = json.loads(run(login, PLACE / "ibis/bin/python", "-c", IBIS))
    assert seen == ["accel", "acme", ["flights"], ROWS.column_names, DELAYS, DELAYS, sum(range(10))]


SQLALCHEMY = """
import json, os, sqlalchemy as sa
engine = sa.create_engine("gizmosql://acme:{TOKEN}@127.0.0.1:{PORT}".format_map(os.environ))
inspector = sa.inspect(engine)
t = sa.Table("flights", sa.MetaData(), schema="acme", autoload_with=engine)
with engine.begin() as connection:
    query = sa.select(t.c.carrier, sa.func.sum(t.c.delay)).where(t.c.id >= 0).group_by(t.c.carrier)
    totals = dict(connection.execute(query).all())
print(json.dumps([
    inspector.get_schema_names(), inspector.get_table_names("acme"), t.columns.keys(), totals,
]))
"""


def test_gizmosql_dialect_reflects_and_queries_in_transaction(login: dict[str, str]) -> None:
    seen = json.loads(run(login, PLACE / "sqlalchemy/bin/python", "-c", SQLALCHEMY))
    assert seen == [["acme"], ["flights"], ROWS.column_names, DELAYS]


def test_dbt_shows_tests_and_documents_and_builds_nothing(
    login: dict[str, str], tmp_path: Path
) -> None:
    output = {
        "type": "gizmosql", "host": "127.0.0.1", "port": int(login["PORT"]), "username": "acme",
        "password": login["TOKEN"], "database": "accel", "schema": "acme", "use_encryption": False,
    }  # fmt: skip
    table = {"name": "flights", "columns": [{"name": "id", "data_tests": ["unique", "not_null"]}]}
    (tmp_path / "models").mkdir()
    for name, content in {
        "profiles.yml": {"shop": {"target": "a", "outputs": {"a": output}}},
        "dbt_project.yml": {"name": "shop", "profile": "shop"},
        "models/sources.yml": {"sources": [{"name": "acme", "tables": [table]}]},
    }.items():
        (tmp_path / name).write_text(json.dumps(content))
    model = SQL.replace("flights", "{{ source('acme', 'flights') }}")
    (tmp_path / "models/totals.sql").write_text(model)

    def dbt(*arguments: str, code: int = 0) -> str:
        return run(login, PLACE / "dbt/bin/dbt", *arguments, cwd=tmp_path, code=code)

    shown = json.loads(dbt("show", "-q", "-s", "totals", "--output", "json"))["show"]
    assert {row["carrier"]: row["total"] for row in shown} == DELAYS
    assert "PASS=2" in dbt("test")
    dbt("docs", "generate")
    sources = json.loads((tmp_path / "target/catalog.json").read_text())["sources"]
    assert list(sources["source.shop.acme.flights"]["columns"]) == ROWS.column_names
    assert "read-only" in dbt("run", code=1)


NODE = {
    "arrow-rs": """
        const client = await require('@lakehouse-rs/flight-sql-client')
            .createFlightSqlClient({...login, tls: false, headers: []});
        const ask = async sql => require('apache-arrow').tableFromIPC(await client.query(sql));""",
    "gizmosql": """
        const {FlightSQLClient} = require('@gizmodata/gizmosql-client');
        const client = new FlightSQLClient({...login, plaintext: true});
        const ask = sql => client.execute(sql);""",
}


@pytest.mark.parametrize("client", NODE)
def test_node_clients_read_small_and_large_results(login: dict[str, str], client: str) -> None:
    script = f"""(async () => {{
        const {{PORT, TOKEN, SQL}} = process.env;
        const login = {{host: '127.0.0.1', port: +PORT, username: 'acme', password: TOKEN}};
        {NODE[client]}
        console.log(JSON.stringify([
            Object.fromEntries((await ask(SQL)).toArray().map(row => [row.carrier, row.total])),
            (await ask('FROM flights')).numRows, (await ask('SHOW TABLES')).get(0).name,
        ]));
        process.exit(0);
    }})()"""
    assert json.loads(run(login, "node", "-e", script)) == [DELAYS, ROWS.num_rows, "flights"]
