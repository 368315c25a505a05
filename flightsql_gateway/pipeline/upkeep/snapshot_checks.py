"""Evaluates the declared checks of new epochs, before the master switches to them.

The checks are ordinary queries within the tenant's limits, on an epoch that clients cannot read
yet. The outcome is part of the gateway's record, so any master can act on it. If this gateway
stops, its record expires and another gateway evaluates the checks.
"""

from __future__ import annotations

import logging
import secrets
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import closing
from copy import copy
from dataclasses import replace
from functools import partial
from typing import Any, Final

from accel_dask.errors import (
    AccelError,
    DeadlineExceeded,
    InvalidQuery,
    NotResident,
    QueryCancelled,
)
from accel_dask.model.checking import checking_gateway, declared_checks
from accel_dask.model.cluster import ClusterView
from accel_dask.model.datasets.checks import MAX_CHECKS, CheckReport, CheckValue
from accel_dask.model.datasets.epoch import Epoch
from accel_dask.model.ids import GatewayId, Path, TenantId
from accel_dask.model.routing import DatasetRoute, Router, RoutingTable
from accel_dask.query_planner.checks import Check
from accel_dask.query_planner.pipeline import plan_query
from accel_dask.query_planner.plan import PlanContext, QueryPlan
from flightsql_gateway.pipeline.admission.slots import AdmissionController
from flightsql_gateway.pipeline.execution.execute import Execution, Order
from flightsql_gateway.pipeline.requests.cancellation import CancelMonitor
from flightsql_gateway.routing.cache import RoutingCache

log = logging.getLogger(__name__)

_USER: Final = "(checks)"
"""The name under which checks share the tenant's slots with its users."""
_RETRY_SECONDS: Final = 15.0
"""How long a check's query is retried after transient errors, such as a lost executor."""
_PAUSE_SECONDS: Final = 0.25
_FAILURE_CHARACTERS: Final = 600
"""The length of a failure's description, without the check. It bounds the gateway's record."""
_VALUE_CHARACTERS: Final = 600
"""A longer `CheckValue` is not stored, but computed again when it is needed."""


