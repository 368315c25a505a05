"""The Delta Lake connector and the loader, compared with the reads of deltalake and Sail."""

from __future__ import annotations

import datetime as dt
import json
import math
import os
import random
import shutil
import string
from collections.abc import Callable, Iterator
from decimal import Decimal
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from batches import divided
from bitmaps import bitmap_of
from cold_reading import cold_engine
from deltalake import DeltaTable, convert_to_deltalake, write_deltalake
from iceberg_lake import load_snapshot, rows_of

from accel_dask.connectors.describe import snapshots_of
from accel_dask.connectors.registry import open_source
from accel_dask.demo.servers.sail import SailServer
from accel_dask.errors import (
    ColdReadFailed,
    ConfigError,
    NotAcceleratable,
    SchemaUnsupported,
    SnapshotGone,
    SourceUnavailable,
    ValidationFailed,
)
from accel_dask.model.datasets.dataset import Dataset, SourceSpec
from accel_dask.model.datasets.snapshot import SourceSnapshot
from accel_dask.model.ids import TenantId
from accel_dask.scheduler_plugin.epochs.sharding import cut_shards

pytestmark = pytest.mark.contract

DAY = dt.date(2024, 3, 1)


def dataset_of(path: Path | str, **changes: Any) -> Dataset:
    source = SourceSpec(connector="delta", options=(("path", str(path)),))
    return Dataset(tenant=TenantId("acme"), name="visits", source=source, **changes)


def plan(path: Path, version: int | None = None, **changes: Any) -> SourceSnapshot:
    source = open_source(dataset_of(path, **changes))
    try:
        return source.plan(None if version is None else str(version))
    finally:
        source.close()


def read_by_deltalake(path: Path, version: int | None = None) -> pa.Table:
    return DeltaTable(path, version=version).to_pyarrow_table(engine="datafusion")


def assert_every_version_reads_like_its_writer(path: Path, place: Path) -> None:
    newest = DeltaTable(path).version()
    for version in range(newest + 1):
        expected = read_by_deltalake(path, version)
        loaded = load_snapshot(dataset_of(path), plan(path, version), place)
        assert loaded.column_names == expected.column_names
        assert rows_of(loaded) == rows_of(expected), version
    assert plan(path) == plan(path, newest)


def visits(first: int, count: int) -> pa.Table:
    return pa.table(
        {
            "id": list(range(first, first + count)),
            "day": [DAY + dt.timedelta(days=n % 4) for n in range(count)],
            "page": [None if n % 9 == 0 else f"p{n % 7}" for n in range(count)],
            "seconds": [n / 8 for n in range(count)],
        }
    )


@pytest.mark.parametrize("keys", divided([["day"], None, ["page", "day"]], quick=1))
def test_every_version_reads_as_deltalake_reads_it(tmp_path: Path, keys: list[str] | None) -> None:
    path = tmp_path / "t"
    write_deltalake(path, visits(0, 60), partition_by=keys)
    write_deltalake(path, visits(60, 30), mode="append")
    table = DeltaTable(path)
    table.delete("id % 5 = 2")
    table.update(updates={"seconds": "seconds + 1000"}, predicate="id > 70")
    merged = visits(80, 20)
    table.merge(merged, "t.id = s.id", source_alias="s", target_alias="t").when_matched_delete(
        "t.id = 81"
    ).when_matched_update({"page": "'merged'"}).when_not_matched_insert_all().execute()
    table.optimize.compact()
    more = visits(200, 5).append_column("agent", pa.array(["x", None, "y", "z", "z"]))
    write_deltalake(path, more, mode="append", schema_mode="merge")
    table = DeltaTable(path)
    table.delete()
    assert_every_version_reads_like_its_writer(path, tmp_path)


@pytest.fixture(scope="module")
def sail() -> Iterator[SailServer]:
    server = SailServer()
    yield server
    server.close()


