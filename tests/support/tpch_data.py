"""TPC-H data, datasets and queries for tests and benchmarks.

The data comes from `tpcgen-cli` and is partitioned by date, as in a lakehouse.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from types import MappingProxyType
from typing import Final

import duckdb

from accel_dask.model.datasets.dataset import Dataset, SourceSpec, Spread
from accel_dask.model.ids import TenantId
from accel_dask.model.tenant import MIB, Quota

_LAYOUT: Final = 1
"""The layout version. Increment it when the file layout changes, to invalidate cached data."""

FACTS: Final[Mapping[str, str]] = MappingProxyType(
    {"lineitem": "l_shipdate", "orders": "o_orderdate"}
)
"""The fact tables, each with the date column by which it is sorted and split into monthly files."""
DIMENSIONS: Final = ("customer", "nation", "part", "partsupp", "region", "supplier")
TABLES: Final = (*FACTS, *DIMENSIONS)

LEAN_SCALE: Final = 5
"""From this scale factor on, the tables lack the comments that no query reads, and plain DuckDB
reads the Parquet files. The data would otherwise not fit in memory twice."""
_UNREAD: Final = {"lineitem": "l_comment", "part": "p_comment", "partsupp": "ps_comment"}

QUERIES: Final[Mapping[str, Path]] = MappingProxyType(
    {file.stem: file for file in sorted((Path(__file__).parent / "tpch").glob("q*.sql"))}
)
"""The 22 queries with the specification's validation parameters, by name (`q01`, ...)."""


def cache_directory() -> Path:
    """Return the directory for generated data: `ACCEL_TEST_CACHE` or the user's cache."""
    configured = os.environ.get("ACCEL_TEST_CACHE")
    if configured:
        return Path(configured)
    base = os.environ.get("XDG_CACHE_HOME") or "~/.cache"
    return Path(base).expanduser() / "accel-dask"


def tpch_directory(scale: float) -> Path:
    """Return the directory with `<table>/**/*.parquet` at `scale`, generating it on first use.

    Concurrent calls are safe. The first process to finish wins, and partial data is never visible.
    """
    directory = cache_directory() / f"tpch-sf{scale:g}-{_LAYOUT}"
    if directory.is_dir():
        return directory
    directory.parent.mkdir(parents=True, exist_ok=True)
    staging = Path(tempfile.mkdtemp(prefix=f"{directory.name}.", dir=directory.parent))
    try:
        _generate(scale, staging / "raw")
        _lay_out(staging / "raw", staging / "done", _UNREAD if scale >= LEAN_SCALE else {})
        (staging / "done").rename(directory)
    except OSError:
        if not directory.is_dir():
            raise
    finally:
        shutil.rmtree(staging, ignore_errors=True)
    return directory


def _generate(scale: float, target: Path) -> None:
    target.mkdir()
    program = Path(sys.executable).parent / "tpcgen-cli"
    command = [str(program), "tpch", "parquet", "-s", f"{scale:g}", "-o", str(target), "-q"]
    subprocess.run([*command, "--no-progress"], check=True, timeout=600)


def _lay_out(raw: Path, target: Path, omitted: Mapping[str, str]) -> None:
    def rows(table: str) -> str:
        excluded = f" EXCLUDE ({omitted[table]})" if table in omitted else ""
        return f"SELECT *{excluded} FROM '{raw}/{table}.parquet'"

    for table in TABLES:
        (target / table).mkdir(parents=True)
    with duckdb.connect(config={"threads": 2, "temp_directory": f"{raw}/spill"}) as engine:
        for table in DIMENSIONS:
            # Rewrite the file with DuckDB, because the generator's Arrow schema may use
            # string_view.
            file = target / table / f"{table}.parquet"
            engine.execute(f"COPY ({rows(table)}) TO '{file}' (CODEC snappy)")
        for table, day in FACTS.items():
            engine.execute(
                f"CREATE TABLE fact AS {rows(table)} ORDER BY {day}, {table[0]}_orderkey"
            )
            months = engine.execute(
                f"SELECT DISTINCT date_trunc('month', {day})::DATE FROM fact ORDER BY 1"
            ).fetchall()
            for (month,) in months:
                # The directory name identifies the partition.
                file = target / table / f"month={month:%Y-%m}" / "data.parquet"
                file.parent.mkdir()
                engine.execute(
                    f"COPY (FROM fact WHERE {day} >= DATE '{month}' AND {day} < DATE '{month}' "
                    f"+ INTERVAL 1 MONTH) TO '{file}' (CODEC snappy)"
                )
            engine.execute("DROP TABLE fact")


