"""Create the drill's two temporary tenants on a running cluster, and remove them afterwards."""

from __future__ import annotations

import logging
import os
import shutil
import tempfile
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Final, Self

from accel_dask import admin
from accel_dask.config import TlsFiles
from accel_dask.demo.drill.workload import TABLE, write_facts
from accel_dask.errors import AccelError, ConfigError, WaitTimedOut
from accel_dask.local.dask_security import connect_dask
from accel_dask.metastore.base import StateStore
from accel_dask.metastore.mirror import Mirror
from accel_dask.metastore.records import read_view
from accel_dask.model.cluster import ClusterView
from accel_dask.model.datasets.dataset import Dataset, SourceSpec
from accel_dask.model.datasets.epoch import Epoch
from accel_dask.model.ids import DatasetId, TenantId
from accel_dask.model.member import Gateway
from accel_dask.model.serving.executor import Executor
from accel_dask.model.tenant import MIB, Quota

if TYPE_CHECKING:
    from distributed import Client

log = logging.getLogger(__name__)

VICTIM: Final = "drill_victim"
NOISY: Final = "drill_noisy"
_BYTES_PER_ROW: Final = 256
"""The memory quota per row of test data. The quota is enough for the table and a self-join."""
_MIN_BYTES: Final = 768 * MIB
_ROUTED_SECONDS: Final = 60.0
_GONE_SECONDS: Final = 60.0

OnProgress = Callable[[str], None]


@dataclass(frozen=True, slots=True, kw_only=True)
class Target:
    """The running cluster that a drill targets."""

    store: StateStore
    mirror: Mirror
    dask: TlsFiles = field(default_factory=TlsFiles)
    """Certificates for connecting to the Dask scheduler."""
    roots: tuple[int, ...] = ()
    """The IDs of the cluster's top-level processes on this machine. Their descendants also belong
    to the cluster.
    """

    @property
    def gateway(self) -> str:
        """The URL of a gateway. Raises ConfigError if no gateway is running."""
        gateways = sorted(g.address for g in self.mirror.view.records(Gateway))
        if not gateways:
            raise ConfigError(
                "The cluster has no running gateway. Run `accel-dask status` for details."
            )
        return gateways[0]

    @property
    def scheduler(self) -> str:
        """The address of the leading master's Dask scheduler.

        Raises:
            ConfigError: If the cluster has no leading master.
        """
        leader = self.mirror.view.leader
        if leader is None:
            raise ConfigError(
                "The cluster has no leading master. Run `accel-dask status` for details."
            )
        return leader.address

    def dask_client(self) -> Client:
        """Connect to the leading master's Dask scheduler.

        Raises:
            ConfigError: If the cluster has no leading master.
            OSError: If the scheduler is unreachable.
        """
        return connect_dask(self.scheduler, self.dask, set_as_default=False)