@pytest.mark.parametrize("mapping", divided(["name", "none", "id"], quick=1))
@pytest.mark.parametrize("keys", ["", "PARTITIONED BY (day)"])
def test_deletion_vectors_are_applied(
    tmp_path: Path, sail: SailServer, mapping: str, keys: str
) -> None:
    """Sail uses deletion vectors for deletes, updates and merges. deltalake never writes them."""
    path, name = tmp_path / "t", f"t_{tmp_path.name.replace('-', '_')}"
    properties = f"'delta.enableDeletionVectors'='true', 'delta.columnMapping.mode'='{mapping}'"
    read: dict[int, pa.Table] = {}
    statements = [
        (
            f"CREATE TABLE {name} (id BIGINT, day DATE, page STRING, seconds DOUBLE) USING delta "
            f"{keys} LOCATION '{path}' TBLPROPERTIES ({properties})"
        ),
        (
            f"INSERT INTO {name} SELECT id, date_add(DATE'2024-03-01', CAST(id % 3 AS INT)), "
            f"concat('p', id % 7), CAST(id AS DOUBLE) / 8 FROM range(0, 400)"
        ),
        f"DELETE FROM {name} WHERE id % 10 = 4",
        f"DELETE FROM {name} WHERE id BETWEEN 100 AND 180",
        f"UPDATE {name} SET seconds = -1, page = NULL WHERE id % 10 = 7",
        (
            f"MERGE INTO {name} AS t USING (SELECT id FROM range(390, 410)) AS s ON t.id = s.id "
            "WHEN MATCHED THEN DELETE "
            "WHEN NOT MATCHED THEN INSERT (id, day, page, seconds) VALUES (s.id, NULL, 'new', 0)"
        ),
        f"DELETE FROM {name} WHERE day IS NOT NULL",
    ]
    for statement in statements:
        sail.execute(statement)
        read[DeltaTable(path).version()] = rows_by(sail, f"SELECT * FROM {name}")
    assert len(read) == 7
    assert any(file.deletion_vector for file in plan(path, 3).files)
    for version, expected in read.items():
        assert rows_of(read_by_deltalake(path, version)) == rows_of(expected)
    assert_every_version_reads_like_its_writer(path, tmp_path)


def rows_by(sail: SailServer, query: str) -> pa.Table:
    with sail._engine.cursor(30.0) as cursor:
        cursor.execute(query)
        return cursor.fetch_arrow_table()


def typed(draw: random.Random, rows: int) -> pa.Table:
    """Return values whose bounds writers round, truncate or omit."""

    def moment() -> dt.datetime:
        return dt.datetime(2024, 3, 1, tzinfo=dt.UTC) + dt.timedelta(0, 0, draw.randrange(10**10))

    def number(digits: int, scale: int) -> Decimal:
        return Decimal(draw.randrange(-(10**digits) + 1, 10**digits)).scaleb(-scale)

    columns: dict[str, tuple[pa.DataType, Callable[[], Any]]] = {
        "tiny": (pa.int8(), lambda: draw.randrange(-128, 128)),
        "small": (pa.int16(), lambda: draw.randrange(-(2**15), 2**15)),
        "int": (pa.int32(), lambda: draw.randrange(-(2**31), 2**31)),
        "big": (pa.int64(), lambda: draw.randrange(-(2**63), 2**63)),
        "real": (pa.float32(), lambda: draw.choice([0.1, 3.3e38, -0.0])),
        "double": (pa.float64(), lambda: draw.choice([draw.random() * 1e300, math.nan, 5e-324])),
        "endless": (pa.float64(), lambda: draw.choice([1, math.inf, -math.inf])),
        "d15": (pa.decimal128(15, 3), lambda: number(15, 3)),
        "d18": (pa.decimal128(18, 6), lambda: number(18, 6)),
        "d38": (pa.decimal128(38, 10), lambda: number(28, 10)),
        "flag": (pa.bool_(), lambda: draw.random() < 0.5),
        "text": (pa.string(), lambda: draw.choice(["", "é" * 50, "z" * 99, "\U0010ffff" * 40])),
        "bytes": (pa.binary(), lambda: draw.randbytes(3)),
        "day": (pa.date32(), lambda: dt.date.fromordinal(draw.randrange(1, 3_600_000))),
        "local": (pa.timestamp("us"), lambda: moment().replace(tzinfo=None)),
        "moment": (pa.timestamp("us", "UTC"), moment),
        "nothing": (pa.string(), lambda: None),
    }
    return pa.table(
        {
            name: pa.array([None if draw.random() < 0.1 else value() for _ in range(rows)], kind)
            for name, (kind, value) in columns.items()
        }
    )


