"""The catalog processes of one gateway: one per tenant that browses, started when it is needed.

No client's SQL runs in the gateway, which has the cluster's key. Executors will not do either: a
tenant without data has none, and theirs know shards, not tables.
"""

from __future__ import annotations

import os
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from multiprocessing import Pipe
from typing import Final, NamedTuple

import pyarrow as pa

from accel_dask.errors import ExecutorUnavailable, error_class
from accel_dask.executor.catalog.messages import MAX_ANSWER_BYTES, Question, Reply
from accel_dask.model.codec import decode, encode
from accel_dask.model.ids import TenantId
from accel_dask.model.names import folded
from accel_dask.model.routing import RoutingTable
from flightsql_gateway.pipeline.catalog.tables import declarations, visible_routes
from flightsql_gateway.pipeline.requests.cancellation import CancelScope
from flightsql_gateway.pipeline.requests.query import CatalogFlavor, Query

MAX_PROCESSES: Final = 8
_WAIT_SECONDS: Final = 0.05
"""Between two looks at whether a waiting call is over."""
_INHERITED: Final = ("PYTHONPATH", "PYTHONHOME", "PYTHONUSERBASE", "LD_LIBRARY_PATH")
"""All that a process gets of the environment, which may have secrets."""
_LEAN: Final = {
    "ARROW_DEFAULT_MEMORY_POOL": "system", "MALLOC_ARENA_MAX": "1", "OPENBLAS_NUM_THREADS": "1",
}  # fmt: skip
"""Its memory is bounded by address space, which these libraries would reserve freely."""


class CatalogResult(NamedTuple):
    rows: pa.Table
    parameter_count: int


class _Process:
    """Used by one thread at a time."""

    def __init__(self, tenant: TenantId) -> None:
        self._connection, theirs = Pipe()
        life_line, self._life_line = Pipe(duplex=False)
        self._basis: object = None
        """What `_setup` was made of."""
        self._setup: tuple[str, ...] = ()
        with theirs, life_line:
            passed = theirs.fileno(), life_line.fileno()
            module = "accel_dask.executor.catalog.main"
            self._child = subprocess.Popen(
                [sys.executable, "-m", module, *map(str, passed), tenant],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                pass_fds=passed,
                process_group=0,
                env=_LEAN | {name: os.environ[name] for name in _INHERITED if name in os.environ},
            )

    def execute(
        self, query: Query, flavor: CatalogFlavor, table: RoutingTable, scope: CancelScope
    ) -> Reply:
        """Raises EOFError or OSError if the process has ended, as it does with `scope`."""
        question = Question(
            sql=query.sql,
            parameters=query.parameters,
            describe_only=query.describe_only,
            setup=self._new_setup(query.principal.tenant, flavor, table),
        )
        scope.on_end(self._child.kill)
        try:
            self._connection.send_bytes(encode(question))
            return decode(self._connection.recv_bytes(2 * MAX_ANSWER_BYTES), Reply)
        finally:
            scope.on_end(None)

    def _new_setup(
        self, tenant: TenantId, flavor: CatalogFlavor, table: RoutingTable
    ) -> tuple[str, ...] | None:
        # The engine cannot hold two names that differ in their case only.
        routes = [
            route
            for route in visible_routes(table, tenant)
            if (tenant, folded(route.dataset_id.name)) not in table.alike
        ]
        basis = flavor.name, [(route.dataset_id, route.epoch, route.columns) for route in routes]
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
    """Answers SQL about tables, one statement of a tenant at a time. Safe to use from several
    threads."""

    def __init__(self, max_processes: int = MAX_PROCESSES) -> None:
        self._max_processes = max_processes
        self._changed = threading.Condition()
        self._idle: dict[TenantId, _Process] = {}
        """The one that was used longest ago first."""
        self._busy: set[TenantId] = set()

    def execute(
        self, query: Query, flavor: CatalogFlavor, table: RoutingTable, scope: CancelScope
    ) -> CatalogResult:
        """The answer to `query` about the tables that its tenant has in `table`.

        Raises:
            QueryError: the statement is wrong, reads a dataset's rows, or takes too much.
            QueryCancelled: the client went away.
            ExecutorUnavailable: two processes in a row ended over it.
        """
        tenant = query.principal.tenant
        for _ in range(2):  # an idle process ends by itself
            try:
                with self._process_of(tenant, scope) as process:
                    reply = process.execute(query, flavor, table, scope)
            except (EOFError, OSError):
                scope.check()
                continue
            if reply.error_code:
                raise error_class(reply.error_code)(reply.error_text)
            return CatalogResult(pa.ipc.open_stream(reply.rows).read_all(), reply.parameter_count)
        raise ExecutorUnavailable(
            f"the catalog process of tenant {tenant} ended over this statement; the gateway's log "
            "says why"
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
        """End the idle processes; busy ones end with the gateway."""
        with self._changed:
            while self._idle:
                self._idle.popitem()[1].close()