class DrillSite:
    """A context manager that creates the drill's two tenants and removes them on exit.

    Both tenants have identical data.
    """

    def __init__(
        self,
        target: Target,
        *,
        rows: int,
        directory: Path | None = None,
        shares_one_tenant: bool = False,
        on_progress: OnProgress = lambda _: None,
    ) -> None:
        """Store the arguments. The tenants and their data are created later, by `set_up`.

        Args:
            target: The cluster on which to create the tenants.
            rows: The number of rows per tenant.
            directory: A directory for the data. All hosts must be able to read it. Defaults to a
                temporary directory.
            shares_one_tenant: Run the victim and the attacks as one tenant, to show the effect of
                having no isolation.
            on_progress: Called with progress messages.
        """
        self.target = target
        self.rows = rows
        self.on_progress = on_progress
        self.tokens: dict[str, str] = {}
        self.noisy: Final = VICTIM if shares_one_tenant else NOISY
        self._shares_one_tenant = shares_one_tenant
        self._parent = directory
        self._directory: Path | None = None
        self._generation = 0

    def __enter__(self) -> Self:
        try:
            self.set_up()
        except BaseException:
            self.take_down()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.take_down()

    @property
    def _tenants(self) -> tuple[str, ...]:
        return (VICTIM,) if self._shares_one_tenant else (VICTIM, NOISY)

    def set_up(self) -> None:
        """Create the data and the tenants, and wait until the datasets are served.

        Raises:
            AccelError: If the cluster lacks memory or does not load the data in time.
        """
        self._remove_tenants()  # A killed drill may have left them behind.
        if self._parent is not None:
            self._parent.mkdir(parents=True, exist_ok=True)
        self._directory = Path(tempfile.mkdtemp(prefix="accel-drill-", dir=self._parent))
        self._directory.chmod(0o755)
        self.on_progress(f"Generating two versions of {self.rows:,} rows")
        for generation in (0, 1):
            write_facts(self._directory / "prepared", self.rows, generation)
        for tenant in self._tenants:
            self.on_progress(f"Creating tenant {tenant} and loading its data")
            self._place(tenant, 0)
            self._create(tenant)
        revision = self.target.store.read("gateway/").revision
        self.target.mirror.wait_for(
            lambda view: all(g.applied_revision >= revision for g in view.records(Gateway)),
            _ROUTED_SECONDS,
            "all gateways' routing tables",
        )

    def _create(self, tenant: str) -> None:
        admin.create_tenant(self.target.store, tenant, self._quota(tenant))
        self.tokens[tenant] = admin.create_user(self.target.store, tenant, tenant, roles=["admin"])
        source = SourceSpec(connector="parquet", options=(("path", str(self._data(tenant))),))
        dataset = Dataset(tenant=TenantId(tenant), name=TABLE, source=source, sort_by=("day",))
        admin.create_dataset(self.target.store, dataset)
        self._publish(tenant, timeout_seconds=600.0)

    def _quota(self, tenant: str) -> Quota:
        memory = max(_MIN_BYTES, self.rows * _BYTES_PER_ROW)
        concurrency = 4 if tenant == VICTIM else 8
        return Quota(
            memory_bytes_per_host=memory,
            executor_memory_bytes=memory * 3 // 5,
            concurrency=12 if self._shares_one_tenant else concurrency,
            queue_wait_ms=60_000,
            deadline_ms=60_000,
            max_cpu_ms=60_000,
        )

    def refresh(self) -> None:
        """Replace the noisy tenant's data and wait until the new data is served."""
        self._generation += 1
        self._place(self.noisy, self._generation)
        self._publish(self.noisy, timeout_seconds=300.0)

    def _place(self, tenant: str, generation: int) -> None:
        """Replace the tenant's source file with a hard link to the next version of the data.

        The link has a new name, which forces the next publish to reload every shard. The data is
        written in advance, so that generating it does not affect the measurement.
        """
        assert self._directory is not None
        prepared = self._directory / "prepared" / f"facts-{generation % 2}.parquet"
        data = self._data(tenant)
        data.mkdir(exist_ok=True)
        os.link(prepared, data / f"facts-{generation}.parquet")
        for old in data.glob("*.parquet"):
            if old.name != f"facts-{generation}.parquet":
                old.unlink()

    def _data(self, tenant: str) -> Path:
        assert self._directory is not None
        return self._directory / tenant

    def _publish(self, tenant: str, timeout_seconds: float) -> None:
        dataset = DatasetId(TenantId(tenant), TABLE)
        requested = admin.publish(self.target.store, dataset, by="drill")
        admin.wait_published(self.target.mirror, requested, timeout_seconds)

    def executors(self) -> Mapping[int, str]:
        """Map each executor's process ID to its label in the report."""
        names = {VICTIM: "victim's executor", NOISY: "noisy executor"}
        return {
            executor.pid: names.get(executor.tenant, "other executors")
            for executor in self.target.mirror.view.records(Executor)
            if not executor.is_suspended
        }

    def take_down(self) -> None:
        """Remove the tenants and their data. Log a warning if the tenants cannot be removed."""
        self.on_progress("Removing the drill's tenants")
        try:
            self._remove_tenants()
        except AccelError as error:
            log.warning(
                "Could not remove the drill's tenants %s and %s (%s). Remove them with "
"`accel-dask tenant delete`.", VICTIM, NOISY, error,
            )  # fmt: skip
        if self._directory is not None:
            shutil.rmtree(self._directory, ignore_errors=True)

    def _remove_tenants(self) -> None:
        view = read_view(self.target.store)
        tenants = [
            tenant for tenant in (VICTIM, NOISY) if view.tenant(TenantId(tenant)) is not None
        ]
        for tenant in tenants:
            admin.delete_tenant(self.target.store, tenant)
        if tenants:
            try:
                self.target.mirror.wait_for(
                    _is_cleaned_up, _GONE_SECONDS, "the release of the drill's memory"
                )
            except WaitTimedOut as error:
                log.warning("The memory of the drill's tenants has not been freed yet: %s", error)


def _is_cleaned_up(view: ClusterView) -> bool:
    tenants = {TenantId(VICTIM), TenantId(NOISY)}
    return not (
        any(executor.tenant in tenants for executor in view.records(Executor))
        or any(epoch.tenant in tenants for epoch in view.records(Epoch))
    )