@pytest.mark.parametrize("seed", range(8))
def test_all_types_load_exactly_within_bounds(tmp_path: Path, seed: int) -> None:
    draw, path = random.Random(seed), tmp_path / "t"
    for rows in (1, 2, 30):
        write_deltalake(path, typed(draw, rows), mode="append")
    expected = read_by_deltalake(path)
    planned = plan(path)
    assert rows_of(load_snapshot(dataset_of(path), planned, tmp_path)) == rows_of(expected)
    bounded = {stats.name for stats in planned.files[0].stats if stats.lower is not None}
    assert bounded >= {"int", "text", "day", "moment", "d15"} or any(
        stats.null_count for stats in planned.files[0].stats
    )


@pytest.mark.parametrize("key", ["tiny", "big", "d15", "d38", "flag", "day", "local", "moment"])
def test_partition_values_of_every_type_come_from_the_log(tmp_path: Path, key: str) -> None:
    path = tmp_path / "t"
    write_deltalake(path, typed(random.Random(3), 12), partition_by=[key])
    planned = plan(path)
    assert planned.sort_by == (key,)
    expected = rows_of(read_by_deltalake(path))
    assert rows_of(load_snapshot(dataset_of(path), planned, tmp_path)) == expected


def test_binary_partition_values_are_omitted(
    tmp_path: Path,
) -> None:
    table = pa.table({"n": [1], "b": pa.array([b"a"], pa.binary())})
    write_deltalake(tmp_path, table, partition_by=["b"])
    assert read_by_deltalake(tmp_path)["b"].to_pylist() == [rb"\u0061"]  # if fixed, support them
    (notice,) = plan(tmp_path).notices
    assert "'b'" in notice
    assert "binary" in notice


def test_partition_values_with_special_characters(tmp_path: Path) -> None:
    values = ["a b", "ä", "100%", "x/y", "a=b", None, "q?*[z]", "%41", "o'x", "c:/d", "e#f", "g+h"]
    table = pa.table({"n": list(range(len(values))), "p": values})
    write_deltalake(tmp_path / "t", table, partition_by=["p"])
    loaded = load_snapshot(dataset_of(tmp_path / "t"), plan(tmp_path / "t"), tmp_path)
    assert rows_of(loaded) == rows_of(table)


def test_versions_can_be_published_until_their_files_are_vacuumed(tmp_path: Path) -> None:
    path = tmp_path / "t"
    for first in range(0, 50, 10):
        write_deltalake(path, visits(first, 10), mode="append")
    table = DeltaTable(path)
    assert [kept.snapshot for kept in snapshots_of(dataset_of(path))] == ["4", "3", "2", "1", "0"]
    table.delete("id = 15")  # rewrites the file of version 1
    table.vacuum(retention_hours=0, dry_run=False, enforce_retention_duration=False)
    kept = snapshots_of(dataset_of(path))
    assert [snapshot.snapshot for snapshot in kept] == ["7", "6", "5"]
    assert all(snapshot.committed_at_ms > 1_700_000_000_000 for snapshot in kept)
    assert plan(path, 5).files == plan(path).files
    for version, told in ((4, "VACUUM"), (99, "99.* 7")):
        with pytest.raises(SnapshotGone, match=told):
            plan(path, version)


