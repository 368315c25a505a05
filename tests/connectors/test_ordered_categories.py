"""Ordered categories in Parquet files keep their order: in memory, cold, and in the client."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pandas as pd
import polars as pl
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from client_world import local_session, same
from cold_reading import assert_cold_reads_like_hot, cold_engine, query_engine, table_of
from source_loads import dataset, load, plan

from accel_dask.errors import SchemaUnsupported
from accel_dask.model.ids import EpochNumber
from accel_dask.model.routing import DatasetRoute
from accel_dask.scheduler_plugin.epochs.sharding import cut_shards
from flightsql_gateway.protocols.flight_sql.metadata.get_tables import _serialized

LEVELS = ["low", "mid", "high"]
LEVEL = "ENUM('low', 'mid', 'high')"


def frame(categories: Any, values: list[Any] | None = None) -> pd.DataFrame:
    values = values or categories[::-1]
    return pd.DataFrame(
        {"id": range(len(values)), "p": pd.Categorical(values, categories, ordered=True)}
    )


def type_of_p(directory: Path, **options: str) -> str:
    return next(c.type for c in plan(dataset(str(directory), **options)).columns if c.name == "p")


WRITERS: dict[str, tuple[Callable[[Path], Any], str]] = {
    "pandas": (lambda file: frame(LEVELS, ["high", "low"]).to_parquet(file), LEVEL),
    "polars": (
        lambda file: pl.DataFrame({"p": ["high"]}, {"p": pl.Enum(LEVELS)}).write_parquet(file),
        LEVEL,
    ),
    "arrow": (
        lambda file: pq.write_table(pa.table(frame(LEVELS)).replace_schema_metadata(), file),
        LEVEL,
    ),
    "unordered": (
        lambda file: pd.DataFrame({"p": pd.Categorical(LEVELS)}).to_parquet(file),
        "VARCHAR",
    ),
    "no categories": (
        lambda file: frame(pd.Index([], dtype=str), [None]).to_parquet(file),
        "VARCHAR",
    ),
    "stale pandas metadata": (
        lambda file: pq.write_table(
            pa.table({"p": LEVELS}, metadata=pa.table(frame(LEVELS)).schema.metadata), file
        ),
        "VARCHAR",
    ),
}


@pytest.mark.parametrize("writer", WRITERS)
def test_type_follows_the_writer(tmp_path: Path, writer: str) -> None:
    write, expected = WRITERS[writer]
    write(tmp_path / "a.parquet")
    assert type_of_p(tmp_path) == expected


@pytest.mark.parametrize(
    ("lists", "expected"),
    [
        ([["low", "mid"], ["mid", "high"]], LEVEL),
        ([["a", "c"], ["b", "c"]], "ENUM('a', 'b', 'c')"),
        ([["low", "high"], ["mid", "high"]], None),
        ([LEVELS, LEVELS[::-1]], None),
    ],
)
def test_categories_of_several_files_need_one_order(
    tmp_path: Path, lists: list[list[str]], expected: str | None
) -> None:
    for number, categories in enumerate(lists):
        frame(categories).to_parquet(tmp_path / f"{number}.parquet")
    if expected:
        assert type_of_p(tmp_path) == expected
        return
    with pytest.raises(SchemaUnsupported, match=r"'p'.*0\.parquet.*1\.parquet.*schema="):
        type_of_p(tmp_path)
    assert type_of_p(tmp_path, schema="p enum('low','mid','high')") == LEVEL
    assert type_of_p(tmp_path, schema="p VARCHAR") == "VARCHAR"


def test_an_order_that_is_not_stored_is_refused(tmp_path: Path) -> None:
    frame(LEVELS).to_parquet(tmp_path / "plain.parquet", use_dictionary=False)
    with pytest.raises(SchemaUnsupported, match=r"'p'.*plain\.parquet.*schema="):
        type_of_p(tmp_path / "plain.parquet")
    frame(LEVELS).to_parquet(tmp_path / "keys", partition_cols=["p"])
    with pytest.raises(SchemaUnsupported, match=r"'p'.*schema="):
        type_of_p(tmp_path / "keys")
    assert type_of_p(tmp_path / "keys", schema=f"p {LEVEL}") == LEVEL
    assert type_of_p(tmp_path / "keys", schema="p VARCHAR") == "VARCHAR"


def test_categories_that_are_not_strings_are_served_only_on_request(tmp_path: Path) -> None:
    frame([3, 1, 2]).to_parquet(tmp_path / "numbers.parquet")
    nested = pl.DataFrame({"id": [0], "p": [["low"]]}, {"id": int, "p": pl.List(pl.Enum(LEVELS))})
    nested.write_parquet(tmp_path / "nested.parquet")
    for name in ("numbers.parquet", "nested.parquet"):
        for listed, served in (((), ["id"]), (("id", "p"), ["id", "p"])):
            planned = plan(replace(dataset(str(tmp_path / name)), columns=listed))
            assert [column.name for column in planned.columns] == served
            (notice,) = planned.notices
            assert "'p'" in notice
    assert type_of_p(tmp_path / "numbers.parquet", schema="p BIGINT") == "BIGINT"


def test_cold_reads_and_row_filters_keep_the_order(tmp_path: Path) -> None:
    (tmp_path / "lake").mkdir()
    frame(LEVELS, ["high", "low", None, "mid"]).to_parquet(
        tmp_path / "lake" / "a.parquet", row_group_size=1
    )
    declared = replace(dataset(str(tmp_path / "lake")), row_filter="p >= 'mid'", sort_by=("p",))
    planned = plan(declared)
    assert load(declared, planned, tmp_path / "host")["p"].to_pylist() == ["mid", "high"]
    (task,) = cut_shards(declared, planned)
    assert_cold_reads_like_hot([task], tmp_path / "host" / "shards")
    with cold_engine([task], needed=True) as engine:
        sql = f"SELECT max(p), list(p) FROM {table_of(task)} WHERE p > CAST('mid' AS {LEVEL})"
        assert list(query_engine(engine, sql, task).to_pylist()[0].values()) == ["high", ["high"]]
    with pytest.raises(SchemaUnsupported, match=r"row_filter.*'urgent'"):
        cut_shards(replace(declared, row_filter="p > 'urgent'"), planned)


@pytest.fixture(scope="module")
def frames(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Any, pd.DataFrame]]:
    directory = tmp_path_factory.mktemp("categories")
    rows = frame(["none", *LEVELS], ["high", "low", None, "mid", "low", "high"])
    rows = rows.assign(k=[0, 1, 0, 1, 0, 0], s=["high", "mid", "x", "mid", "y", "low"])
    rows.to_parquet(directory / "a.parquet")
    declared = dataset(str(directory))
    columns = plan(declared).columns
    route = DatasetRoute(
        dataset_id=declared.dataset_id, epoch=EpochNumber(1), snapshot_id=None, columns=columns,
        shards=(), executors=(), sort_by=("id",),
    )  # fmt: skip
    session, transport = local_session()
    transport.put("t", pa.table(rows))
    transport.database.execute(f"ALTER TABLE t ALTER p TYPE {columns[1].type}")
    transport.schemas["t"] = pa.ipc.read_schema(pa.py_buffer(_serialized(route)))
    yield session.table("t"), rows
    session.close()


PROBES: tuple[Callable[[Any], Any], ...] = (
    lambda df: df.p.max(),
    lambda df: df[df.p >= "mid"],
    lambda df: df[df.p.between("low", "mid") | (df.p != "high")],
    lambda df: df.sort_values(["p", "id"]),
    lambda df: df.groupby("k").p.min(),
    lambda df: df.groupby("p").id.sum(),
    lambda df: df.p.value_counts().sort_index(),
    lambda df: df.p.fillna("none").min(),
    lambda df: df.p.astype(object).dropna().max(),
    lambda df: df.p.str.upper(),
    lambda df: df.p == df.s,
    lambda df: df.p.isin(["mid", "other"]) | df.p.isin(df[df.k == 0].s),
    lambda df: df.merge(df[["s"]].rename(columns={"s": "p"}), on="p").sort_values(["p", "id"]),
    lambda df: df.merge(df[["p"]].dropna(), on="p").p.max(),
    lambda df: df.merge(df[["s"]].dropna(), left_on="p", right_on="s").p.max(),
    lambda df: df[["s"]].dropna().merge(df[["p"]], left_on="s", right_on="p").p.max(),
    lambda df: df.melt(id_vars="id", value_vars=["p", "s"]).sort_values(["variable", "id"]),
    lambda df: df.groupby("k").p.max().astype(str),
)


@pytest.mark.parametrize("probe", PROBES)
def test_client_equals_pandas(
    frames: tuple[Any, pd.DataFrame], probe: Callable[[Any], Any]
) -> None:
    ours, theirs = map(probe, frames)
    is_grouped = getattr(getattr(theirs, "index", None), "name", None) is not None
    same(ours.compute() if hasattr(ours, "compute") else ours, theirs, index=is_grouped)


def test_client_converts_an_enum_without_listing_its_labels(
    frames: tuple[Any, pd.DataFrame],
) -> None:
    """With thousands of labels, the list would exceed the limit on the SQL text."""
    assert "'mid'" not in frames[0].p.str.upper().sql


def test_client_orders_intervals() -> None:
    session, transport = local_session()
    values = [(0, 10, 0), (1, 0, 0), None, (0, 0, 36 * 3600 * 10**9), (0, 1, 0)]
    intervals = pa.array(values, pa.month_day_nano_interval())
    transport.put("t", pa.table({"id": range(5), "d": intervals}))
    with session:
        df = session.table("t")
        rows = df.sort_values("d").compute()
        assert rows.id.tolist() == [4, 3, 0, 1, 2]
        assert (df.d.min(), df.d.max()) == (rows.d[0], rows.d[3])
        assert df.groupby(df.id % 2).d.max().compute().tolist() == [rows.d[2], rows.d[3]]
