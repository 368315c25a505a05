"""The dataset, the checked queries and the steps that all kinds of deployment have in common."""

from __future__ import annotations

import io
import json
import random
import re
import shutil
import threading
import zipfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import duckdb
import psycopg
from deploy_runtime import pipe, poll, run, succeeds

from accel_dask.backup.archive import Contents
from accel_dask.metastore.records import view_of
from accel_dask.model.codec import decode
from accel_dask.model.ids import DatasetId, TenantId

_FILE_ROWS: Final = 100_000
_QUERIES_AFTERWARD: Final = 20


@dataclass
class Site:
    """A deployed cluster with the dataset `acme.numbers`, whose rows are 0, 1, 2, and so on."""

    command: tuple[str | Path, ...]
    """The command that runs `accel-dask` with the cluster's settings."""
    sources: Path
    """The directory that the cluster sees as /sources."""
    addresses: str
    """The gateways' PostgreSQL hosts and ports, as libpq parameters."""
    token: str = ""
    rows: int = 0

    def admin(self, *arguments: str) -> str:
        return run(*self.command, *arguments)

    def status(self) -> dict[str, Any]:
        return json.loads(run(*self.command, "status", "--json", check=False))

    def leader(self) -> str:
        """Return the host name of the leading master."""
        return self.status()["leader"].rpartition("-")[0]

    def versions(self) -> list[str]:
        """Return the version of each master, worker and gateway."""
        status = self.status()
        return [row["version"] for role in ("masters", "hosts", "gateways") for row in status[role]]

    def wait_until_healthy(self) -> None:
        poll(lambda: succeeds(*self.command, "status", "--check"), "a healthy cluster")

    def create_dataset(self, replicas: int) -> None:
        printed = self.admin("tenant", "create", "acme")
        self.token = re.findall(r"token (\S+)", printed)[0]
        self._add_file()
        options = f"--parquet /sources/numbers --replicas {replicas} --publish"
        self.admin("dataset", "create", "acme.numbers", *options.split())

    def publish_more_rows(self) -> None:
        """Add a file to the source, publish it, and wait until queries return its rows."""
        self._add_file()
        self.admin("publish", "acme.numbers")
        poll(lambda: self.count() == self.rows, "the new rows")

    def recover_from(self, loss: Callable[[], None], storage: Path) -> None:
        """Make a backup, delete the source, call `loss`, and restore the backup.

        `loss` must restart the cluster with empty memory and an empty etcd. `storage` is the
        directory that the cluster sees as /srv/accel-dask.
        """
        backup = pipe(*self.command, "backup", "-")
        with zipfile.ZipFile(io.BytesIO(backup)) as archive:
            view = view_of(decode(archive.read("metastore.json"), Contents).metastore)
        epoch = view.serving_epoch(DatasetId(TenantId("acme"), "numbers"))
        assert epoch is not None
        copies = storage / "shard-store/acme/numbers"
        poll(lambda: all(any(copies.glob(f"{s.shard_id}.shard")) for s in epoch.shards), "copies")
        shutil.rmtree(self.sources / "numbers")
        loss()
        self.wait_until_healthy()
        assert self.status()["datasets"] == []
        assert b"user acme" in pipe(*self.command, "restore", "-", stdin=backup)
        self.wait_until_healthy()
        assert self.count() == self.rows

    def count(self) -> int:
        with self.connect() as connection:
            return connection.execute("SELECT count(i) FROM numbers").fetchall()[0][0]

    def connect(self) -> psycopg.Connection[Any]:
        return psycopg.connect(
            f"{self.addresses} user=acme dbname=accel connect_timeout=30",
            password=self.token,
            autocommit=True,
        )

    def _add_file(self) -> None:
        file = self.sources / "numbers" / f"{self.rows}.parquet"
        file.parent.mkdir(parents=True, exist_ok=True)
        rows = f"SELECT i FROM range({self.rows}, {self.rows + _FILE_ROWS}) AS t(i)"
        duckdb.sql(f"COPY ({rows}) TO '{file}'")
        self.rows += _FILE_ROWS


class _Client(threading.Thread):
    """Runs queries that the result cache cannot serve, and checks every result.

    If the gateway closes the connection, the client connects again and repeats the query once. Any
    other error is a failure, and so is a failed attempt to connect.
    """

    def __init__(self, site: Site) -> None:
        super().__init__(daemon=True)
        self._site = site
        self._connection = site.connect()
        self.stopping = threading.Event()
        self.queries = self.reconnections = 0
        self.failures: list[str] = []

    def run(self) -> None:
        while not self.stopping.wait(0.1):
            n = random.randrange(1, _FILE_ROWS)
            try:
                rows = self._query(f"SELECT count(*), sum(i) FROM numbers WHERE i < {n}")
                if rows != [(n, n * (n - 1) // 2)]:
                    self.failures.append(f"WRONG RESULT for {n}: {rows}")
            except psycopg.Error as error:
                self.failures.append(repr(error))
            self.queries += 1
        self._connection.close()

    def _query(self, sql: str) -> list[Any]:
        try:
            return self._connection.execute(sql).fetchall()
        except psycopg.OperationalError:
            if not self._connection.closed:
                raise
        self.reconnections += 1
        self._connection = self._site.connect()
        return self._connection.execute(sql).fetchall()


@contextmanager
def no_query_fails(site: Site) -> Iterator[None]:
    """Run checked queries during the block and shortly after it, and assert that none failed."""
    client = _Client(site)
    client.start()
    try:
        poll(lambda: client.queries, "the first query")
        yield
        enough = client.queries + _QUERIES_AFTERWARD
        poll(lambda: client.queries >= enough, "queries to continue")
    finally:
        client.stopping.set()
        client.join(60)
        print(
            f"{client.queries} queries, {len(client.failures)} failed, "
            f"{client.reconnections} reconnections"
        )
    assert not client.is_alive(), "a query hangs"
    assert client.failures == []
