"""The Dask scheduler plugin, which assembles the master's components and connects them to Dask.

This module contains no decision logic. If the master cannot start, the plugin prints a one-line
reason and exits the process. By default, Dask would keep running without the plugin.
"""

from __future__ import annotations

import asyncio
import importlib
import logging
import os
import socket
import sys
import time
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any, Final, NoReturn

import distributed
from distributed import SchedulerPlugin
from prometheus_client import REGISTRY
from prometheus_client.registry import Collector
from tornado.ioloop import PeriodicCallback

from accel_dask import __version__
from accel_dask.config import load_settings
from accel_dask.connectors.registry import open_source
from accel_dask.errors import AccelError, ConfigError, StoreUnavailable
from accel_dask.metastore.base import StateStore
from accel_dask.metastore.certificate_reports import CertificateReporter
from accel_dask.metastore.connect import open_store
from accel_dask.metastore.notices import notify
from accel_dask.metastore.records import ensure_meta
from accel_dask.model.ids import DatasetId, TenantId
from accel_dask.model.member import Gateway, Master
from accel_dask.model.versions import PROTOCOL
from accel_dask.scheduler_plugin.candidacy import Candidacy
from accel_dask.scheduler_plugin.controller import Controller
from accel_dask.scheduler_plugin.loads import LoadDispatcher
from accel_dask.scheduler_plugin.moves.dask_scaling import DaskScaling, removable_hosts
from accel_dask.scheduler_plugin.placement.locality import ShardPlaces
from accel_dask.scheduler_plugin.status.evidence import NO_PROBES
from accel_dask.scheduler_plugin.status.metrics import AccelCollector
from accel_dask.scheduler_plugin.status.probes import Prober
from accel_dask.scheduler_plugin.status.queries import tenant_statistics
from accel_dask.scheduler_plugin.status.summary import summarize
from accel_dask.scheduler_plugin.status_records import (
    MasterEvent,
    MasterStatus,
    Summary,
    to_json,
)
from accel_dask.system.certificate_expiry import CertificateCollector
from accel_dask.system.dask_defaults import FORGET_MS, forget_task_keys
from accel_dask.system.health import HealthCollector
from accel_dask.system.heap import TRIM_MS, trim_heap
from accel_dask.system.progress import StartTimeout
from accel_dask.system.reloading import WatchedToken

logger = logging.getLogger(__name__)

NAME: Final = "accel-dask"

# Referenced by name, because the master must not import host code. Workers resolve it the same way.
_RUN_LOAD: Final = ("accel_dask.worker_plugin.preload_worker", "run_load")
_START_SECONDS: Final = 5.0
"""The timeout for the first response of the metastore. See `StartTimeout`."""
_SAMPLES: Final = 300
_MAX_EVENTS: Final = 50


