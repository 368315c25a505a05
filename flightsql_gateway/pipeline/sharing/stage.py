"""Runs a shared scan, or waits for one. If a scan fails, each of its statements runs alone."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Hashable
from contextlib import closing, suppress
from dataclasses import replace
from typing import Final, NoReturn

from msgspec import structs

from accel_dask.access.claims import only_claims
from accel_dask.errors import AccelError, QueryCancelled, QueryError, ResourceExhausted
from accel_dask.query_planner.plan import QueryPlan
from accel_dask.query_planner.sharing.tiles import Candidate
from flightsql_gateway.pipeline.authorization import AuthorizationStage
from flightsql_gateway.pipeline.execution.execute import Execution, Order
from flightsql_gateway.pipeline.planning import Planner
from flightsql_gateway.pipeline.record import BatchStream
from flightsql_gateway.pipeline.requests.cancellation import CancelMonitor
from flightsql_gateway.pipeline.requests.query import Authorization, Query
from flightsql_gateway.pipeline.requests.run_lock import unlocked
from flightsql_gateway.pipeline.running import RunningQuery
from flightsql_gateway.pipeline.sharing.pages import Member, Pages, ScanRun
from flightsql_gateway.pipeline.sharing.rows import SharedRows
from flightsql_gateway.tenant_state import TenantLocal, TenantStates

log = logging.getLogger(__name__)

TIME_SHARE: Final = 1 / 3
"""The share of its remaining time that a statement spends on a shared scan before it runs alone.

It then gets that time back, so a slow tile cannot make the other tiles of its scan time out.
"""
_MAX_SQL_LENGTH: Final = 8 * 1024
"""A longer statement runs alone, because a shared scan has the expressions of many statements."""
_MAX_ROWS: Final = 100_000
_MAX_BYTES: Final = 4 * 1024 * 1024
"""The limits on the result of a shared scan. They bound the gateway's work for each tile."""
_MEMORY_PARTS: Final = 4
"""The results of a tenant's shared scans use at most `result_cache_bytes / _MEMORY_PARTS`."""


