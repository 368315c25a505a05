"""Datasets that follow a branch or tag of an Iceberg table, compared with PyIceberg."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pyarrow as pa
import pytest
from iceberg_lake import Lake, load_snapshot, rows_of
from pyiceberg.table import Table
from pyiceberg.types import StringType

from accel_dask.connectors.describe import snapshots_of
from accel_dask.connectors.registry import open_source
from accel_dask.errors import ConfigError
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.datasets.snapshot import SourceSnapshot

pytestmark = pytest.mark.contract


@pytest.fixture
def lake(tmp_path: Path) -> Lake:
    return Lake(tmp_path)


@pytest.fixture
def table(lake: Lake) -> Table:
    """Return a table with row 1 at the tag `first`, plus row 2 on `dev` and row 3 on `main`."""
    table = lake.catalog.create_table("ns.t", schema=pa.schema([("x", pa.int64())]))
    table.append(pa.table({"x": [1]}))
    first = table.current_snapshot()
    assert first is not None
    table.manage_snapshots().create_branch(first.snapshot_id, "dev").create_tag(
        first.snapshot_id, "first"
    ).commit()
    table.append(pa.table({"x": [2]}), branch="dev")
    table.append(pa.table({"x": [3]}))
    return table


def following(lake: Lake, name: str) -> Dataset:
    dataset = lake.dataset()
    options = tuple(sorted((*dataset.source.options, ("ref", name))))
    return replace(dataset, source=replace(dataset.source, options=options))


def planned(dataset: Dataset, snapshot: str | None = None) -> SourceSnapshot:
    source = open_source(dataset)
    try:
        return source.plan(snapshot)
    finally:
        source.close()


def version(dataset: Dataset) -> str:
    source = open_source(dataset)
    try:
        return source.current_version()
    finally:
        source.close()


@pytest.mark.parametrize(("name", "rows"), [("main", [1, 3]), ("dev", [1, 2]), ("first", [1])])
def test_a_dataset_follows_a_branch_or_a_tag(
    lake: Lake, table: Table, name: str, rows: list[int]
) -> None:
    dataset = following(lake, name)
    found = load_snapshot(dataset, planned(dataset), lake.path)
    assert rows_of(found) == [(x,) for x in rows]
    assert rows_of(found) == rows_of(table.scan().use_ref(name).to_arrow())


def test_branch_commit_changes_only_its_own_version(lake: Lake, table: Table) -> None:
    names = ("main", "dev", "first")
    before = {name: version(following(lake, name)) for name in names}
    older = planned(following(lake, "dev"))
    table.append(pa.table({"x": [4]}), branch="dev")
    after = {name: version(following(lake, name)) for name in names}
    assert [name for name in names if before[name] != after[name]] == ["dev"]
    newer = planned(following(lake, "dev"))
    assert newer.sequence > older.sequence


def test_history_follows_branch(lake: Lake, table: Table) -> None:
    dataset = following(lake, "dev")
    kept = [one.snapshot for one in snapshots_of(dataset)]
    refs = table.refresh().metadata.refs
    assert kept == [str(refs[name].snapshot_id) for name in ("dev", "first")]
    back = planned(dataset, kept[1])
    assert rows_of(load_snapshot(dataset, back, lake.path)) == [(1,)]


def test_branch_uses_table_schema_and_tag_its_own(lake: Lake, table: Table) -> None:
    with table.update_schema() as update:
        update.add_column("word", StringType())
    columns = {
        name: [column.name for column in planned(following(lake, name)).columns]
        for name in ("main", "dev", "first")
    }
    assert columns == {"main": ["x", "word"], "dev": ["x", "word"], "first": ["x"]}


def test_pins_keep_the_snapshots_of_a_branch(lake: Lake, table: Table) -> None:
    source = open_source(following(lake, "dev"))
    snapshot = source.plan(None)
    source.pin(snapshot, "trips-1")
    refs = table.refresh().metadata.refs
    assert refs["accel-trips-1"].snapshot_id == refs["dev"].snapshot_id
    source.unpin("trips-1")
    assert "accel-trips-1" not in table.refresh().metadata.refs
    source.close()


def test_missing_branch_error_lists_refs(lake: Lake, table: Table) -> None:
    source = open_source(following(lake, "dev"))
    source.pin(source.plan(None), "trips-1")
    table.refresh().manage_snapshots().remove_branch("dev").commit()
    for ask in (source.current_version, source.history, lambda: source.plan(None)):
        with pytest.raises(ConfigError, match=r"acme\.trips.*'dev'.*: first, main\.$"):
            ask()
    source.close()