class AccelSchedulerPlugin(SchedulerPlugin):
    """Runs the master. It is registered as `scheduler.plugins["accel-dask"]`."""

    name = NAME
    idempotent = True

    def __init__(self, on_opened: Callable[[], None] = lambda: None) -> None:
        """Initialize the plugin.

        `on_opened` is called once the metastore is open and the lease renewal process has started.
        The callback can lower this process's priority, because the renewal process is already
        running and does not inherit the change.
        """
        self._on_opened = on_opened
        self._store: StateStore | None = None
        self._collectors: list[Collector] = []
        self._loads: LoadDispatcher | None = None
        self._candidacy: Candidacy | None = None
        self._prober: Prober | None = None
        self._scaling: DaskScaling | None = None
        self._places = ShardPlaces()
        self._certificates: CertificateReporter | None = None
        self.publish_token: Callable[[], str] = str
        """A function that returns the webhook's token, or "" if the webhook is disabled."""
        self.controller: Controller | None = None
        self.samples: deque[tuple[float, dict[str, dict[str, float]]]] = deque(maxlen=_SAMPLES)
        """One sample per second: the wall-clock time and the result of `tenant_statistics`."""

    async def start(self, scheduler: Any) -> None:
        try:
            await self._start(scheduler)
        except Exception as error:
            if not isinstance(error, AccelError):
                logger.exception("The master failed to start.")
            end_scheduler(error)

    async def _start(self, scheduler: Any) -> None:
        settings = load_settings()
        self.publish_token = WatchedToken("web.publish_token_file", settings.web.publish_token_file)
        module, function = _RUN_LOAD
        loads = LoadDispatcher(scheduler, getattr(importlib.import_module(module), function))
        self._store = store = open_store(
            settings.store,
            renew_in_subprocess=True,
            hang_seconds=lambda: controller.hang_seconds(),  # noqa: PLW0108 - created below
        )
        self._on_opened()
        timeout = StartTimeout("The master", _START_SECONDS)
        await asyncio.to_thread(timeout.retry, partial(ensure_meta, store), StoreUnavailable)
        master = f"{socket.gethostname()}-{os.getpid()}"
        record = Master(
            master=master,
            address=scheduler.contact_address or scheduler.address,
            version=__version__,
            protocol=PROTOCOL,
            dask_version=distributed.__version__,
        )
        self._candidacy = candidacy = Candidacy(store, record, settings.master.lease_seconds)
        self.controller = controller = Controller(
            store,
            settings,
            master=master,
            address=record.address,
            open_source=partial(open_source, extract_dir=settings.master.extract_dir),
            loads=loads,
            may_lead=candidacy.may_lead,
        )
        await asyncio.to_thread(controller.start)
        candidacy.start(lambda: controller.view, controller.is_progressing)
        scheduler.handlers["accel_greet"] = lambda: candidacy.greeted(time.monotonic())
        self._loads = loads
        loads.start()
        self._certificates = CertificateReporter(store, f"master {master}")
        self._certificates.start()
        self._prober = Prober(store, lambda: controller.view, lambda: controller.is_leader)
        self._prober.start()
        self._scaling = DaskScaling(
            scheduler, record.address, store, settings.master, lambda: controller.view
        )
        self._scaling.install()
        self._register_with(scheduler)
        logger.info(
            "Master %s is running with the metastore at %s.",
            master,
            ", ".join(settings.store.endpoints),
        )

    def _register_with(self, scheduler: Any) -> None:
        scheduler.handlers["accel_status"] = self._handle_status
        scheduler.handlers["accel_publish"] = self._handle_publish
        for name, repeated in {
            "accel-dask-rates": PeriodicCallback(self._sample, 1000),
            "accel-dask-keys": PeriodicCallback(forget_task_keys, FORGET_MS),
            "accel-dask-trim": PeriodicCallback(trim_heap, TRIM_MS),
        }.items():
            scheduler.periodic_callbacks[name] = repeated
            repeated.start()
        assert self.controller is not None
        self._collectors = [
            AccelCollector(self.state),
            HealthCollector(self.controller.health()),
            CertificateCollector(),
        ]
        for collector in self._collectors:
            REGISTRY.register(collector)

    async def before_close(self) -> None:
        while self._collectors:
            REGISTRY.unregister(self._collectors.pop())
        if self._certificates is not None:
            self._certificates.close()
        if self._prober is not None:
            self._prober.close()
        if self._loads is not None:
            await self._loads.close()
        if self.controller is not None:
            await asyncio.to_thread(self.controller.close)
        if self._candidacy is not None:
            await asyncio.to_thread(self._candidacy.close)
        if self._store is not None:
            await asyncio.to_thread(self._store.close)

    def add_worker(self, scheduler: Any, worker: str) -> None:
        """Submit the loads that have been waiting for a Dask worker."""
        del scheduler, worker
        if self._loads is not None:
            self._loads.wake()

    def valid_workers_downscaling(self, scheduler: Any, workers: list[Any]) -> list[Any]:
        """Return the workers that Dask can remove when it scales the cluster down.

        A worker without Dask tasks is not always idle, because its host might be serving queries.
        See `removable_hosts`.
        """
        del scheduler
        if self.controller is None:
            return []
        view = self.controller.view
        needed = self._scaling.demand.hosts if self._scaling else len(view.workers)
        removable = removable_hosts(view, [str(worker.name) for worker in workers], needed)
        return [worker for worker in workers if str(worker.name) in removable]

    def update_graph(self, scheduler: Any, *, tasks: list[Any], **_: Any) -> None:
        """Schedule each user task on a host that has the task's shard in memory, where possible."""
        if self.controller is None:
            return
        try:
            self._places.prefer(scheduler, tasks, self.controller.view)
        except Exception:  # The tasks still give correct results on other hosts.
            logger.exception("Could not schedule tasks on the hosts of their shards.")

    def state(self) -> Summary:
        """Return the status summary for the dashboard, the JSON route and the metrics."""
        assert self.controller is not None, "the plugin has started"
        now_ns = time.time_ns()
        master = MasterStatus(
            is_leader=self.controller.is_leader,
            desired_hosts=self._scaling.demand.hosts if self._scaling else 0,
            loads=tuple(load.name for load in self._loads.running()) if self._loads else (),
            story=tuple(
                MasterEvent(
                    seconds_ago=round((now_ns - event.at_ns) / 1e9, 1), sentence=event.sentence
                )
                for event in self.controller.story()[-_MAX_EVENTS:]
            ),
        )
        residency = self.controller.balancer.report(now_ns)
        probes = self._prober.latest if self._prober else NO_PROBES
        return summarize(self.controller.view, now_ns, residency, master, probes)

    async def request_publish(
        self, tenant: str, dataset: str, snapshot: str | None, requested_by: str
    ) -> str:
        """Store a publish request and return its unique ID (nonce).

        Raises:
            ConfigError: If the dataset does not exist.
            StoreError: If the request could not be written.
        """
        assert self.controller is not None
        assert self._store is not None
        key = DatasetId(TenantId(tenant), dataset)
        if self.controller.view.dataset(key) is None:
            raise ConfigError(f"There is no dataset {key}. Create it first.")
        requested = await asyncio.to_thread(notify, self._store, key, requested_by, snapshot)
        return requested.nonce

    def _sample(self) -> None:
        if self.controller is not None:
            gateways = self.controller.view.records(Gateway)
            self.samples.append((time.time(), tenant_statistics(gateways)))
        if self._scaling is not None:
            self._scaling.sample()

    # RPC handlers. They take and return plain values, and their exceptions reach the caller.

    async def _handle_status(self) -> dict[str, Any]:
        return to_json(self.state())

    async def _handle_publish(
        self, tenant: str, dataset: str, snapshot: str | None = None
    ) -> dict[str, str]:
        return {"nonce": await self.request_publish(tenant, dataset, snapshot, "rpc")}


def end_scheduler(error: Exception) -> NoReturn:
    """Print a one-line reason and exit the process."""
    sys.stderr.write(f"accel-dask: this scheduler cannot be a master: {error}\n")
    sys.stderr.flush()
    os._exit(1)


def plugin_of(scheduler: Any) -> AccelSchedulerPlugin:
    """Return the scheduler's accel-dask plugin.

    Raises:
        ConfigError: If the master has not started.
    """
    plugin = scheduler.plugins.get(NAME)
    if not isinstance(plugin, AccelSchedulerPlugin) or plugin.controller is None:
        raise ConfigError(
            "This Dask scheduler is not an accel-dask master, or its master is still starting."
        )
    return plugin