def test_a_new_version_and_a_new_table_are_seen(tmp_path: Path) -> None:
    path = tmp_path / "t"
    write_deltalake(path, visits(0, 3))
    source = open_source(dataset_of(path))
    seen, first = [source.current_version()], source.plan(None)
    assert source.current_version() == seen[0]
    write_deltalake(path, visits(3, 3), mode="append")
    seen.append(source.current_version())
    second = source.plan(None)
    assert second.sequence > first.sequence
    assert second.snapshot_id.schema_id == first.snapshot_id.schema_id
    shutil.rmtree(path)
    write_deltalake(path, visits(0, 3))
    seen.append(source.current_version())
    assert len(set(seen)) == 3
    assert source.plan(None).snapshot_id.table_uuid != first.snapshot_id.table_uuid


def write_log(
    path: Path,
    protocol: dict[str, Any],
    *columns: tuple[str, Any],
    file: dict[str, Any] | None = None,
    schema: str = "",
) -> None:
    """Write the first version of a table's log by hand, to imitate other writers."""
    fields = [{"name": n, "type": kind, "nullable": True, "metadata": {}} for n, kind in columns]
    actions: list[dict[str, Any]] = [
        {"protocol": {"minReaderVersion": 1, "minWriterVersion": 2} | protocol},
        {
            "metaData": {
                "id": "0a1b",
                "format": {"provider": "parquet", "options": {}},
                "schemaString": schema or json.dumps({"type": "struct", "fields": fields}),
                "partitionColumns": list((file or {}).get("partitionValues", ())),
                "configuration": {},
            }
        },
    ]
    if file:
        told = {"partitionValues": {}, "modificationTime": 1, "dataChange": True}
        actions.append({"add": told | file})
    (path / "_delta_log").mkdir(parents=True)
    log = path / "_delta_log" / "00000000000000000000.json"
    log.write_text("\n".join(map(json.dumps, actions)))


def test_table_errors_are_distinguished(
    tmp_path: Path,
) -> None:
    with pytest.raises(ConfigError, match=r"/missing.*_delta_log"):
        plan(tmp_path / "missing")
    with pytest.raises(ConfigError, match="_delta_log"):
        plan(tmp_path)
    features = {"readerFeatures": ["fromTheFuture"], "writerFeatures": ["fromTheFuture"]}
    write_log(
        tmp_path / "new", {"minReaderVersion": 3, "minWriterVersion": 7} | features, ("n", "long")
    )
    with pytest.raises(NotAcceleratable, match="fromTheFuture"):
        plan(tmp_path / "new")
    write_log(tmp_path / "bad", {}, ("n", "long"))
    (tmp_path / "bad/_delta_log/00000000000000000000.json").write_text("{")
    with pytest.raises(SourceUnavailable, match="bad"):
        plan(tmp_path / "bad")
    for options, told in ((), "'path'"), ((("paht", "/x"),), "'paht'.*'path'"):
        source = SourceSpec(connector="delta", options=options)
        with pytest.raises(ConfigError, match=told):
            open_source(Dataset(tenant=TenantId("acme"), name="visits", source=source))


@pytest.mark.parametrize("mode", ["name", "id", "none"])
def test_physical_names_require_column_mapping(tmp_path: Path, mode: str) -> None:
    """Trino 434 writes a mode without the feature if there is a timestamp without zone."""

    def field(name: str, kind: Any, number: int) -> dict[str, Any]:
        told = {"delta.columnMapping.id": number, "delta.columnMapping.physicalName": f"c{number}"}
        return {"name": name, "type": kind, "nullable": True, "metadata": told}

    rows = pa.table({"n": [1, 2], "s": [{"a": 3}, {"a": 4}]})
    write_deltalake(tmp_path / "t", rows)
    log = tmp_path / "t/_delta_log/00000000000000000000.json"
    actions = {k: v for line in log.read_text().splitlines() for k, v in json.loads(line).items()}
    struct = {"type": "struct", "fields": [field("a", "long", 3)]}
    schema = {"type": "struct", "fields": [field("n", "long", 1), field("s", struct, 2)]}
    actions["metaData"] |= {
        "schemaString": json.dumps(schema),
        "configuration": {"delta.columnMapping.mode": mode, "delta.columnMapping.maxColumnId": "3"},
    }
    features = {"readerFeatures": ["timestampNtz"], "writerFeatures": ["timestampNtz"]}
    actions["protocol"] = {"minReaderVersion": 3, "minWriterVersion": 7} | features
    log.write_text("\n".join(json.dumps({kind: action}) for kind, action in actions.items()))
    assert rows_of(read_by_deltalake(tmp_path / "t")) == rows_of(rows)
    if mode == "none":
        assert_every_version_reads_like_its_writer(tmp_path / "t", tmp_path)
    else:
        with pytest.raises(NotAcceleratable, match=r"columnMapping.mode="):
            plan(tmp_path / "t")