class SnapshotChecker:
    """Runs declared checks, on one thread for each tenant that has any pending. Thread-safe."""

    def __init__(
        self,
        routing: RoutingCache,
        admission: AdmissionController,
        execution: Execution,
        monitor: CancelMonitor,
        on_report: Callable[[], None],
    ) -> None:
        self._routing = routing
        self._admission = admission
        self._execution = execution
        self._monitor = monitor
        self._on_report = on_report
        self._lock = threading.Lock()
        self._gateway: GatewayId | None = None
        self._view = ClusterView(0, {})
        self._due: dict[Path, Epoch] = {}
        """The VALIDATING epochs that have declared checks."""
        self._reports: dict[Path, CheckReport] = {}
        self._running: set[TenantId] = set()

    def serve(self, gateway: GatewayId | None) -> None:
        """Start evaluating checks whenever `gateway` is responsible, or stop if it is None."""
        with self._lock:
            self._gateway = gateway
            self._start_threads()

    def reports(self) -> tuple[CheckReport, ...]:
        """Return the outcomes on which the master has not acted yet."""
        with self._lock:
            return tuple(self._reports.values())

    def follow(self, view: ClusterView) -> None:
        """Start the checks that are due in `view`, and forget those that are no longer needed."""
        with self._lock:
            for path, _, now in view.changes_since(self._view, Epoch):
                if now is not None and declared_checks(now.record):
                    self._due[path] = now.record
                elif self._due.pop(path, None):
                    self._reports.pop(path, None)
            self._view = view
            self._start_threads()

    def _start_threads(self) -> None:
        for tenant in {epoch.tenant for epoch in self._due.values()} - self._running:
            if self._next(tenant) is not None:
                threading.Thread(
                    target=self._run, args=(tenant,), name="check", daemon=True
                ).start()
                self._running.add(tenant)

    def _next(self, tenant: TenantId) -> Epoch | None:
        """Return an epoch of `tenant` that this gateway should check now, or None."""
        if self._gateway is None or checking_gateway(self._view) != self._gateway:
            return None
        due = (
            e for path, e in self._due.items() if e.tenant == tenant and path not in self._reports
        )
        return next((epoch for epoch in due if not self._route(epoch).missing_because), None)

    def _route(self, epoch: Epoch) -> DatasetRoute:
        return Router.route_of(self._view, epoch, self._routing.unreachable)

    def _run(self, tenant: TenantId) -> None:
        while True:
            with self._lock:
                if (epoch := self._next(tenant)) is None:
                    self._running.remove(tenant)
                    return
            report = self._evaluate(epoch)
            with self._lock:
                if self._is_wanted(epoch):
                    self._reports[epoch.path] = report
            self._on_report()

    def _is_wanted(self, epoch: Epoch) -> bool:
        return self._gateway is not None and self._due.get(epoch.path) is epoch

    def _evaluate(self, epoch: Epoch) -> CheckReport:
        new, served = self._route(epoch), self._view.serving_epoch(epoch.dataset_id)
        run, values = partial(self._retried, epoch), list[CheckValue]()
        failures, is_temporary = list[str](), True
        for text in declared_checks(epoch):
            can_pass = False
            try:
                check = Check(epoch.dataset_id, text)
                old = (
                    check.previous(self._route(served), served.check_values, run) if served else []
                )
                failure = check.failure(new, old, run)
                values += [] if failure or failures else check.values(new, run)
            except AccelError as error:
                failure = f"could not be evaluated ({error.code}: {error})"
                can_pass = _can_pass(error) or isinstance(error, DeadlineExceeded)
            except Exception:  # The master must receive a report in any case.
                log.exception("Failed to evaluate a check of %s.", epoch)
                failure = "could not be evaluated because of a bug; see the gateway's log"
            if failure:
                failures.append(f"the check `{text}` {failure[:_FAILURE_CHARACTERS]}")
                is_temporary &= can_pass
            if can_pass:
                break  # The remaining checks would probably wait for the same problem.
        return CheckReport(
            dataset=epoch.dataset_id,
            epoch=epoch.number,
            failures=tuple(failures),
            values=tuple(one for one in values if _size(one) <= _VALUE_CHARACTERS)[:MAX_CHECKS],
            is_temporary=is_temporary,
        )

    def _retried(self, checked: Epoch, route: DatasetRoute, sql: str) -> Sequence[Any]:
        """Return the only row of `sql` on the epoch of `route`, for a check of `checked`."""
        deadline = time.monotonic() + _RETRY_SECONDS
        while self._is_wanted(checked):
            try:
                return self._query(checked, route, sql)
            except AccelError as error:
                if not _can_pass(error) or time.monotonic() > deadline:
                    raise
            time.sleep(_PAUSE_SECONDS)
        raise QueryCancelled(f"The checks of {checked} are no longer needed.")

    def _query(self, checked: Epoch, route: DatasetRoute, sql: str) -> Sequence[Any]:
        tenant, table = checked.tenant, self._routing.current()
        quota = table.quota_of(tenant)

        def plan(current: RoutingTable, avoid: frozenset[str]) -> QueryPlan:
            epoch = self._view.epoch(route.dataset_id, route.epoch)
            if epoch is None:
                raise NotResident(f"Epoch {route.epoch} of {route.dataset_id} no longer exists.")
            # The source's statistics may be wrong, so they must not decide what is read.
            latest = self._route(epoch)
            shards = tuple(replace(shard, stats=()) for shard in latest.shards)
            own = copy(current)
            own.datasets = own.datasets.changed({route.dataset_id: replace(latest, shards=shards)})
            context = PlanContext(
                tenant=tenant, routing=own, quota=quota, use_rollups=False, avoid=avoid
            )
            return plan_query(sql, context)

        order = Order(
            query_id=secrets.token_hex(16),
            user=_USER,
            parameters=b"",
            describe_only=False,
            plan=None,
            planned_on=table,
            replan=plan,
        )
        deadline = time.monotonic() + quota.deadline_ms / 1000
        timeout = f"The query exceeded the tenant's deadline_ms ({quota.deadline_ms:,} ms)."
        is_cancelled = lambda: not self._is_wanted(checked)  # noqa: E731
        with closing(self._monitor.open(is_cancelled, deadline, timeout)) as scope:
            slot = self._admission.admit(tenant, quota, scope, _USER)
            try:
                with closing(self._execution.start(order, scope)) as stream:
                    batches = [batch for batch in iter(stream.read, None) if batch.num_rows]
            finally:
                slot.release()
        if [batch.num_rows for batch in batches] != [1]:
            raise InvalidQuery("The condition must have a single result.")
        return [column[0].as_py() for column in batches[0].columns]


def _size(value: CheckValue) -> int:
    return len(value.expression) + len(value.value or "") + len(value.type)


def _can_pass(error: AccelError) -> bool:
    return error.retryable or isinstance(error, NotResident | QueryCancelled)
