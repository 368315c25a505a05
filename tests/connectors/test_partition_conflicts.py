"""A partition directory never silently overrides a column."""

from __future__ import annotations

import datetime as dt
from decimal import Decimal
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from test_source_parquet import dataset, load, plan

from accel_dask.errors import SchemaUnsupported

pytestmark = pytest.mark.contract


def write(directory: Path, *, statistics: bool = True, **columns: Any) -> None:
    directory.mkdir(parents=True)
    pq.write_table(pa.table(columns), directory / "a.parquet", write_statistics=statistics)


@pytest.mark.parametrize("statistics", [True, False])
@pytest.mark.parametrize(
    ("directory", "values"),
    [
        ("year=2026", [2013]),
        ("YEAR=2026", [2013]),
        ("year=2026", [2026, 2013]),
        ("year=2026", [2026, None]),
        ("year=2026", [None]),
        ("year=01", ["1"]),
        ("year=1.5", [2]),
        ("year=latest", [2026]),
        ("year=1.5", [1.5, float("nan")]),
        ("year=2026", [{"a": 1}]),
        ("year=__HIVE_DEFAULT_PARTITION__", [2013]),
        ("year=2026-01-01", [dt.datetime(2026, 1, 1, 5, tzinfo=dt.UTC)]),
    ],
)
def test_different_values_are_refused(
    tmp_path: Path, directory: str, values: list[Any], statistics: bool
) -> None:
    write(tmp_path / directory, statistics=statistics, n=range(len(values)), year=values)
    with pytest.raises(SchemaUnsupported, match=r"'year'.*conflict=file.*conflict=directory"):
        plan(dataset(tmp_path))
    assert [column.name for column in plan(dataset(tmp_path, columns=("n",))).columns] == ["n"]


@pytest.mark.parametrize("statistics", [True, False])
@pytest.mark.parametrize(
    ("text", "values"),
    [
        ("01", [1]),
        ("a%2Fb", pa.array(["a/b"]).dictionary_encode()),
        ("1.5", [Decimal("1.50")]),
        ("1.1", pa.array([1.1], pa.float32())),
        ("True", [True]),
        ("2026-01-01", [dt.date(2026, 1, 1)]),
        ("2026-01-01 05%3A00%3A00", [dt.datetime(2026, 1, 1, 5, tzinfo=dt.UTC)]),
        ("__HIVE_DEFAULT_PARTITION__", pa.array([None], pa.int32())),
    ],
)
def test_equal_values_are_accepted(
    tmp_path: Path, text: str, values: Any, statistics: bool
) -> None:
    write(tmp_path / f"K={text}", statistics=statistics, n=[1], k=values)
    assert len(plan(dataset(tmp_path)).columns) == 2


def test_each_remedy_works_where_only_some_files_have_the_column(tmp_path: Path) -> None:
    root = tmp_path / "files"
    write(root / "Year=2025/month=1", n=[0])
    write(root / "Year=2026/month=2", n=[1, 2], year=[2013, None])

    def rows(**options: str) -> list[tuple[Any, ...]]:
        return sorted(load(dataset(root, **options), tmp_path))

    assert rows(hive_conflict="file") == [(0, 2025, 1), (1, 2013, 2), (2, None, 2)]
    assert rows(hive_conflict="directory") == [(0, 2025, 1), (1, 2026, 2), (2, 2026, 2)]
    assert rows(hive="false") == [(0, None), (1, 2013), (2, None)]
    first, second = plan(dataset(root, hive_conflict="file")).files
    bounds = [(s.lower, s.upper) for f in (first, second) for s in f.stats if s.name == "year"]
    assert bounds == [("2025", "2025"), ("2013", "2013")]


@pytest.mark.parametrize("directory", ["k=1/k=2", "k=1/K=2"])
def test_a_repeated_key_is_refused(tmp_path: Path, directory: str) -> None:
    write(tmp_path / directory, n=[1])
    with pytest.raises(SchemaUnsupported, match="hive=false"):
        plan(dataset(tmp_path))
