"""Manages the child processes that run catalog queries, such as SHOW and DESCRIBE.

Each tenant has one such process, which is started on demand.

Client SQL never runs in the gateway process, because the gateway holds the cluster key. Executors
cannot run catalog queries either. A tenant without data has no executor, and an executor holds
shards rather than whole tables.
"""

from __future__ import annotations

import os
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from multiprocessing import Pipe
from typing import Final, NamedTuple

import pyarrow as pa

from accel_dask.errors import ExecutorUnavailable, error_class
from accel_dask.executor.catalog.messages import MAX_RESULT_BYTES, CatalogRequest, Reply
from accel_dask.model.codec import decode, encode
from accel_dask.model.ids import TenantId
from accel_dask.model.names import folded
from accel_dask.model.routing import RoutingTable
from flightsql_gateway.pipeline.catalog.tables import declarations, visible_routes
from flightsql_gateway.pipeline.requests.cancellation import CancelScope
from flightsql_gateway.pipeline.requests.query import CatalogFlavor, Query

MAX_PROCESSES: Final = 8
_WAIT_SECONDS: Final = 0.05
"""How often a query checks for cancellation while it waits for a process."""
_INHERITED: Final = ("PYTHONPATH", "PYTHONHOME", "PYTHONUSERBASE", "LD_LIBRARY_PATH")
"""The environment variables that a catalog process inherits.

All other variables are removed, because they could contain secrets.
"""
_LEAN: Final = {
    "ARROW_DEFAULT_MEMORY_POOL": "system", "MALLOC_ARENA_MAX": "1", "OPENBLAS_NUM_THREADS": "1",
}  # fmt: skip
"""Environment variables that stop libraries from reserving large amounts of virtual memory.

A catalog process has a limited address space.
"""


def lean_environment() -> dict[str, str]:
    """Return the environment for a process in which a gateway runs DuckDB."""
    return _LEAN | {name: os.environ[name] for name in _INHERITED if name in os.environ}


class CatalogResult(NamedTuple):
    rows: pa.Table
    parameter_count: int

    @classmethod
    def of(cls, reply: Reply) -> CatalogResult:
        return cls(pa.ipc.open_stream(reply.rows).read_all(), reply.parameter_count)


class _Process:
    """The catalog process of one tenant. Only one thread at a time may use it."""

    def __init__(self, tenant: TenantId) -> None:
        self._connection, child_end = Pipe()
        life_line, self._life_line = Pipe(duplex=False)
        self._basis: object = None
        """The inputs that were used to build `_setup`: the catalog name and the tables."""
        self._setup: tuple[str, ...] = ()
        with child_end, life_line:
            passed = child_end.fileno(), life_line.fileno()
            module = "accel_dask.executor.catalog.main"
            self._child = subprocess.Popen(
                [sys.executable, "-m", module, *map(str, passed), tenant],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                pass_fds=passed,
                process_group=0,
                env=lean_environment(),
            )

    def execute(
        self, query: Query, flavor: CatalogFlavor, table: RoutingTable, scope: CancelScope
    ) -> Reply:
        """Run `query` on the datasets' metadata from the routing table `table`. See `send`."""
        request = CatalogRequest(
            sql=query.sql,
            parameters=query.parameters,
            describe_only=query.describe_only,
            setup=self._new_setup(query.principal.tenant, flavor, table),
        )
        return self.send(request, scope)

    def send(self, request: CatalogRequest, scope: CancelScope) -> Reply:
        """Run `request` in the process. Kill the process if the query is canceled or times out.

        Raises:
            EOFError, OSError: If the process has exited.
        """
        scope.on_end(self._child.kill)
        try:
            self._connection.send_bytes(encode(request))
            return decode(self._connection.recv_bytes(2 * MAX_RESULT_BYTES), Reply)
        finally:
            scope.on_end(None)

    def _new_setup(
        self, tenant: TenantId, flavor: CatalogFlavor, table: RoutingTable
    ) -> tuple[str, ...] | None:
        # DuckDB cannot have two tables whose names differ only in case.
        routes = [
            route
            for route in visible_routes(table, tenant)
            if (tenant, folded(route.dataset_id.name)) not in table.alike
        ]
        basis = flavor.name, [(r.dataset_id, r.epoch, r.columns, r.descriptions) for r in routes]
        if basis == self._basis:
            return None
        before, self._basis = self._setup, basis
        self._setup = (*declarations(tenant, routes), *flavor.setup(tenant, routes))
        return None if self._setup == before else self._setup

    def close(self) -> None:
        self._child.kill()
        self._child.wait()
        self._connection.close()
        self._life_line.close()


class Catalogs:
    """Runs catalog queries, one at a time per tenant. Thread-safe."""

    def __init__(self, max_processes: int = MAX_PROCESSES) -> None:
        self._max_processes = max_processes
        self._changed = threading.Condition()
        self._idle: dict[TenantId, _Process] = {}
        """The idle processes, least recently used first."""
        self._busy: set[TenantId] = set()

    def execute(
        self, query: Query, flavor: CatalogFlavor, table: RoutingTable, scope: CancelScope
    ) -> CatalogResult:
        """Run a catalog query on the metadata of the tenant's datasets.

        The datasets are taken from the routing table `table`.

        Raises:
            QueryError: If the statement is invalid, reads a dataset's rows or exceeds a limit.
            QueryCancelled: If the client cancels or disconnects.
            ExecutorUnavailable: If the process exits on both attempts.
        """
        tenant = query.principal.tenant
        return CatalogResult.of(
            self._reply(tenant, scope, lambda process: process.execute(query, flavor, table, scope))
        )

    def send(self, tenant: TenantId, request: CatalogRequest, scope: CancelScope) -> Reply:
        """Run a request that needs no metadata. This raises the same errors as `execute`."""
        return self._reply(tenant, scope, lambda process: process.send(request, scope))

    def _reply(
        self, tenant: TenantId, scope: CancelScope, run: Callable[[_Process], Reply]
    ) -> Reply:
        for _ in range(2):  # Retry once, because idle processes exit on their own.
            try:
                with self._process_of(tenant, scope) as process:
                    reply = run(process)
            except EOFError, OSError:
                scope.check()
                continue
            if reply.error_code:
                raise error_class(reply.error_code)(reply.error_text)
            return reply
        raise ExecutorUnavailable(
            f"The catalog process of tenant {tenant} exited while running this statement. See "
            "the gateway's log for the cause."
        )

    @contextmanager
    def _process_of(self, tenant: TenantId, scope: CancelScope) -> Iterator[_Process]:
        with self._changed:
            while tenant in self._busy or len(self._busy) >= self._max_processes:
                self._changed.wait(min(scope.remaining(), _WAIT_SECONDS))
            self._busy.add(tenant)
            process = self._idle.pop(tenant, None)
            if len(self._busy) + len(self._idle) > self._max_processes:
                self._idle.pop(next(iter(self._idle))).close()
        try:
            process = process or _Process(tenant)
            yield process
        except BaseException:
            if process is not None:
                process.close()
            process = None
            raise
        finally:
            with self._changed:
                self._busy.remove(tenant)
                if process is not None:
                    self._idle[tenant] = process
                self._changed.notify_all()

    def close(self) -> None:
        """Stop the idle catalog processes. Busy processes exit when the gateway exits."""
        with self._changed:
            while self._idle:
                self._idle.popitem()[1].close()
