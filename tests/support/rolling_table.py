"""A directory of daily Parquet files that tracks the expected result of a check query."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import duckdb
import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

from accel_dask.model.datasets.dataset import Dataset, SourceSpec
from accel_dask.model.ids import TenantId

_ROWS = 2_000
_SQL = "SELECT count(*), CAST(sum(value) AS BIGINT), min(day), max(day) FROM facts"

RunQuery = Callable[[str], pa.Table]


class RollingTable:
    """A table in which every file has new values, so each snapshot has a distinct result."""

    def __init__(self, directory: Path, days: int) -> None:
        directory.mkdir()
        self._directory = directory
        self._rng = np.random.default_rng(0)
        self._sums: dict[int, int] = {}
        for day in range(days):
            self.write(day)

    @property
    def days(self) -> list[int]:
        return sorted(self._sums)

    def dataset(self, tenant: str, **fields: Any) -> Dataset:
        """Return a dataset whose shards are small enough that each refresh adds one."""
        source = SourceSpec(connector="parquet", options=(("path", str(self._directory)),))
        fields = {"sort_by": ("day",), "shard_target_bytes": 64 * 1024, **fields}
        return Dataset(tenant=TenantId(tenant), name="facts", source=source, **fields)

    def write(self, day: int) -> None:
        """Add or replace a day."""
        values = self._rng.integers(2**40, size=_ROWS)
        rows = pa.table({"day": np.full(_ROWS, day), "value": values})
        pq.write_table(rows, self._directory / f"{day}.parquet")
        self._sums[day] = int(values.sum())

    def keep_last(self, days: int) -> None:
        for day in self.days[:-days]:
            (self._directory / f"{day}.parquet").unlink()
            del self._sums[day]

    def expected(self) -> tuple[int, ...]:
        """Return the expected result of the check query for the current files."""
        return _ROWS * len(self._sums), sum(self._sums.values()), self.days[0], self.days[-1]

    def query(self, run_query: RunQuery) -> tuple[int, ...]:
        return tuple(column[0].as_py() for column in run_query(_SQL).columns)

    @contextmanager
    def in_duckdb(self) -> Iterator[RunQuery]:
        with duckdb.connect() as engine:
            engine.execute(f"CREATE TABLE facts AS FROM '{self._directory}/*.parquet'")
            yield lambda sql: engine.sql(sql).to_arrow_table()