class SharedScans:
    """Computes the results of statements, together with other tiles if possible. Thread-safe."""

    def __init__(
        self,
        access: AuthorizationStage,
        execution: Execution,
        monitor: CancelMonitor,
        planner: Planner,
        tenants: TenantStates,
    ) -> None:
        self._access = access
        self._execution = execution
        self._monitor = monitor
        self._planner = planner
        self.pages: Final = TenantLocal(tenants, lambda _: Pages())

    def compute(
        self,
        running: RunningQuery,
        plan: QueryPlan,
        admit: Callable[[], None],
        run_alone: Callable[[], BatchStream],
    ) -> BatchStream:
        """Return the result of `plan`, from a shared scan or else from `run_alone`.

        `admit` waits for a slot. A statement needs none while it waits for another one's scan.

        Raises:
            AccelError: The errors of `admit` and `run_alone`, or a timeout or cancellation.
        """
        query, principal, candidate = running.query, running.query.principal, plan.candidate
        if not isinstance(candidate, Candidate) or _must_run_alone(query):
            admit()
            return run_alone()
        pages = self.pages[plan.tenant]
        member = pages.join(self._rights(running), (principal.claims, query.parameters), candidate)
        try:
            if len(member.page.members) > 1:
                lock = self._planner.lock(query, running.raise_if_ended)
                with suppress(ResourceExhausted):  # The statement can run without compiling more.
                    pages.analyze(member, lock)
            if (stream := self._shared(running, plan, pages, member, admit)) is not None:
                return stream
            if running.slot is None:
                admit()
            try:
                return run_alone()
            except QueryError:
                pages.exclude(member)
                raise
        finally:
            pages.leave(member)

    def _rights(self, running: RunningQuery) -> Hashable:
        """Return a value that is equal for statements that can predict each other.

        A predicted tile runs on the rows of another statement. Its author could observe whether it
        fails there, so the two users must be allowed to see the same rows and columns, under the
        same definitions of their roles and views. The limits must be equal too, or a client with
        low limits would suspend the shared scans of the others.
        """
        query, principal, claims, definitions = running.query, running.query.principal, None, None
        if principal.is_restricted:
            claims = only_claims(principal, self._access.claims_used(principal, running.table))
            definitions = (applied := query.authorization) and (applied.schema, _views(applied))
        access = running.table.access_of(principal.tenant)
        roles = access.in_effect(principal.roles, principal.endpoint)
        return roles, claims, definitions, query.is_rewritten, query.options.limits

    def _shared(
        self,
        running: RunningQuery,
        plan: QueryPlan,
        pages: Pages,
        member: Member,
        admit: Callable[[], None],
    ) -> BatchStream | None:
        run, is_own = pages.covering(member), False
        if run is None:
            admit()
            run, is_own = pages.start(member, plan.fragments[0])
        if run is None or member.tile is None:
            return None
        started, scope = time.monotonic(), running.scope
        if is_own:
            self._run(running, plan, pages, member, run)
        else:
            running.mark_untypical()
            running.release_slot()
        if not run.has_ended:
            running.suspend_kept_slot()
            ended = pages.waiter(run)
            scope.on_end(ended.set)
            try:
                with unlocked():
                    ended.wait(TIME_SHARE * scope.remaining())
            finally:
                scope.on_end(None)
        stream = run.rows.stream(member.tile, plan) if run.rows else None
        seconds = time.monotonic() - started
        if stream is None:
            scope.deadline += seconds
            scope.check()
            return None
        running.record.shared_by = run.scan.tiles
        running.record.run_ms = seconds * 1000
        return stream

    def _run(
        self, running: RunningQuery, plan: QueryPlan, pages: Pages, member: Member, run: ScanRun
    ) -> None:
        """Run a shared scan in the slot of `running`. Its errors are not reported to any client."""
        query, rows = running.query, None
        memory = plan.limits.result_cache_bytes // _MEMORY_PARTS

        def give_up(*_: object) -> NoReturn:
            """Leave retries to the statements themselves, which can be planned again."""
            running.mark_untypical()
            raise QueryCancelled("The executors or epochs of a shared scan have changed.")

        try:
            limits = replace(
                plan.limits, max_result_rows=_MAX_ROWS, max_result_bytes=min(_MAX_BYTES, memory)
            )
            # The scan has a join and the expressions of other tiles, so it needs the optimizer.
            verdict = structs.replace(plan.verdict, is_small=False)
            shared = replace(plan, fragments=(run.scan.fragment,), limits=limits, verdict=verdict)
            order = Order(
                query_id=running.record.query_id,
                user=query.principal.user,
                parameters=query.parameters,
                describe_only=False,
                plan=shared,
                planned_on=running.table,
                replan=give_up,
                on_trouble=give_up,
            )
            deadline = time.monotonic() + TIME_SHARE * running.scope.remaining()
            own = self._monitor.open(running.has_ended, deadline, "A shared scan timed out.")
            with closing(own), closing(self._execution.start(order, own)) as stream:
                rows = SharedRows(run.scan, stream)
        except AccelError as error:
            log.info("Query %s could not share a scan: %s", running.record.query_id, error.code)
            if isinstance(error, QueryError):
                pages.suspend(member, run)
        finally:
            pages.end(member, run, rows, memory)


def _must_run_alone(query: Query) -> bool:
    # A predicted tile keeps its earlier time, for which a mask can show values that it now hides.
    relations = query.authorization.relations if query.authorization and query.is_protected else ()
    return len(query.sql) > _MAX_SQL_LENGTH or any(one.has_timed_values for one in relations)


def _views(authorization: Authorization) -> Hashable:
    """Return a value that is equal for statements that read each dataset through the same view.

    One view can show a column only for some rows, while another view shows other rows. If a
    statement reads a dataset in two ways, the names do not tell which table has which rows.
    """
    relations = {one.id.name: one for one in authorization.relations}
    views = frozenset([name for name, one in relations.items() if one.is_view])
    datasets = [name for one in relations.values() for name in one.datasets]
    return hash(authorization.statement) if views and len({*datasets}) < len(datasets) else views
