"""Health checks: pure functions that find a cluster's problems and suggest remedies.

An error means that some queries cannot be served. A warning means that queries are served, but an
operator should investigate. A running publish is not a problem. Neither is a failed publish, once a
later one has succeeded.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator, Sequence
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
from accel_dask.model.datasets.dataset import EVERY_HOST, Dataset
from accel_dask.model.datasets.epoch import Epoch
from accel_dask.model.freshness import stale_seconds
from accel_dask.model.guarantees import add_placement, shard_sizes
from accel_dask.model.history import LONG_HISTORY_PATH, LongHistory
from accel_dask.model.ids import DatasetId, ShardId, TenantId, WorkerId
from accel_dask.model.member import Gateway
from accel_dask.model.moves import open_hosts
from accel_dask.model.routing import DatasetRoute, build_routing
from accel_dask.model.serving.activity import DatasetFailure
from accel_dask.model.serving.executor import Executor
from accel_dask.model.serving.placement import Placement
from accel_dask.model.tenant import MIB, Tenant
from accel_dask.scheduler_plugin.placement.budget import mib
from accel_dask.scheduler_plugin.status.buckets import check_buckets
from accel_dask.scheduler_plugin.status.causes import by_cause
from accel_dask.scheduler_plugin.status.certificates import check_certificates
from accel_dask.scheduler_plugin.status.conditions import EVERYTHING, Condition
from accel_dask.scheduler_plugin.status.copies import check_repairs, check_shard_store
from accel_dask.scheduler_plugin.status.evidence import (
    NO_PROBES,
    Probes,
    check_clocks,
    check_gateways,
    check_metastore,
    check_paths,
    is_in_grace_period,
    serving_gateways,
)
from accel_dask.scheduler_plugin.status.members import check_detached_hosts, check_versions
from accel_dask.scheduler_plugin.status.placement_checks import (
    check_disks,
    check_drains,
    check_zones,
)
from accel_dask.scheduler_plugin.status.tables import age
from accel_dask.scheduler_plugin.status.waiting import (
    describe_publish,
    request_waits_for,
    waiting_for,
)
from accel_dask.scheduler_plugin.status_records import Problem

_SLOW_REQUEST_NS: Final = 60 * 10**9
"""A publish request that has been pending for longer than this is reported as a problem."""
_FAILURES_IN_A_ROW: Final = 3
"""The number of consecutive query failures at which the status reports an error."""
_ENGINE_ERRORS: Final = frozenset(
    e.code for e in (EngineUnavailable, EngineFailed, EngineDisagrees)
)
_REMEDIES: Final = {
    **dict.fromkeys(
        (ExecutorUnavailable.code, NotResident.code, StaleEpoch.code),
        "check that the gateway can reach the hosts, and check the hosts' logs for exiting "
        "executors (accel-dask status --all lists them)",
    ),
    EngineUnavailable.code: "check that its fallback engine is running and accepts the login",
    EngineFailed.code: "check the log of its fallback engine",
    EngineDisagrees.code: "change the column types of the fallback engine's table to match the "
    "dataset",
}
"""The advice that is shown for failing queries, by error code."""


def problems(view: ClusterView, now_ns: int, probes: Probes = NO_PROBES) -> tuple[Problem, ...]:
    """Return all problems of the cluster, each root cause followed by its consequences."""
    if view.is_restoring:  # The records are incomplete, so other findings would mislead.
        unfinished = Condition.RESTORE_UNFINISHED.problem(
            "the cluster",
            "is being restored from a backup, so it rejects all queries",
            "wait for accel-dask restore to finish, or run it again if it was interrupted",
        )
        return (*check_metastore(view, probes), unfinished)
    routes = build_routing(view).datasets
    gateways = serving_gateways(view, probes)
    in_grace = {key for key, route in routes.items() if is_in_grace_period(view, route, gateways)}
    findings = [
        *check_metastore(view, probes),
        *_check_cluster(view, gateways, has_unregistered_hosts=bool(in_grace)),
        *check_detached_hosts(view, now_ns),
        *check_gateways(view, probes),
        *check_clocks(gateways),
        *check_paths(view, gateways, routes),
    ]
    for dataset in view.records(Dataset):
        key = dataset.dataset_id
        findings += _check_dataset(
            view, dataset, routes.get(key), now_ns, is_in_grace=key in in_grace
        )
    findings += _check_failed_queries(view, gateways)
    findings += [problem for check in _CHECKS for problem in check(view)]
    return by_cause(findings)


def missing_replicas(view: ClusterView, epoch: Epoch) -> int:
    """Return how many replicas of the epoch's shards are missing.

    A replica on a lost host counts as missing until the host returns or the shard is loaded
    elsewhere.
    """
    placement = view.placement(epoch.dataset_id, epoch.number)
    if placement is None:
        return 0
    cold = placement.cold_shards.union(placement.warming)
    hot = [shard.shard_id for shard in epoch.shards if shard.shard_id not in cold]
    hosts = len(open_hosts(view, epoch.tenant))
    wanted = max(1, hosts if epoch.replicas == EVERY_HOST else epoch.replicas)
    return sum(max(0, wanted - len(view.ready_replicas(shard))) for shard in hot)


def above_budget(view: ClusterView) -> Iterator[Problem]:
    """Yield a warning for each tenant that has more data loaded than its quota allows.

    This happens when a quota is lowered. Loaded data is still served, but no more can be added.
    """
    sizes = shard_sizes(view)
    usage: dict[TenantId, dict[WorkerId, set[ShardId]]] = {}
    for placement in view.records(Placement):
        add_placement(usage.setdefault(placement.tenant, {}), placement)
    for tenant in view.records(Tenant):
        quota = tenant.quota
        by_host = [
            (sum(sizes.get(shard, 0) for shard in shards), worker)
            for worker, shards in usage.get(tenant.tenant, {}).items()
        ]
        largest, host = max(by_host, default=(0, ""))
        if largest > quota.shard_bytes_per_host:
            yield _above_budget(
                tenant,
                f"{mib(largest)} of shards on host {host}, above its limit of "
                f"{mib(quota.shard_bytes_per_host)} (memory_bytes_per_host minus "
                "executor_memory_bytes)",
                "memory_bytes_per_host",
                largest + quota.executor_memory_bytes,
            )
        total = sum(size for size, _ in by_host)
        if total > quota.memory_bytes_on_all_hosts:
            yield _above_budget(
                tenant,
                f"{mib(total)} of shards across all hosts, above its limit of "
                f"{mib(quota.memory_bytes_on_all_hosts)} (memory_bytes_on_all_hosts)",
                "memory_bytes_on_all_hosts",
                total,
            )


def _above_budget(tenant: Tenant, usage: str, field: str, needed_bytes: int) -> Problem:
    return Condition.ABOVE_QUOTA.problem(
        f"tenant {tenant.tenant}",
        f"has {usage}: loaded data is still served, but new data is rejected",
        f"load less data, or raise the quota: accel-dask tenant quota {tenant.tenant} "
        f"{field}={math.ceil(needed_bytes / MIB)}MiB",
    )


def _check_cluster(
    view: ClusterView, gateways: Sequence[Gateway], *, has_unregistered_hosts: bool
) -> Iterator[Problem]:
    if not gateways:
        yield Condition.NO_GATEWAY.problem(
            "the cluster", "has no gateway, so clients cannot run queries", "start a gateway"
        )
    if not view.workers and not has_unregistered_hosts:
        yield Condition.NO_HOST.problem(
            "the cluster",
            "has no worker host, so no data is loaded",
            "start a worker host",
            [EVERYTHING],
        )
    if view.leader is None:
        yield Condition.NO_LEADER.problem(
            "the cluster",
            "has no leading master: queries still run, but nothing can be published",
            "start a Dask scheduler, or check its log",
            [EVERYTHING],
        )
    if history := view.find(LongHistory, LONG_HISTORY_PATH):
        yield Condition.ETCD_NOT_COMPACTED.problem(
            "etcd",
            f"retains more than {history.hours} hours of history: publishing will stop when its "
            "database is full",
            "start its members with --auto-compaction-retention=10m",
        )


def _check_rollups(view: ClusterView, route: DatasetRoute) -> Iterator[Problem]:
    record = view.rollups(route.dataset_id, route.epoch)
    for stored in record.rollups if record else ():
        if stored.missing_because and not stored.is_automatic:
            name = stored.rollup.name
            yield Condition.ROLLUP_MISSING.problem(
                route.dataset_id,
                f"lacks its rollup {name}: {stored.missing_because}",
                "fix the cause, or drop the rollup: accel-dask dataset rollup "
                f"{route.dataset_id} --drop {name}",
            )


def _check_dataset(
    view: ClusterView,
    dataset: Dataset,
    route: DatasetRoute | None,
    now_ns: int,
    *,
    is_in_grace: bool,
) -> Iterator[Problem]:
    key = dataset.dataset_id
    failed = view.last_failure(key)
    is_publishing = view.open_epoch(key) is not None or view.publish_request(key) is not None
    publish = f"accel-dask publish {key}"
    if route is None:
        if failed is not None:
            yield Condition.DATASET_NOT_SERVED.problem(
                key, f"is not served: {failed.reason}", f"fix the cause, then run: {publish}"
            )
        elif not is_publishing:
            yield Condition.NEVER_PUBLISHED.problem(key, "was never published", publish)
    else:
        served = route.snapshot_id.snapshot if route.snapshot_id else None
        if failed is not None and failed.is_rejected:
            yield Condition.SNAPSHOT_REJECTED.problem(
                key,
                f"stays at epoch {route.epoch} because {failed.reason}",
                f"to see its checks, run: accel-dask dataset show {key}",
            )
        elif failed is not None:
            is_held = dataset.hold is not None and dataset.hold.snapshot == served
            yield Condition.PUBLISH_FAILED.problem(
                key,
                f"stays at epoch {route.epoch} because the newest publish failed: {failed.reason}",
                "it is held at its current snapshot; to load newer data, run: accel-dask "
                f"dataset release {key}"
                if is_held
                else f"fix the cause, then run: {publish}",
            )
        yield from _check_serving(view, route, is_in_grace=is_in_grace)
        yield from _check_staleness(view, dataset, now_ns)
        yield from _check_rollups(view, route)
        epoch = view.serving_epoch(key)
        if epoch is not None and epoch.incomplete:
            yield Condition.DATA_INCOMPLETE.problem(
                key,
                f"might be missing data: {epoch.incomplete}",
                f"rewrite or remove the affected data, then run: {publish}",
            )
        if dataset.hold is not None and dataset.hold.snapshot != served and not is_publishing:
            yield Condition.HOLD_NOT_SERVED.problem(
                key,
                f"is held at {dataset.hold.snapshot} but serves {served}",
                f"{publish}; or, to follow the source again: accel-dask dataset release {key}",
            )
        if not route.missing_because:
            yield from check_only_copy(view, dataset)
    for name in plain_secrets(dataset):
        yield Condition.PLAIN_SECRET.problem(
            key,
            f"has a secret stored in plain text in the metastore: option.{name}",
            f"put a new secret in an environment variable {VARIABLE_PREFIX}... of the "
            f"scheduler, then run: accel-dask dataset set {key} option.{name}= "
            f"option.{name}_env={VARIABLE_PREFIX}...",
        )
    request = view.publish_request(key)
    if request is not None and now_ns - request.requested_at_ns > _SLOW_REQUEST_NS:
        waits_for = request_waits_for(view, request)
        yield Condition.PUBLISH_WAITING.problem(
            key, f"is waiting to be published: {waits_for}", "check the scheduler's log"
        )
    poll = view.polls.get(key)
    if dataset.poll_seconds > 0 and dataset.hold is None and poll is not None and poll.failures:
        times = "time" if poll.failures == 1 else "times"
        yield Condition.POLL_FAILED.problem(
            key,
            f"could not be polled, {poll.failures} {times} in a row: {poll.error}",
            "check its source; polling continues automatically",
        )


def check_only_copy(view: ClusterView, dataset: Dataset) -> Iterator[Problem]:
    """Yield a warning if the dataset was rolled back to data that hosts might be unable to reload.

    Of all sources, only a directory of Parquet files can neither pin nor extract a snapshot.
    """
    is_rolled_back = dataset.hold is not None and dataset.hold.epoch is not None
    has_no_store = view.leader is not None and not view.leader.has_shard_store
    if is_rolled_back and has_no_store and dataset.source.connector == "parquet":
        yield Condition.ONLY_COPY_IN_MEMORY.problem(
            dataset.dataset_id,
            "serves an earlier snapshot whose only copy might be in memory, because its source "
            "has no history and the cluster has no shard store",
            "set shard_store.store_dir, or correct the source's files and run: accel-dask dataset "
            f"release {dataset.dataset_id}",
        )


def _publish_newest(view: ClusterView, dataset: DatasetId) -> str:
    """Return the command that publishes the newest snapshot. `publish` does not lift a hold."""
    declared = view.dataset(dataset)
    return f"accel-dask {'dataset release' if declared and declared.hold else 'publish'} {dataset}"


def _check_staleness(view: ClusterView, dataset: Dataset, now_ns: int) -> Iterator[Problem]:
    """Yield a warning if a running publish has exceeded the dataset's `max_staleness`.

    Failed publishes and failed polls are reported by other checks.
    """
    key = dataset.dataset_id
    stale = stale_seconds(view, key, now_ns)
    if stale > dataset.max_staleness_seconds and (publishing := describe_publish(view, key)):
        yield Condition.PUBLISH_LATE.problem(
            key,
            f"is late, {age(stale)} behind its source with a max_staleness of "
            f"{age(dataset.max_staleness_seconds)}: {publishing}",
            "the publish is still running; if it normally takes this long, raise the limit: "
            f"accel-dask dataset set {key} max_staleness={math.ceil(2 * stale / 60)}m",
        )


def _check_serving(
    view: ClusterView, route: DatasetRoute, *, is_in_grace: bool
) -> Iterator[Problem]:
    key = route.dataset_id
    epoch = view.serving_epoch(key)
    assert epoch is not None, "only serving epochs have routes"
    waits_for = waiting_for(view, epoch)
    if is_in_grace:
        yield Condition.DATASET_IN_GRACE_PERIOD.problem(
            key,
            "is served by executors that have lost contact with the metastore, and that stop "
            "after gateway.frozen_serving_seconds",
            "check the hosts' logs, and the network between the hosts and etcd",
        )
        return
    if route.missing_because:
        yield Condition.DATASET_LOST.problem(
            key,
            f"cannot be queried: {route.missing_because}" + (f"; {waits_for}" if waits_for else ""),
            "missing shards reload automatically if possible; otherwise fix the source, or "
            f"publish a snapshot that still exists: {_publish_newest(view, key)}",
        )
        return
    missing = missing_replicas(view, epoch)
    if missing or waits_for:
        message = f"{missing} replicas of its shards are missing" if missing else ""
        yield Condition.REPLICAS_MISSING.problem(
            key,
            "is served, but " + "; ".join(text for text in (message, waits_for) if text),
            f"start more hosts, or lower replicas from {epoch.replicas} to {len(view.workers)}"
            if len(view.workers) < epoch.replicas < EVERY_HOST
            else "wait, or add memory: missing replicas reload automatically when memory is free",
        )


def _check_cold_reads(view: ClusterView) -> Iterator[Problem]:
    """Yield a problem for each served dataset if an executor cannot read its source files."""
    failures: dict[DatasetId, tuple[Epoch, set[str], str]] = {}
    for executor in view.records(Executor):
        for subject, because in executor.unread:
            name, _, number = subject.partition("@")  # Older hosts do not send the epoch.
            epoch = view.serving_epoch(DatasetId(executor.tenant, name))
            if epoch is not None and number in {"", str(epoch.number)}:
                _, hosts, _ = failures.setdefault(epoch.dataset_id, (epoch, set(), because))
                hosts.add(executor.worker)
    for key, (epoch, hosts, because) in failures.items():
        placement = view.placement(key, epoch.number)
        # If all shards are in memory, the source files are needed only during an executor outage.
        is_needed = placement is not None and bool(placement.cold_shards or placement.warming)
        condition = Condition.COLD_SHARDS_UNREADABLE if is_needed else Condition.SOURCE_UNREADABLE
        yield condition.problem(
            key,
            f"could not be read by {', '.join(sorted(hosts))}: {because}",
            "restore access to its files, or publish the current ones: "
            f"{_publish_newest(view, key)}",
        )


def _check_failed_queries(view: ClusterView, gateways: Sequence[Gateway]) -> Iterator[Problem]:
    """Yield a problem for each dataset whose queries are failing because of a cluster fault.

    The problem is an error if several queries in a row on the dataset have failed at one gateway,
    unless the errors concern a fallback engine. Otherwise the problem is a warning.
    """
    failures: dict[tuple[str, str], list[tuple[Gateway, DatasetFailure]]] = {}
    for gateway in gateways:
        for failure in gateway.activity.dataset_failures:
            key = DatasetId(TenantId(failure.tenant), failure.dataset)
            serving = view.serving(key)
            if not failure.dataset and view.tenant(key.tenant) is not None:
                subject = f"tenant {key.tenant}"
            elif view.dataset(key) and (serving is None or serving.epoch == failure.epoch):
                subject = str(key)
            else:  # The dataset has since been deleted or published again.
                continue
            failures.setdefault((subject, failure.code), []).append((gateway, failure))
    for (subject, code), reports in sorted(failures.items()):
        gateway, example = max(reports, key=lambda report: report[1].in_a_row)
        is_outage = (
            example.dataset
            and example.in_a_row >= _FAILURES_IN_A_ROW
            and code not in _ENGINE_ERRORS
        )
        yield (Condition.QUERIES_FAILING if is_outage else Condition.SOME_QUERIES_FAILED).problem(
            subject,
            f"has failing queries: {sum(failure.count for _, failure in reports)} ended with "
            f"{code}, such as query {example.query_id} at {gateway.address}",
            _REMEDIES.get(
                code, "check the logs of the gateway and the hosts, and report this as a bug"
            ),
        )


def _check_fallback_engines(view: ClusterView) -> Iterator[Problem]:
    for gateway in view.records(Gateway):
        for load in gateway.engines:
            if load.breaker == "open":
                yield Condition.ENGINE_BREAKER_OPEN.problem(
                    load.engine,
                    f"receives no queries from {gateway.gateway} for tenant {load.tenant}, "
                    f"because its circuit breaker is open: {load.because}",
                    "check the fallback engine; the gateway retries it automatically",
                )


def _check_mismatches(view: ClusterView) -> Iterator[Problem]:
    """Yield a warning for each cached result or rollup that a gateway found to be wrong."""
    for gateway in view.records(Gateway):
        for found in gateway.mismatches:
            evidence = f"{gateway.gateway} compared it with the rows, and {found.difference}"
            if found.rollup:
                yield Condition.WRONG_RESULT.problem(
                    DatasetId(found.tenant, found.dataset),
                    f"no longer uses rollup {found.rollup}, which gave a wrong result: {evidence}",
                    "report this as a bug, with the gateway's log; the rollup stays disabled until "
                    "it is dropped or that gateway restarts",
                )
            else:
                yield Condition.WRONG_RESULT.problem(
                    f"tenant {found.tenant}",
                    f"had a wrong result in the result cache, now disabled: {evidence}",
                    "report this as a bug, with the gateway's log",
                )


def _check_query_log(view: ClusterView) -> Iterator[Problem]:
    for gateway in view.records(Gateway):
        if gateway.log_problem:
            yield Condition.QUERY_LOG_FAILING.problem(
                gateway.gateway,
                gateway.log_problem,
                "check that the location in query_log.log_dir is writable and has free space",
            )


_CHECKS: Final[tuple[Callable[[ClusterView], Iterable[Problem]], ...]] = (
    check_versions,
    above_budget,
    _check_cold_reads,
    _check_fallback_engines,
    _check_mismatches,
    _check_query_log,
    check_certificates,
    check_disks,
    check_shard_store,
    check_repairs,
    check_drains,
    check_zones,
    check_buckets,
)
"""The checks that need only the cluster view. See `conditions.py` for how to add one."""


def headline(findings: Sequence[Problem], served: int, publishing: int) -> str:
    """Summarize the cluster's health in one line, with the first root cause and its remedy.

    `served` counts the datasets that are being served, and `publishing` those being published.
    """
    if findings:
        more = f" (and {len(findings) - 1} more)" if len(findings) > 1 else ""
        # The advice comes last because it may end with a command to copy.
        return f"{findings[0]}{more} -> {findings[0].advice}"
    message = f"all is well: {counted(served, 'dataset')} served"
    return f"{message}, {publishing} being published" if publishing else message
