"""Fixtures shared by several test folders."""

from __future__ import annotations

import gc
import os
from collections.abc import Iterator
from contextlib import closing
from functools import cache
from pathlib import Path
from typing import Any

import pymysql
import pytest
from assembled_trees import checked_assemble
from drill import Drill
from hypothesis import settings
from object_store import ObjectStore
from olap_world import KINDS, EngineWorld, Worlds
from scheduling import GroupScheduling, order_of
from whole_cluster import Lakehouse

from accel_dask.metastore.etcd.process import RETENTION_VARIABLE
from accel_dask.sql.frontends.duckdb import parse

# Every long-running cluster has compacted its history, so every etcd that a test starts, directly
# or through `accel-dask up`, compacts once per second.
os.environ[RETENTION_VARIABLE] = "1s"
if os.environ.get("ACCEL_CHECK_TREES"):
    vars(parse)["assemble"] = checked_assemble

# A machine stall must not fail a Hypothesis example.
settings.register_profile("without deadlines", deadline=None)
settings.load_profile("without deadlines")


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    items.sort(key=lambda item: order_of(item.nodeid))
    if config.getoption("timeout") is not None:
        return  # A marker would override the limit from the command line.
    for item in items:
        if item.get_closest_marker("cluster") and not item.get_closest_marker("timeout"):
            item.add_marker(pytest.mark.timeout(300))  # Clusters start slowly on a busy machine.


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config: pytest.Config, log: Any) -> GroupScheduling:
    return GroupScheduling(config, log)


@pytest.fixture(scope="session", autouse=True)
def _shared_mysql_tls_context() -> Iterator[None]:
    """Stop PyMySQL from loading the trust store, which takes 0.1 s, for every connection."""
    create = pymysql.Connection._create_ssl_ctx
    default = cache(lambda: create(None, {}))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(
            pymysql.Connection,
            "_create_ssl_ctx",
            lambda connection, options: create(connection, options) if options else default(),
        )
        yield


@pytest.fixture(scope="module", autouse=True)
def _short_collections() -> None:
    """Exempt the objects of earlier files from garbage collection.

    A full collection would otherwise stop the process for seconds, including its servers.
    """
    gc.collect()
    gc.freeze()


@pytest.fixture
def lakehouse(tmp_path: Path) -> Lakehouse:
    return Lakehouse(tmp_path / "lakehouse")


@pytest.fixture
def drill(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Drill]:
    """Provide the harness of a fault drill. The test starts its cluster."""
    with closing(Drill(tmp_path, monkeypatch)) as found:
        yield found


@pytest.fixture(scope="session")
def object_store() -> Iterator[ObjectStore]:
    """Start a real S3 server with an Iceberg REST catalog."""
    found = ObjectStore()
    yield found
    found.close()


@pytest.fixture(scope="session")
def worlds(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Worlds]:
    """Provide DuckDB and real OLAP databases with the same rows."""
    found = Worlds(tmp_path_factory.mktemp("olap"))
    yield found
    found.close()


@pytest.fixture(scope="session", params=KINDS)
def engine_world(request: pytest.FixtureRequest, worlds: Worlds) -> EngineWorld:
    """Start each real OLAP database in turn."""
    return worlds.start(request.param)