def test_unparsable_partition_value_is_reported(tmp_path: Path) -> None:
    write_deltalake(tmp_path, pa.table({"n": [1], "d": [Decimal("12.50")]}), partition_by=["d"])
    log = tmp_path / "_delta_log/00000000000000000000.json"
    log.write_text(log.read_text().replace('"d":"12.50"', '"d":"12.5"'))
    with pytest.raises(NotAcceleratable, match=r"12\.5.*partition column"):
        plan(tmp_path)


def test_files_without_statistics_and_outside_of_the_table_are_read(tmp_path: Path) -> None:
    """Such files result from a conversion or a shallow clone."""
    (tmp_path / "a b").mkdir()
    file = tmp_path / "a b" / "x%.parquet"
    pq.write_table(pa.table({"n": [1, 2, 3]}), file)
    size = file.stat().st_size
    write_log(tmp_path / "clone", {}, ("n", "long"), file={"path": file.as_uri(), "size": size})
    shutil.copy(file, tmp_path / "x y.parquet")
    write_log(tmp_path, {}, ("n", "long"), file={"path": "x%20y.parquet", "size": size})
    for table in (tmp_path / "clone", tmp_path):
        loaded = load_snapshot(dataset_of(table), plan(table), tmp_path / "held")
        assert rows_of(loaded) == [(1,), (2,), (3,)]


def test_names_in_files_differ_in_case_from_those_of_the_table(tmp_path: Path) -> None:
    """This happens after CONVERT TO DELTA. Only Spark reads the values; the others return NULL."""
    table = pa.table({"ID": [1, 2], "Page": ["a", None]})
    pq.write_table(table, tmp_path / "a.parquet")
    file = {"path": "a.parquet", "size": (tmp_path / "a.parquet").stat().st_size}
    write_log(tmp_path, {}, ("id", "long"), ("page", "string"), file=file)
    loaded = load_snapshot(dataset_of(tmp_path), plan(tmp_path), tmp_path / "held")
    assert rows_of(loaded) == rows_of(table)


