"""Tests that the loader builds exact, sorted rollups, and fails if it cannot."""

from __future__ import annotations

from dataclasses import replace
from datetime import date, datetime
from decimal import Decimal
from pathlib import Path
from typing import Any
from unittest.mock import patch

import duckdb
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from accel_dask.errors import (
    ConfigError,
    QuotaExceeded,
    SchemaUnsupported,
    ValidationFailed,
    error_class,
)
from accel_dask.model.datasets.dataset import DimensionTable, Rollup
from accel_dask.model.datasets.load_plan import LoadOrder, LoadTask, RollupOrder
from accel_dask.model.datasets.rollup import (
    check_rollups,
    parse_rollup,
    resolve_rollups,
    rollup_key,
    rollup_table,
)
from accel_dask.model.datasets.snapshot import Column, DataFile
from accel_dask.model.ids import DatasetId, EpochNumber, ShardId, TenantId
from accel_dask.model.serving.rollups import rollup_shard_id
from accel_dask.worker_plugin.loader import build_rollups
from accel_dask.worker_plugin.loader.main import load_shard
from accel_dask.worker_plugin.loader.rollup_files import load_rollups
from accel_dask.worker_plugin.loader.sampling import sampled_statistics
from accel_dask.worker_plugin.loader.shard_dir import ShardDir
from accel_dask.worker_plugin.loader.validate import distinct_values

TRIPS = DatasetId(TenantId("acme"), "trips")


def at(*parts: int) -> datetime:
    return datetime(*parts)  # type: ignore[arg-type] # noqa: DTZ001 - a TIMESTAMP has no zone


COLUMNS = (
    Column(name="at", type="TIMESTAMP"),
    Column(name="Day", type="DATE"),
    Column(name="s", type="VARCHAR"),
    Column(name="n", type="BIGINT"),
    Column(name="m", type="DECIMAL(9,2)"),
    Column(name="x", type="DOUBLE"),
    Column(name="tags", type="VARCHAR[]"),
)
AT = [at(2024, 1, 1, 5), at(2024, 1, 1, 23, 59), at(2024, 2, 1), None]


def order_for(tmp_path: Path, *rollups: Rollup, rows: bool = True) -> LoadOrder:
    path = tmp_path / "1.parquet"
    table = pa.table(
        {
            "at": pa.array(AT, pa.timestamp("us")),
            "Day": [date(2024, 1, 1), date(2024, 1, 7), date(2024, 1, 8), None],
            "s": ["b", "b", "a", None],
            "n": [1, 2**62, 2**62, None],
            "m": pa.array([Decimal("1.50"), None, Decimal("-3.25"), None], pa.decimal128(9, 2)),
            "x": [1.5, float("nan"), 2.0, None],
        }
    )
    pq.write_table(table if rows else table.slice(0, 0), path)
    file = DataFile(
        path=str(path), size_bytes=path.stat().st_size, record_count=table.num_rows if rows else 0
    )
    columns = COLUMNS[:6]
    task = LoadTask(
        shard_id=ShardId("5" * 32),
        columns=columns,
        files=(file,),
        source_bytes=file.size_bytes,
    )
    return LoadOrder(
        tenant=TRIPS.tenant,
        dataset=TRIPS.name,
        epoch=EpochNumber(7),
        task=task,
        shard_dir=str(tmp_path / "shards"),
        spill_dir=str(tmp_path / "spill"),
        memory_bytes=256 * 1024 * 1024,
        threads=2,
        max_file_bytes=64 * 1024 * 1024,
        rollups=tuple(
            RollupOrder(shard_id=ShardId(f"{number:032x}"), rollup=rollup)
            for number, rollup in enumerate(resolve_rollups(TRIPS, rollups, columns))
        ),
    )


def built(order: LoadOrder) -> tuple[int, ...]:
    """Build the rollup files and return their row counts, or raise the first error."""
    outcomes = load_rollups(order)
    for error in filter(None, (outcome.error for outcome in outcomes)):
        raise error_class(error.code)(error.message)
    return tuple(outcome.ok.rows for outcome in outcomes if outcome.ok)


def loaded(order: LoadOrder, query: str) -> list[tuple[Any, ...]]:
    wanted = next(one for one in order.rollups if f"rollup_{one.rollup.name}" in query)
    file = ShardDir(Path(order.shard_dir)).shard_file(wanted.shard_id)
    with duckdb.connect(file, read_only=True) as engine:
        return engine.execute(query).fetchall()


