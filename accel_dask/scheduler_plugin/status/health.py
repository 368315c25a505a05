"""What is wrong in a cluster, and what to do about it. Pure.

An error: something is not answered. A warning: all is answered, and somebody should look. What is
on its way, or was wrong before a later publish succeeded, is neither.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from typing import Final

from accel_dask.connectors.declaration import plain_secrets
from accel_dask.connectors.secret_options import VARIABLE_PREFIX
from accel_dask.errors import (
    EngineDisagrees,
    EngineFailed,
    EngineUnavailable,
    ExecutorUnavailable,
    NotResident,
    StaleEpoch,
)
from accel_dask.model.cluster import ClusterView
from accel_dask.model.counted import counted
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.datasets.epoch import Epoch
from accel_dask.model.freshness import stale_seconds
from accel_dask.model.guarantees import add_placement, shard_sizes
from accel_dask.model.history import LONG_HISTORY_PATH, LongHistory
from accel_dask.model.ids import DatasetId, ShardId, TenantId, WorkerId
from accel_dask.model.member import Gateway
from accel_dask.model.routing import DatasetRoute, build_routing
from accel_dask.model.serving.activity import DatasetFailure
from accel_dask.model.serving.executor import Executor
from accel_dask.model.serving.placement import Placement
from accel_dask.model.tenant import MIB, Tenant
from accel_dask.scheduler_plugin.placement.budget import mib
from accel_dask.scheduler_plugin.status.records import (
    Problem,
    Severity,
)
from accel_dask.scheduler_plugin.status.tables import age
from accel_dask.scheduler_plugin.status.waiting import (
    describe_coming,
    request_waits_for,
    waiting_for,
)

_PATIENCE_NS: Final = 60 * 10**9
"""A publish request that waits for longer is told."""
_REMEDIES: Final = {
    **dict.fromkeys(
        (ExecutorUnavailable.code, NotResident.code, StaleEpoch.code),
        "check that the gateway can reach the hosts, and see the hosts' logs for executors "
        "that exit (accel-dask status --all lists them)",
    ),
    EngineUnavailable.code: "check that its fallback engine runs and accepts the login",
    EngineFailed.code: "see the log of its fallback engine",
    EngineDisagrees.code: "give the fallback engine's table the column types of the dataset",
}
"""Advice by the error code of failing queries."""


def problems(view: ClusterView, now_ns: int) -> tuple[Problem, ...]:
    """All of them, errors first, then in order of their subjects."""
    listed = [*_of_cluster(view), *above_budget(view)]
    routes = build_routing(view).datasets
    for dataset in view.records(Dataset):
        key = dataset.dataset_id
        listed += _of_dataset(view, dataset, routes.get(key), now_ns)
    listed += [*_of_cold_reads(view), *_of_failed_queries(view), *_of_engines(view)]
    return tuple(sorted(listed, key=lambda problem: problem.severity is not Severity.ERROR))


def missing_replicas(view: ClusterView, epoch: Epoch) -> int:
    """Shard files that `epoch` should have on live hosts and has not. A host that is gone counts:
    its part is missing until it is back or another host has it."""
    placement = view.placement(epoch.dataset_id, epoch.number)
    if placement is None:
        return 0
    cold = placement.cold_shards.union(placement.warming)
    hot = [shard.shard_id for shard in epoch.shards if shard.shard_id not in cold]
    wanted = max(1, min(epoch.replicas, len(view.workers)))
    return sum(max(0, wanted - len(view.ready_replicas(shard))) for shard in hot)


def above_budget(view: ClusterView) -> Iterator[Problem]:
    """Tenants that hold more shards than their quotas allow, as after these were lowered: what is
    held is served on, and nothing is added to it."""
    sizes = shard_sizes(view)
    held: dict[TenantId, dict[WorkerId, set[ShardId]]] = {}
    for placement in view.records(Placement):
        add_placement(held.setdefault(placement.tenant, {}), placement)
    for tenant in view.records(Tenant):
        quota = tenant.quota
        by_host = [
            (sum(sizes.get(shard, 0) for shard in shards), worker)
            for worker, shards in held.get(tenant.tenant, {}).items()
        ]
        most, host = max(by_host, default=(0, ""))
        if most > quota.shard_bytes_per_host:
            yield _above_budget(
                tenant,
                f"{mib(most)} of shards on host {host}, above its "
                f"{mib(quota.shard_bytes_per_host)} (memory_bytes_per_host less "
                "executor_memory_bytes)",
                "memory_bytes_per_host",
                most + quota.executor_memory_bytes,
            )
        everywhere = sum(size for size, _ in by_host)
        if everywhere > quota.memory_bytes_on_all_hosts:
            yield _above_budget(
                tenant,
                f"{mib(everywhere)} of shards on all hosts together, above its "
                f"{mib(quota.memory_bytes_on_all_hosts)} (memory_bytes_on_all_hosts)",
                "memory_bytes_on_all_hosts",
                everywhere,
            )


def _above_budget(tenant: Tenant, held: str, field: str, needed_bytes: int) -> Problem:
    return _warning(
        f"tenant {tenant.tenant}",
        f"holds {held}: that is served on, and new data is refused",
        "hold less, or allow as much at least: accel-dask tenant quota "
        f"{tenant.tenant} {field}={math.ceil(needed_bytes / MIB)}MiB",
    )


def _error(subject: object, problem: str, advice: str) -> Problem:
    return Problem(severity=Severity.ERROR, subject=str(subject), problem=problem, advice=advice)


def _warning(subject: object, problem: str, advice: str) -> Problem:
    return Problem(severity=Severity.WARNING, subject=str(subject), problem=problem, advice=advice)


def _of_cluster(view: ClusterView) -> Iterator[Problem]:
    if not list(view.records(Gateway)):
        yield _error("the cluster", "has no gateway, so no query is answered", "start a gateway")
    if not view.workers:
        yield _error("the cluster", "has no worker host, so no data is held", "start a worker host")
    if view.leader is None:
        yield _warning(
            "the cluster",
            "has no leading master: queries are answered, nothing is published",
            "start a Dask scheduler, or look at its log",
        )
    if history := view.find(LongHistory, LONG_HISTORY_PATH):
        yield _warning(
            "etcd",
            f"keeps more than {history.hours} hours of history: once its database is full, nothing "
            "is published",
            "start its members with --auto-compaction-retention=10m",
        )


def _of_dataset(
    view: ClusterView, dataset: Dataset, route: DatasetRoute | None, now_ns: int
) -> Iterator[Problem]:
    key = dataset.dataset_id
    failed = view.last_failure(key)
    is_coming = view.open_epoch(key) is not None or view.publish_request(key) is not None
    publish = f"accel-dask publish {key}"
    if route is None:
        if failed is not None:
            yield _error(key, f"is not served: {failed.reason}", f"fix that, then: {publish}")
        elif not is_coming:
            yield _warning(key, "was never published", publish)
    else:
        served = route.snapshot_id.snapshot if route.snapshot_id else None
        if failed is not None:
            is_held = dataset.hold is not None and dataset.hold.snapshot == served
            yield _warning(
                key,
                f"stays at epoch {route.epoch}, since the newest publish failed: {failed.reason}",
                "it is held at what it serves; to load what is new: "
                f"accel-dask dataset release {key}"
                if is_held
                else f"fix that, then: {publish}",
            )
        yield from _of_serving(view, route)
        yield from _of_staleness(view, dataset, now_ns)
        epoch = view.serving_epoch(key)
        if epoch is not None and epoch.incomplete:
            yield _warning(
                key,
                f"may lack data: {epoch.incomplete}",
                f"write it again, or remove it, then: {publish}",
            )
        if dataset.hold is not None and dataset.hold.snapshot != served and not is_coming:
            yield _warning(
                key,
                f"is held at {dataset.hold.snapshot} and serves {served}",
                f"{publish}; or follow the source again: accel-dask dataset release {key}",
            )
    for name in plain_secrets(dataset):
        yield _warning(
            key,
            f"has a secret in the store, for whoever reads that: option.{name}",
            f"give the scheduler's process an environment variable {VARIABLE_PREFIX}... with a new "
            f"one, then: accel-dask dataset set {key} option.{name}= "
            f"option.{name}_env={VARIABLE_PREFIX}...",
        )
    request = view.publish_request(key)
    if request is not None and now_ns - request.requested_at_ns > _PATIENCE_NS:
        waits_for = request_waits_for(view, request)
        yield _warning(
            key, f"waits to be published: {waits_for}", "look at the log of the scheduler"
        )
    poll = view.polls.get(key)
    if dataset.poll_seconds > 0 and dataset.hold is None and poll is not None and poll.failures:
        times = "time" if poll.failures == 1 else "times"
        yield _warning(
            key,
            f"could not be polled, {poll.failures} {times} in a row: {poll.error}",
            "look at its source; it is asked again by itself",
        )


def _of_staleness(view: ClusterView, dataset: Dataset, now_ns: int) -> Iterator[Problem]:
    """Of what is on its way: failed publishes and polls are problems of their own."""
    key = dataset.dataset_id
    stale = stale_seconds(view, key, now_ns)
    if stale > dataset.max_staleness_seconds and (coming := describe_coming(view, key)):
        yield _warning(
            key,
            f"is late, {age(stale)} behind its source with a max_staleness of "
            f"{age(dataset.max_staleness_seconds)}: {coming}",
            "it goes on by itself; if it needs this long, allow more: "
            f"accel-dask dataset set {key} max_staleness={math.ceil(2 * stale / 60)}m",
        )


def _of_serving(view: ClusterView, route: DatasetRoute) -> Iterator[Problem]:
    key = route.dataset_id
    epoch = view.serving_epoch(key)
    assert epoch is not None, "routes are of serving epochs"
    waits_for = waiting_for(view, epoch)
    if route.missing_because:
        yield _error(
            key,
            f"is not answered: {route.missing_because}" + (f"; {waits_for}" if waits_for else ""),
            "what can be loaded again comes back by itself; otherwise fix its source, or publish a "
            f"snapshot that is there: accel-dask publish {key}",
        )
        return
    missing = missing_replicas(view, epoch)
    if missing or waits_for:
        message = f"{missing} replicas of its shards are missing" if missing else ""
        yield _warning(
            key,
            "is served, and " + "; ".join(text for text in (message, waits_for) if text),
            "wait, or give it room: what hosts have room for comes by itself",
        )


def _of_cold_reads(view: ClusterView) -> Iterator[Problem]:
    """Yield one problem for each served dataset whose files an executor cannot read."""
    failures: dict[DatasetId, tuple[Epoch, set[str], str]] = {}
    for executor in view.records(Executor):
        for subject, because in executor.unread:
            name, _, number = subject.partition("@")  # older hosts send no epoch
            epoch = view.serving_epoch(DatasetId(executor.tenant, name))
            if epoch is not None and number in {"", str(epoch.number)}:
                _, hosts, _ = failures.setdefault(epoch.dataset_id, (epoch, set(), because))
                hosts.add(executor.worker)
    for key, (epoch, hosts, because) in failures.items():
        placement = view.placement(key, epoch.number)
        # If all shards are in memory, the files are read only while an executor is unavailable.
        is_needed = placement is not None and bool(placement.cold_shards or placement.warming)
        yield (_error if is_needed else _warning)(
            key,
            f"could not be read by {', '.join(sorted(hosts))}: {because}",
            f"restore access to its files, or publish the current ones: accel-dask publish {key}",
        )


def _of_failed_queries(view: ClusterView) -> Iterator[Problem]:
    """Yield a warning for each dataset whose queries fail because of the cluster."""
    failures: dict[tuple[str, str], list[tuple[Gateway, DatasetFailure]]] = {}
    for gateway in view.records(Gateway):
        for failure in gateway.activity.dataset_failures:
            key = DatasetId(TenantId(failure.tenant), failure.dataset)
            serving = view.serving(key)
            if not failure.dataset and view.tenant(key.tenant) is not None:
                subject = f"tenant {key.tenant}"
            elif view.dataset(key) and (serving is None or serving.epoch == failure.epoch):
                subject = str(key)
            else:  # deleted or published again since
                continue
            failures.setdefault((subject, failure.code), []).append((gateway, failure))
    for (subject, code), reports in sorted(failures.items()):
        gateway, example = reports[0]
        yield _warning(
            subject,
            f"has failing queries: {sum(failure.count for _, failure in reports)} ended with "
            f"{code}, such as query {example.query_id} at {gateway.address}",
            _REMEDIES.get(
                code, "see the logs of the gateway and the hosts, and report it as a bug"
            ),
        )


def _of_engines(view: ClusterView) -> Iterator[Problem]:
    for gateway in view.records(Gateway):
        for load in gateway.engines:
            if load.breaker == "open":
                yield _warning(
                    load.engine,
                    f"is not asked by {gateway.gateway} for tenant {load.tenant}, its circuit "
                    "breaker being "
                    f"open: {load.because}",
                    "look at the engine; it is tried again by itself",
                )


def headline(found: Sequence[Problem], served: int, coming: int) -> str:
    """Whether all is well, in one line; if not, the worst of it and what to do. `served` and
    `coming` are numbers of datasets."""
    if found:
        more = f" (and {len(found) - 1} more)" if len(found) > 1 else ""
        return f"{found[0]}{more} -> {found[0].advice}"  # what is to be copied ends the line
    message = f"all is well: {counted(served, 'dataset')} served"
    return f"{message}, {coming} on the way" if coming else message
