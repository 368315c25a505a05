"""Lightweight processes import no heavy packages. Static contracts miss package `__init__`s."""

from __future__ import annotations

import subprocess
import sys

import pytest

HEAVY = {"distributed", "dask", "pandas", "pyiceberg", "bokeh"}

CASES = {
    "accel_dask.executor.main": HEAVY | {"grpc", "sqlglot", "pyarrow.flight"},
    "accel_dask.executor.zygote": HEAVY | {"grpc", "sqlglot", "pyarrow.flight"},
    "accel_dask.worker_plugin.loader.main": HEAVY | {"grpc", "sqlglot"},
    "flightsql_gateway.app": HEAVY | {"duckdb"},
    "accel_dask.scheduler_plugin.preload": {"bokeh", "pandas", "pyiceberg", "sqlglot"},
    "accel_dask.client.session": HEAVY | {"duckdb", "grpc"},
    "accel_dask.client.transport": HEAVY | {"duckdb", "grpc", "sqlglot"},
    "accel_dask.client.drivers.sqlalchemy": HEAVY | {"duckdb", "grpc", "sqlglot", "rich", "typer"},
    "accel_dask.cli.main": HEAVY | {"duckdb", "grpc", "pyarrow", "sqlglot", "rich"},
    "accel_dask.cli.queries": HEAVY | {"duckdb", "grpc", "sqlglot", "accel_dask.model.cluster"},
    # `open` starts the cluster before it imports anything slow.
    "accel_dask.cli.opening": HEAVY | {"duckdb", "grpc", "pyarrow", "accel_dask.model.cluster"},
    # The modules that `status` uses, apart from the metastore client.
    "accel_dask.cli.status_tables": HEAVY | {"duckdb", "grpc", "pyarrow", "sqlglot"},
    "accel_dask.metastore.connect": HEAVY | {"duckdb", "pyarrow", "sqlglot"},
    "accel_dask": HEAVY | {"duckdb", "grpc", "pyarrow", "sqlglot"},
}


@pytest.mark.parametrize("module", sorted(CASES))
def test_importing_a_light_process_brings_in_nothing_heavy(module: str) -> None:
    code = f"import sys, {module}; print(*sys.modules, *(m.split('.')[0] for m in sys.modules))"
    loaded = set(
        subprocess.run(
            [sys.executable, "-c", code], check=True, capture_output=True, text=True
        ).stdout.split()
    )
    assert loaded & CASES[module] == set()