@pytest.mark.parametrize(("groups", "limit"), [(10, 64 * 1024), (200_000, 1536 * 1024)])
def test_rollup_file_is_compact(tmp_path: Path, groups: int, limit: int) -> None:
    """Without compression, a row of this rollup has 64 bytes."""
    order = order_for(tmp_path, parse_rollup("by_time: at; avg(n), sum(m)"))
    path = Path(order.task.files[0].path)
    duckdb.execute(
        f"""COPY (SELECT make_timestamp(i % {groups}) AS "at", NULL::DATE AS Day, '' AS s,
            i % 97 AS n, (i % 991)::DECIMAL(9, 2) AS m, 0::DOUBLE AS x FROM range(200000) t(i))
        TO '{path}'"""
    )
    file = DataFile(path=str(path), size_bytes=path.stat().st_size, record_count=200_000)
    order = replace(order, task=replace(order.task, files=(file,), source_bytes=file.size_bytes))
    (outcome,) = load_rollups(order)
    assert outcome.ok is not None
    assert (outcome.ok.rows, outcome.ok.file_bytes <= limit) == (groups, True)
    total = 'SELECT sum("rollup:count(*)") FROM data, (FROM rollup_by_time LIMIT 1) AS one(a, b)'
    assert loaded(order, total) == [(200_000,)]


def test_a_rollup_is_built_beside_the_rows_and_counted(tmp_path: Path) -> None:
    order = order_for(
        tmp_path,
        parse_rollup("daily: date_trunc('day', AT), S; avg(n), sum(m), max(x), count(*), sum(x)"),
        parse_rollup("by_s: s; min(at)"),
    )
    assert built(order) == (3, 3)
    day = at(2024, 1, 1)
    assert loaded(order, "FROM rollup_daily") == [
        (day, "b", 2, 2**62 + 1, 2, Decimal("1.50"), 1.5, 1.5),
        (at(2024, 2, 1), "a", 1, 2**62, 1, Decimal("-3.25"), 2.0, 2.0),
        (None, None, 1, None, 0, None, None, None),
    ]
    columns = "SELECT name, type, \"notnull\" FROM pragma_table_info('rollup_daily')"
    assert loaded(order, columns) == [
        ("at", "TIMESTAMP", False),
        ("s", "VARCHAR", False),
        ("rollup:count(*)", "BIGINT", True),
        ("rollup:sum(n)", "HUGEINT", False),
        ("rollup:count(n)", "BIGINT", True),
        ("rollup:sum(m)", "DECIMAL(38,2)", False),
        ("rollup:max(x)", "DOUBLE", False),
        ("rollup:sum(x)", "DOUBLE", False),
    ]
    assert loaded(order, 'SELECT s, "rollup:min(at)" FROM rollup_by_s') == [
        ("a", AT[2]), ("b", AT[0]), (None, None)
    ]  # fmt: skip


def test_rollup_of_resident_shard_needs_no_source(tmp_path: Path) -> None:
    order = order_for(tmp_path, parse_rollup("by_s: s; count(*)"))
    load_shard(order)
    Path(order.task.files[0].path).unlink()
    assert built(replace(order, task=replace(order.task, files=()), is_resident=True)) == (3,)
    shards = ShardDir(Path(order.shard_dir))
    shards.remove(order.task.shard_id)
    assert shards.verify(order.rollups[0].shard_id).file_bytes < 128 * 1024
    assert loaded(order, "FROM rollup_by_s") == [("a", 1), ("b", 2), (None, 1)]


def test_rollups_of_one_order_share_its_budget(tmp_path: Path) -> None:
    order = order_for(tmp_path, *(parse_rollup(f"{name}: s; count(*)") for name in "ab"))
    (size, _) = (outcome.ok.file_bytes for outcome in load_rollups(order) if outcome.ok)
    other = replace(order, max_file_bytes=size + 1, shard_dir=str(tmp_path / "other"))
    first, second = load_rollups(other)
    assert first.ok is not None
    assert second.error is not None
    assert second.error.code == QuotaExceeded.code
    assert ShardDir(Path(other.shard_dir)).list_ids() == (first.ok.shard_id,)


