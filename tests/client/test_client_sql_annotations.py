"""A column means the same through `session.sql` as through `session.table`."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Any

import gateway_world
import pandas as pd
import pyarrow as pa
import pytest
from gateway_world import World

from accel_dask.client import Session, connect
from accel_dask.errors import OrderRequired
from accel_dask.metastore.records import put_record
from accel_dask.model.datasets.dataset import Dataset, SourceSpec
from accel_dask.model.ids import TenantId
from accel_dask.model.serving.ticket import shard_database

ZONE = "America/New_York"
ENUM = "ENUM('low', 'mid', 'high')"
ROWS = pd.DataFrame(
    {
        "id": [3, 1, 2, 0],
        "at": pd.date_range("2013-01-01 10:00", periods=4, freq="6h", tz=ZONE, unit="us"),
        "other": pd.date_range("2013-01-01", periods=4, tz="UTC", unit="us"),
        "n": pd.array([1, None, 2, 1], "Int64"),
        "level": pd.Categorical(["low", "high", "mid", "low"], ["low", "mid", "high"], True),
    }
)


@pytest.fixture(scope="module")
def session() -> Iterator[Session]:
    plain = gateway_world._epoch
    annotations: dict[str, dict[str, Any]] = {
        "at": {"zone": ZONE}, "n": {"has_na": True}, "level": {"type": ENUM},
    }  # fmt: skip

    def annotated(*arguments: Any) -> Any:
        epoch = plain(*arguments)
        columns = [replace(one, **annotations.get(one.name, {})) for one in epoch.columns]
        return replace(epoch, columns=tuple(columns))

    world = World()
    token = world.tenant("acme")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(gateway_world, "_epoch", annotated)
        executor = world.serve("acme", {"t": (1, [pa.Table.from_pandas(ROWS)])})
    for attached in executor.attached:
        shard = shard_database(attached.shard_id)
        executor.database.execute(f'ALTER TABLE "{shard}".main.data ALTER level TYPE {ENUM}')
    source = SourceSpec(connector="parquet")
    put_record(
        world.store, Dataset(tenant=TenantId("acme"), name="t", source=source, sort_by=("id",))
    )
    world.start()
    world.wait_applied()
    with connect(world.url, user="acme", token=token, strict=True) as made:
        yield made
    world.close()


def test_all_columns_of_a_dataset_equal_the_dataset(session: Session) -> None:
    table, query = session.table("t"), session.sql("SELECT * FROM t")
    pd.testing.assert_series_equal(query.dtypes, table.dtypes)
    expected = ROWS.sort_values("id", ignore_index=True)
    for df in (table, query):
        assert len(df[df["at"].dt.date == "2013-01-01"]) == 3
        assert len(df[df.n != 1]) == 1
        assert df.level.max() == "high"
        pd.testing.assert_frame_equal(df.tail(4).compute(), expected)


@pytest.mark.parametrize(
    "sql",
    [
        'SELECT "at" AS a, n AS b FROM t WHERE id > 0',
        'SELECT "at" AS a, n AS b FROM acme.t ORDER BY id LIMIT 2',
        'SELECT "at" AS a, n AS b FROM t AS OF t@1',
        'SELECT * FROM (SELECT "at", n FROM t LIMIT 3) s(a, b)',
        'WITH c AS (SELECT * FROM t) SELECT DISTINCT c."at" AS a, (n) AS b FROM c',
        'SELECT x."at" AS a, y.n AS b FROM t x LEFT JOIN t y ON x.id = y.id + 1',
        'SELECT "at" AS a, n AS b, count(*) FROM t GROUP BY ALL',
        'SELECT "at" AS a, n AS b, row_number() OVER (ORDER BY id) FROM t',
        'SELECT "at" AS a, n AS b FROM t UNION ALL SELECT "at", n FROM t',
        'SELECT * EXCLUDE (id) RENAME ("at" AS a, n AS b) FROM t',
    ],
)
def test_copied_columns_keep_their_zone_and_nullable_type(session: Session, sql: str) -> None:
    df = session.sql(sql)
    assert (df.a.dtype, df.b.dtype) == (ROWS["at"].dtype, ROWS.n.dtype)


@pytest.mark.parametrize(
    "sql",
    [
        'SELECT other AS "at", id AS n FROM t',
        'SELECT * REPLACE (other AS "at", id + 1 AS n) FROM t',
        'SELECT "at", n FROM t UNION ALL SELECT other, id FROM t',
        'SELECT "at", n FROM t UNION ALL BY NAME SELECT id AS n, other AS "at" FROM t',
    ],
)
def test_other_columns_of_the_same_name_are_not_annotated(session: Session, sql: str) -> None:
    df = session.sql(sql)
    assert (df["at"].dtype, df.n.dtype) == (ROWS.other.dtype, "int64")


def test_the_declared_order_holds_only_for_rows_of_the_dataset(session: Session) -> None:
    assert list(session.sql("SELECT id AS key FROM t WHERE id < 3").tail(1).compute().key) == [2]
    for sql in ("SELECT -id AS id FROM t", "SELECT id FROM t ORDER BY n", "SELECT 1 AS id"):
        with pytest.raises(OrderRequired):
            session.sql(sql).tail(1)