def tpch_datasets(
    tenant: str, scale: float, *, shards: int = 16, has_keys: bool = False
) -> tuple[Dataset, ...]:
    """Return all eight datasets, with facts distributed and dimensions on every host.

    `lineitem` has about `shards` shards. With `has_keys`, the facts are distributed by order key.
    """
    directory = tpch_directory(scale)
    lineitem = sum(file.stat().st_size for file in (directory / "lineitem").rglob("*.parquet"))
    return tuple(
        Dataset(
            tenant=TenantId(tenant),
            name=table,
            source=SourceSpec(connector="parquet", options=(("path", str(directory / table)),)),
            sort_by=(FACTS[table],) if table in FACTS else (),
            spread=Spread.SPREAD if table in FACTS else Spread.EVERYWHERE,
            distribute_by=f"{table[0]}_orderkey" if has_keys and table in FACTS else "",
            # A shard can be up to twice the target size.
            shard_target_bytes=max(1, lineitem // shards * 2 // 3),
            merged_shard_bytes=0,
        )
        for table in TABLES
    )


def tpch_quota(scale: float) -> Quota:
    """Return the default quota with enough memory for all tables on one host."""
    return Quota(
        memory_bytes_per_host=Quota().executor_memory_bytes + int(MIB * (64 + 512 * scale))
    )


def keyed_tpch_quota(scale: float) -> Quota:
    """Return a quota with enough memory and time, and the default limits on gathered data."""
    executor, default = int(MIB * (384 + 256 * scale)), Quota()
    return Quota(
        executor_memory_bytes=executor,
        memory_bytes_per_host=executor + int(MIB * (64 + 512 * scale)),
        memory_bytes_on_all_hosts=max(default.memory_bytes_on_all_hosts, int(2048 * MIB * scale)),
        deadline_ms=300_000,
        max_cpu_ms=300_000,
        max_scan_rows=max(default.max_scan_rows, int(30_000_000 * scale)),
        max_scan_bytes=max(default.max_scan_bytes, int(2048 * MIB * scale)),
    )


def large_tpch_quota(scale: float) -> Quota:
    """Return a quota for the heaviest queries, which join most rows of both distributed facts."""
    executor = int(MIB * (256 + 1792 * scale))
    return Quota(
        executor_memory_bytes=executor,
        memory_bytes_per_host=executor + int(MIB * (64 + 512 * scale)),
        deadline_ms=60_000,
        max_cpu_ms=120_000,
        max_gather_rows=max(4_000_000, int(12_000_000 * scale)),
        max_gather_bytes=max(96 * MIB, int(768 * MIB * scale)),
    )


@dataclass(frozen=True, slots=True)
class PlainTpch:
    """The same files in plain DuckDB."""

    engine: duckdb.DuckDBPyConnection

    @classmethod
    def open(cls, scale: float) -> PlainTpch:
        engine = duckdb.connect(config={"threads": 2})
        directory, kind = tpch_directory(scale), "VIEW" if scale >= LEAN_SCALE else "TABLE"
        for table in TABLES:
            engine.execute(
                f"CREATE {kind} {table} AS FROM "
                f"read_parquet('{directory}/{table}/**/*.parquet', hive_partitioning=false)"
            )
        return cls(engine)