def test_grains_of_dates_keep_the_type(tmp_path: Path) -> None:
    order = order_for(tmp_path, parse_rollup("weekly: date_trunc('week', day); count(*)"))
    assert built(order) == (3,)
    assert loaded(order, "FROM rollup_weekly") == [
        (date(2024, 1, 1), 2), (date(2024, 1, 8), 1), (None, 1)
    ]  # fmt: skip


def test_a_rollup_of_no_rows_is_empty(tmp_path: Path) -> None:
    order = order_for(tmp_path, parse_rollup("by_s: s; count(*), sum(n), max(m)"), rows=False)
    assert built(order) == (0,)


def test_a_rollup_counts_in_the_budget(tmp_path: Path) -> None:
    order = order_for(tmp_path, parse_rollup("by_s: s; count(*)"))
    with pytest.raises(QuotaExceeded):
        built(replace(order, max_file_bytes=1000))


@pytest.mark.parametrize("dimension", ["n", "at"], ids=["in a group", "in the total"])
def test_sum_that_overflows_is_rejected(tmp_path: Path, dimension: str) -> None:
    rollup = parse_rollup(f"r: {dimension}; sum(CAST(n AS DECIMAL(38, 19)) * 2)")
    with pytest.raises(ValidationFailed, match="Rollup r cannot be built"):
        built(order_for(tmp_path, rollup))


def test_a_rollup_that_does_not_add_up_is_rejected(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    order = order_for(tmp_path, parse_rollup("by_s: s; count(*), sum(n)"))
    whole = build_rollups._value
    monkeypatch.setattr(
        build_rollups, "_value", lambda m: whole(m) + " + 1" if m.argument else whole(m)
    )
    monkeypatch.setattr(build_rollups, "_reaggregate", lambda _m, c: f'sum("{c.name}")')
    with pytest.raises(ValidationFailed, match=r"by_s.*, sum"):
        built(order)
    assert list(Path(order.shard_dir).iterdir()) == []


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("r: nope; count(*)", "'nope'"),
        ("r: Dya; count(*)", "did you mean 'Day'"),
        ("r: ratios; count(*)", "column ratios .* DOUBLE\\[\\]"),
        ("r: date_trunc('day', s); count(*)", "grains.*: none"),
        ("r: date_trunc('hour', day); count(*)", "grains.*: week, month, quarter, year"),
        ("r: s; sum(s)", "sum\\(s\\) .*column s .* VARCHAR"),
        ("r: s; avg(day)", "column Day .* DATE"),
        ("r: s; min(tags)", "column tags .* VARCHAR\\[\\]"),
    ],
)
def test_unusable_rollup_column_is_named(text: str, why: str) -> None:
    columns = (*COLUMNS, Column(name="ratios", type="DOUBLE[]"))
    with pytest.raises(SchemaUnsupported, match=why) as failed:
        rollup_table(TRIPS, parse_rollup(text), columns)
    assert "acme.trips" in str(failed.value)
    assert "'r'" in str(failed.value)


@pytest.mark.parametrize(
    ("definitions", "why"),
    [
        (["r s; count(*)"], "name: date_trunc"),
        (["r: s, count(*)"], "name: date_trunc"),
        (["a b: s; count(*)"], "'a b'"),
        (["r: s;"], "one measure"),
        (["r: sha256(s); count(*)"], "is not a dimension"),
        (["r: date_trunc('decade', at); count(*)"], "is not a grain"),
        (["r: at, date_trunc('day', AT); count(*)"], "'at'.*two dimensions"),
        (["r: s; median(n)"], "is not a measure"),
        (["r: s; sum(n + random())"], "is not a measure"),
        (["r: s; sum(*)"], "'sum.\\*.'"),
        (["r: s; count(*)", "R: at; count(*)"], "'r'.*more than one"),
        ([f"r{i}: s; count(*)" for i in range(9)], "limit is 8"),
    ],
)
def test_invalid_rollup_definition_is_rejected(definitions: list[str], why: str) -> None:
    with pytest.raises(ConfigError, match=why):
        check_rollups(TRIPS, [parse_rollup(text) for text in definitions])