def test_inline_deletion_vector_is_applied(tmp_path: Path) -> None:
    features = {"readerFeatures": ["deletionVectors"], "writerFeatures": ["deletionVectors"]}
    protocol = {"minReaderVersion": 3, "minWriterVersion": 7} | features
    pq.write_table(pa.table({"n": list(range(40))}), tmp_path / "a.parquet")
    bitmap = bitmap_of([3, 4, 7, 11, 18, 29])
    padded = bitmap + bytes(-len(bitmap) % 4)
    z85 = (
        string.digits + string.ascii_lowercase + string.ascii_uppercase + ".-:+=^!/*?&<>()[]{}@%$#"
    )
    words = (int.from_bytes(padded[at : at + 4], "big") for at in range(0, len(padded), 4))
    text = "".join(z85[word // 85**power % 85] for word in words for power in (4, 3, 2, 1, 0))
    vector = {
        "storageType": "i",
        "pathOrInlineDv": text,
        "sizeInBytes": len(bitmap),
        "cardinality": 6,
    }
    size = (tmp_path / "a.parquet").stat().st_size
    file = {"path": "a.parquet", "size": size, "deletionVector": vector}
    write_log(tmp_path, protocol, ("n", "long"), file=file | {"stats": '{"numRecords": 40}'})
    expected = read_by_deltalake(tmp_path)
    assert expected.num_rows == 34
    loaded = load_snapshot(dataset_of(tmp_path), plan(tmp_path), tmp_path / "held")
    assert rows_of(loaded) == rows_of(expected)


@pytest.mark.parametrize("mapping", ["name", "id"])
def test_renamed_and_replaced_columns_keep_and_lose_their_values(
    tmp_path: Path, mapping: str
) -> None:
    """Names are swapped and a column is dropped and added again, only in the log, as Spark does."""
    path = tmp_path / "t"
    write_deltalake(path, visits(0, 9), configuration={"delta.columnMapping.mode": mapping})
    (log,) = (path / "_delta_log").glob("*.json")
    metadata = next(json.loads(line) for line in log.open() if "metaData" in line)
    schema = json.loads(metadata["metaData"]["schemaString"])
    fields = {field["name"]: field for field in schema["fields"]}
    fields["id"]["name"], fields["seconds"]["name"] = "seconds", "id"
    told = {"delta.columnMapping.id": 5, "delta.columnMapping.physicalName": "col-new"}
    fields["page"]["metadata"] = told
    metadata["metaData"]["schemaString"] = json.dumps(schema)
    metadata["metaData"]["configuration"]["delta.columnMapping.maxColumnId"] = "5"
    (path / "_delta_log" / f"{1:020}.json").write_text(json.dumps(metadata))
    table = DeltaTable(path)
    assert table.version() == 1
    assert_every_version_reads_like_its_writer(path, tmp_path)
    loaded = load_snapshot(dataset_of(path), plan(path), tmp_path)
    assert loaded["page"].null_count == 9
    assert loaded["id"].to_pylist() == [n / 8 for n in range(9)]


def test_unsupported_columns_are_omitted_with_notice(tmp_path: Path) -> None:
    array = {"type": "array", "elementType": "void", "containsNull": True}
    write_log(tmp_path, {}, ("n", "long"), ("list", array), ("gap", "void"))
    planned = plan(tmp_path)
    assert [column.name for column in planned.columns] == ["n"]
    assert [notice.split("'")[1] for notice in planned.notices] == ["list", "gap"]
    with pytest.raises(SchemaUnsupported, match=r"'element'.*void"):
        plan(tmp_path, columns=("list",))


def test_corrupt_deletion_vector_fails_load_and_cold_read(tmp_path: Path, sail: SailServer) -> None:
    path = tmp_path / "t"
    sail.execute(
        f"CREATE TABLE damaged (id BIGINT) USING delta LOCATION '{path}' "
        "TBLPROPERTIES ('delta.enableDeletionVectors'='true')"
    )
    sail.execute("INSERT INTO damaged SELECT id FROM range(0, 100)")
    sail.execute("DELETE FROM damaged WHERE id = 5")
    planned = plan(path)
    (vector,) = path.rglob("*.bin")
    stored = vector.read_bytes()
    vector.write_bytes(stored[:-1] + bytes([stored[-1] ^ 1]))
    with pytest.raises(ValidationFailed, match="damaged"):
        load_snapshot(dataset_of(path), planned, tmp_path)
    tasks = cut_shards(dataset_of(path), planned)
    with cold_engine(tasks, needed=True) as engine, pytest.raises(ColdReadFailed, match="damaged"):
        engine.rehearse()
    vector.unlink()
    with pytest.raises(SnapshotGone, match="deletion_vector"):
        load_snapshot(dataset_of(path), planned, tmp_path)


def test_a_new_file_with_the_path_and_size_of_a_removed_one_is_loaded(tmp_path: Path) -> None:
    path = tmp_path / "t"
    for value in (1, 2):
        path.mkdir()
        pq.write_table(pa.table({"a": [value]}), path / "0.parquet", compression="none")
        os.utime(path / "0.parquet", (value, value))
        convert_to_deltalake(path)
        assert rows_of(load_snapshot(dataset_of(path), plan(path), tmp_path)) == [(value,)]
        shutil.rmtree(path)