def test_rollup_identity_ignores_spelling() -> None:
    one, other = (
        resolve_rollups(TRIPS, [parse_rollup(text)], COLUMNS)
        for text in (
            "r: DATE_TRUNC( 'Day' ,AT ), \"S\"; AVG(N)",
            "r: date_trunc('day',at),s;avg(n)",
        )
    )
    assert one == other
    assert one[0].dimensions == ("date_trunc('day', at)", "s")
    assert one[0].measures == ("count(*)", "sum(n)", "count(n)")
    assert resolve_rollups(TRIPS, one, COLUMNS) == one


@pytest.mark.parametrize(
    "measure", ["sum(n * 4)", "sum(CAST(s AS INTEGER))", "max(CAST(x * 1e30 AS INT))"]
)
def test_measure_that_raises_for_some_row_fails_the_build(measure: str) -> None:
    table = rollup_table(TRIPS, parse_rollup(f"r: ; {measure}"), COLUMNS)
    with duckdb.connect(config={"threads": "1"}) as connection:
        connection.execute(f"CREATE TABLE data AS SELECT {2**62} AS n, 'secret' AS s, 1e0 AS x")
        with pytest.raises(ValidationFailed) as failed:
            build_rollups.build_rollup(connection, table)
    assert "secret" not in str(failed.value)


def test_measure_of_unexpected_type_fails_the_build() -> None:
    table = rollup_table(TRIPS, parse_rollup("r: ; sum(m * 2)"), COLUMNS)
    with duckdb.connect(config={"threads": "1"}) as connection:
        connection.execute("CREATE TABLE data AS SELECT 1.125::DECIMAL(9, 3) AS m")
        with pytest.raises(ValidationFailed):
            build_rollups.build_rollup(connection, table)


def test_measures_of_single_rows_equal_those_of_groups_of_one_row() -> None:
    text = "r: n; avg(m * 2), stddev(x), max(s), count_if(x > 1), count(*) FILTER (WHERE x > 1)"
    table = rollup_table(TRIPS, parse_rollup(text), COLUMNS)
    with duckdb.connect(config={"threads": "1"}) as connection:
        connection.execute(
            "CREATE TABLE data AS SELECT n::BIGINT AS n, m::DECIMAL(9, 2) AS m, x::DOUBLE AS x, s "
            "FROM (VALUES (1, 1.5, 2.5, 'a'), (2, NULL, NULL, NULL)) t(n, m, x, s)"
        )
        groups = connection.sql(f"{table.select('data')} ORDER BY 1")
        rows = connection.sql(f"SELECT n, {', '.join(table.row_sql)} FROM data ORDER BY 1")
        assert [str(kind) for kind in rows.types] == [column.type for column in table.columns]
        assert (rows.types, rows.fetchall()) == (groups.types, groups.fetchall())


def test_values_of_expressions_are_counted_and_a_failure_spares_other_rollups(
    tmp_path: Path,
) -> None:
    declared = ("bad: s::int; count(*)", "good: n // 2, upper(s) || 'x', m; count(*)")
    order = order_for(tmp_path, *map(parse_rollup, declared))
    load_shard(replace(order, rollups=()))
    bad, good = load_rollups(order)
    assert bad.error is not None
    assert bad.error.code == ValidationFailed.code
    assert good.ok is not None
    assert good.ok.distinct_values == (2, 2, 2)


@pytest.mark.parametrize(
    "value",
    ["i // 6", "'visit ' || i // 20", "hash(i) % 30000", "nullif(i, 0)", "if(i % 2, 0, i // 8)"],
)
def test_keys_are_counted_closely_in_any_order(value: str) -> None:
    with duckdb.connect(config={"threads": "1"}) as connection:
        connection.execute(f"CREATE TABLE data AS SELECT {value} AS k FROM range(250000) t(i)")
        ((exact, kind),) = connection.sql(
            "SELECT count(DISTINCT k), any_value(typeof(k)) FROM data"
        ).fetchall()
        columns = [Column(name="k", type=kind)]
        estimates = distinct_values(connection, columns)
        (count,) = sampled_statistics(connection, columns, 250_000, estimates).distinct_values
    assert count == pytest.approx(exact, rel=0.08)


def test_booleans_and_empty_columns_have_few_values() -> None:
    with duckdb.connect(config={"threads": "1"}) as connection:
        connection.execute(
            "CREATE TABLE data AS SELECT i > 5 AS b, NULL::INT n FROM range(99) t(i)"
        )
        columns = [Column(name="b", type="BOOLEAN"), Column(name="n", type="INTEGER")]
        assert distinct_values(connection, columns) == (2, 1)


def test_column_named_rowid_does_not_bias_the_sample() -> None:
    with duckdb.connect(config={"threads": "1"}) as connection:
        connection.execute("CREATE TABLE data AS SELECT 7 rowid, range % 7 FROM range(9999)")
        columns = [Column(name=name, type="INTEGER") for name in ("rowid", "k")]
        assert sampled_statistics(connection, columns, 9999, [1, 20]).distinct_values == (1, 7)


def test_sample_gives_distinct_counts_and_dependencies() -> None:
    with duckdb.connect(config={"threads": "1"}) as connection:
        connection.execute(
            "CREATE TABLE data AS SELECT i AS id, 'city ' || hash(i) % 250 AS city, "
            "nullif(hash(i) % 25, 0) AS nation, hash(-i) % 7 AS size FROM range(20000) t(i)"
        )
        columns = [Column(name=name, type="") for name in ("id", "city", "nation", "size")]
        found = sampled_statistics(connection, columns, 20_000, [19_000, 800, 35, 6])
    assert found == ((19_000, 250, 24, 7), ((1, 2),), ())


def dictionary_orders(tmp_path: Path, measure: str) -> list[LoadOrder]:
    """Load two shards with overlapping values of `s`, and return the order for each one's file."""
    orders = []
    for digit, values in (("5", "bbac"), ("6", "dcbe")):
        order = order_for(tmp_path)
        path = Path(order.task.files[0].path)
        pq.write_table(pq.read_table(path).set_column(2, "s", pa.array([*values])), path)
        files = (replace(order.task.files[0], size_bytes=path.stat().st_size),)
        task = replace(order.task, shard_id=ShardId(digit * 32), files=files)
        orders.append(replace(order, task=task, is_resident=True))
        load_shard(orders[-1])
    shards, columns = tuple(one.task.shard_id for one in orders), COLUMNS[:6]
    own = DimensionTable(name=TRIPS.name, columns=columns, shards=shards)
    # A dataset on an earlier snapshot of the same source has some of the same shards.
    earlier = replace(own, name="earlier", shards=shards[:1])
    rollup = replace(parse_rollup(f"r: ; {measure}"), tables=(earlier, own))
    key = rollup_key(rollup_table(TRIPS, rollup, columns))
    files_of = (RollupOrder(shard_id=rollup_shard_id(one, key), rollup=rollup) for one in shards)
    return [replace(one, rollups=(file,)) for one, file in zip(orders, files_of, strict=True)]


@pytest.mark.parametrize("step", [1, -1], ids=["computed", "taken from the last file"])
def test_files_agree_on_the_bits_of_a_dictionary(tmp_path: Path, step: int) -> None:
    first, last = orders = dictionary_orders(tmp_path, "bitstring_agg(s)")
    with patch.object(
        build_rollups, "_create_dictionary", wraps=build_rollups._create_dictionary
    ) as create:
        assert [built(order) for order in orders[::step]] == [(1,), (1,)]
    assert create.call_count == (2 if step == 1 else 1)
    query = "SELECT #2::VARCHAR, (SELECT count(*) FROM duckdb_tables()) FROM rollup_r"
    assert [loaded(first, query), loaded(last, query)] == [[("11100", 1)], [("01111", 2)]]


def test_a_last_file_that_was_built_before_a_merge_has_no_dictionary(tmp_path: Path) -> None:
    first, last = dictionary_orders(tmp_path, "bitstring_agg(s)")
    (wanted,) = last.rollups
    earlier, own = wanted.rollup.tables
    tables = earlier, replace(own, shards=own.shards[::-1])
    built(replace(last, rollups=(replace(wanted, rollup=replace(wanted.rollup, tables=tables)),)))
    built(first)
    assert loaded(first, "SELECT #2::VARCHAR FROM rollup_r") == [("11100",)]


def test_a_dictionary_that_raises_fails_the_build_without_showing_a_value(tmp_path: Path) -> None:
    first, _ = dictionary_orders(tmp_path, "bitstring_agg(CAST('secret ' || s AS INTEGER))")
    with pytest.raises(ValidationFailed) as raised:
        built(first)
    assert "secret" not in str(raised.value)
