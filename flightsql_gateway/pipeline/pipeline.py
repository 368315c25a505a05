"""The pipeline that processes every statement. `Pipeline.run` lists its stages."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Final

from msgspec import structs

from accel_dask.errors import (
    AccelError,
    AdmissionError,
    DeadlineExceeded,
    GatherLimit,
    InvalidQuery,
    QueryCancelled,
    QueryError,
    ResourceExhausted,
    RoutingError,
    StaleEpoch,
    UnsupportedQuery,
)
from accel_dask.metastore.base import StateStore
from accel_dask.model.ids import TenantId
from accel_dask.model.principal import Principal
from accel_dask.query_planner.plan import QueryPlan
from accel_dask.sql.cache import CacheBudget, StatementCache
from flightsql_gateway.observability.observations import Observations
from flightsql_gateway.observability.receipts import Receipt
from flightsql_gateway.pipeline.admission.kept_slot import KeptSlot
from flightsql_gateway.pipeline.admission.slots import AdmissionController
from flightsql_gateway.pipeline.admission.user_rates import UserRates
from flightsql_gateway.pipeline.authorization import AuthorizationStage
from flightsql_gateway.pipeline.catalog.processes import Catalogs
from flightsql_gateway.pipeline.catalog.system_tables import SystemTables
from flightsql_gateway.pipeline.constant_statements import local_plan
from flightsql_gateway.pipeline.describe import Description, Descriptions
from flightsql_gateway.pipeline.execution.execute import Execution, Order
from flightsql_gateway.pipeline.execution.tickets import ticket_of
from flightsql_gateway.pipeline.fallback.governor import Fallback, combine_errors, plan_fallback
from flightsql_gateway.pipeline.fallback.request import FallbackRequest, fallback_request
from flightsql_gateway.pipeline.local import (
    analysis,
    evaluate_locally,
    plan_stream,
)
from flightsql_gateway.pipeline.local_stream import LocalStream
from flightsql_gateway.pipeline.planning import Planner, no_catalog_plan
from flightsql_gateway.pipeline.record import BatchStream, QueryRecord
from flightsql_gateway.pipeline.requests.cancellation import CancelMonitor, NamedQueries
from flightsql_gateway.pipeline.requests.compile_locks import CompileLocks
from flightsql_gateway.pipeline.requests.query import CatalogFlavor, Query
from flightsql_gateway.pipeline.requests.request import Request
from flightsql_gateway.pipeline.requests.run_lock import RunLock, Turn, unlocked
from flightsql_gateway.pipeline.requests.throttle import ActiveTenants, Throttle
from flightsql_gateway.pipeline.result import QueryResult
from flightsql_gateway.pipeline.result_cache.lookup import NOT_CACHED, Bypass, Lookup
from flightsql_gateway.pipeline.result_cache.stage import ResultCache
from flightsql_gateway.pipeline.result_cache.versions import result_version
from flightsql_gateway.pipeline.rollup_advice import RollupAdvice
from flightsql_gateway.pipeline.running import Planned, RunningQuery
from flightsql_gateway.pipeline.sharing.stage import SharedScans
from flightsql_gateway.pipeline.translation.clock import with_clock
from flightsql_gateway.pipeline.translation.stage import TranslationStage
from flightsql_gateway.pipeline.upkeep.background import BackgroundQueries
from flightsql_gateway.pipeline.upkeep.verification import Verifier
from flightsql_gateway.pipeline.upkeep.warming import Warmer
from flightsql_gateway.routing.cache import RoutingCache
from flightsql_gateway.routing.pins import check_named, seen_by
from flightsql_gateway.routing.transactions import Transactions
from flightsql_gateway.tenant_state import TenantLocal, TenantStates


@dataclass(frozen=True, slots=True, kw_only=True)
class PipelineParts:
    """The components that the pipeline uses. The gateway creates and closes them."""

    routing: RoutingCache
    admission: AdmissionController
    execution: Execution
    fallback: Fallback
    catalogs: Catalogs
    system_tables: SystemTables
    store: StateStore
    monitor: CancelMonitor
    observations: Observations
    tenants: TenantStates
    cache_budget: CacheBudget
    """The capacity of the caches of one tenant."""
    caches_results: bool
    compile_share: float
    """The fraction of time that one tenant can spend compiling large statements."""
    warm_seconds: float
    """The time limit for warming a tenant's result cache after the tenant's routes change.

    The tenant's queries use the old routes until warming ends.
    """
    verify_share: float
    """The fraction of one core that is available for verifying reused results."""


class Pipeline:
    """Runs the statements of all protocols. Thread-safe.

    A statement runs on the caller's thread from start to finish, and holds its tenant's `RunLock`
    except while it waits or compiles. In every method, `is_cancelled` reports whether the client
    has canceled the statement or disconnected. If a statement fails with an AccelError, the
    pipeline writes a receipt. The receipt contains the client's original SQL text.
    """

    def __init__(self, parts: PipelineParts) -> None:
        routing, tenants, budget = parts.routing, parts.tenants, parts.cache_budget
        self.routing: Final = routing
        self.tenants: Final = tenants
        active = ActiveTenants()
        self._run_locks = TenantLocal(
            tenants, lambda _: RunLock(active=active), lambda lock: lock.throttle.close()
        )
        self.compile_locks: Final = CompileLocks(
            tenants, parts.compile_share, throttle_of=self.throttle_of
        )
        # The translator, `with_clock` and the planner each store an entry for every statement.
        compilations = CacheBudget(3 * budget.entries, budget.split(16, 15).bytes)
        statements = TenantLocal(tenants, lambda _: StatementCache(compilations))
        self.planner: Final = Planner(
            routing, parts.observations.heat, self.compile_locks, statements
        )
        self.access: Final = AuthorizationStage(
            self.compile_locks, statements, tenants, budget.split(32)
        )
        self.translation: Final = TranslationStage(
            routing, self.planner, self.access, self.compile_locks, tenants
        )
        self.results: Final = ResultCache(
            routing, parts.observations, tenants, is_enabled=parts.caches_results
        )
        self.sharing: Final = SharedScans(
            self.access, parts.execution, parts.monitor, self.planner, tenants
        )
        background = BackgroundQueries(
            self.planner, parts.admission, parts.execution, parts.monitor
        )
        self.warmer: Final = Warmer(routing, self.results, background, tenants, parts.warm_seconds)
        self.verifier: Final = Verifier(
            routing, self.results, background, tenants, parts.verify_share
        )
        self.advice: Final = RollupAdvice(self.planner, parts.store)
        self.admission: Final = parts.admission
        self.fallback: Final = parts.fallback
        self.monitor: Final = parts.monitor
        self.transactions: Final = Transactions(routing)
        self.user_rates: Final = UserRates(tenants)
        self.step_rates: Final = UserRates(tenants, counts_steps=True)
        self.named_calls: Final = NamedQueries()
        self._descriptions = Descriptions(self.planner, self.results, self.advice, self.run)
        self._parts = parts

    def run(
        self,
        request: Request[Any] | Query,
        is_cancelled: Callable[[], bool],
        kept_slot: KeptSlot | None = None,
        planned: Planned | None = None,
    ) -> QueryResult:
        """Run a statement until its first batch is available, and return the result.

        The caller must close the result. `request` can also be a query from `translate`. Some
        protocols call `translate` first, because they must describe the result columns before the
        statement runs.

        A batch passes `kept_slot`, which its statements share, and the result of `plan_ahead`.

        Raises:
            AccelError: If the statement is rejected or fails. The class says whether to retry.
        """
        query = request if isinstance(request, Query) else self.translate(request, is_cancelled)[0]
        if query.explain == "EXPLAIN ANALYZE" and not query.describe_only:
            return self._analyze(query, is_cancelled, kept_slot)
        with self._start(query, is_cancelled) as running, self._turn(query.principal):
            running.kept_slot = kept_slot
            if query.catalog is not None:
                return running.result(self._query_catalog(running, query.catalog))
            if planned is not None and planned.table is running.table:
                query, running.plan = running.continue_with(planned.query), planned.plan
                running.record.plan_ms = query.translate_ms
            else:
                query = running.continue_with(self.authorize(query, running.raise_if_ended))
            try:
                return self._run_authorized(running)
            except QueryError as error:
                is_explained = query.is_protected and not query.principal.hides_statement
                if is_explained and not isinstance(error, DeadlineExceeded):
                    running.release_slot()
                    if kept_slot is not None:
                        kept_slot.release()
                    self._check_without_data(query, running.has_ended)
                raise

    def plan_ahead(self, query: Query, is_cancelled: Callable[[], bool]) -> Planned | None:
        """Authorize and plan a query that will run later, and find out whether it needs a slot.

        Return None if the query fails or reads no dataset. `run` then reports the error.
        """
        started = time.monotonic()
        try:
            table = self.routing.current()
            if query.catalog is not None or query.explain:
                return None
            with self._turn(query.principal):
                query = self.authorize(query, is_cancelled)
                plan = self.planner.plan(query, None, table, is_cancelled=is_cancelled)
        except AccelError:
            return None
        if not plan.datasets or len(plan.parameters) != query.parameter_count:
            return None
        milliseconds = query.translate_ms + (time.monotonic() - started) * 1000
        query = structs.replace(query, translate_ms=milliseconds)
        return Planned(query, plan, table, needs_slot=not self.results.has(query, plan))

    def translate[D](
        self, request: Request[D], is_cancelled: Callable[[], bool]
    ) -> tuple[Query, D]:
        """Translate a request without running it.

        Return two values: the query in DuckDB's SQL, and a description of the result columns in the
        client's dialect.

        Raises:
            AccelError: If the statement is invalid or not supported.
        """
        started = time.monotonic()
        try:
            if request.options.is_rate_limited:
                self.count_step(request.principal)
            with self._turn(request.principal):
                return self.translation.translate(request, is_cancelled, started)
        except AccelError as error:
            self.record_error(request.principal, request.dialect.name, request.text, error)
            raise

    def version_of(self, result: QueryResult) -> str:
        """Return the version of a result, or "" if it has none; see `result_version`."""
        return result_version(result.record.query, result.plan, self.routing.ticket_key())

    def count_step(self, principal: Principal) -> None:
        """Count one parsing or translation step against the user's rate limit.

        Raises:
            ResourceExhausted: If the user exceeds the limit; see `STEPS_PER_STATEMENT`.
        """
        self.step_rates.admit(principal, self.routing.current())

    def authorize(self, query: Query, is_cancelled: Callable[[], bool]) -> Query:
        """Expand views, apply the user's grants, and replace calls such as `now()` with constants.

        Raises:
            AccelError: See `AuthorizationStage.authorize`.
        """
        authorized = self.access.authorize(query, self.routing.current(), is_cancelled)
        clock = self.translation.clocks[query.principal.tenant]
        return with_clock(authorized, self.planner, clock, self.translation.zones, is_cancelled)

    @contextmanager
    def prepared(
        self, request: Request[Any] | Query, is_cancelled: Callable[[], bool]
    ) -> Iterator[Query]:
        """Translate and authorize a request that will only be planned, and yield its query.

        An error in the `with` block gets a receipt and is redacted, as in `run`.

        Raises:
            AccelError: If the statement is invalid or not supported.
        """
        query = request if isinstance(request, Query) else self.translate(request, is_cancelled)[0]
        with self._turn(query.principal):
            with self.recording_errors(query.principal, query.dialect, query.text):
                query = self.authorize(query, is_cancelled)
            try:
                try:
                    yield query
                except QueryError as error:
                    if query.is_protected and not error.is_public:
                        self._check_without_data(query, is_cancelled)
                    raise
            except AccelError as error:
                if not error.query_id:
                    QueryRecord(query, self._parts.observations).finish(error)
                raise

    def describe(
        self, request: Request[Any] | Query, is_cancelled: Callable[[], bool]
    ) -> Description:
        """Return the schema of a statement's result; see `Descriptions.describe`."""
        with self.prepared(request, is_cancelled) as query:
            return self._descriptions.describe(query, is_cancelled)

    def issue_ticket(self, request: Request[Any]) -> tuple[QueryPlan, bytes]:
        """Return a statement's plan and a signed ticket for running it directly on an executor.

        The executor applies the usual limits. The query does not use a slot in the gateway.

        Raises:
            AccelError: If the statement cannot be planned.
        """
        with self.prepared(request, lambda: False) as query:
            record = QueryRecord(query, self._parts.observations)
        try:
            self.user_rates.admit(query.principal, self.routing.current())
            with self._turn(query.principal):
                plan = self.planner.plan(query, record)
            key, seconds = self.routing.ticket_key(), plan.limits.deadline_ms / 1000
            signed = ticket_of(
                plan,
                key,
                seconds,
                record.query_id,
                query.principal.user,
                clock_offsets_ms=self.routing.clock_offsets_ms(),
            )
        except BaseException as error:
            record.finish(error)
            raise
        record.note = "issued as a ticket, which the client redeems at an executor"
        record.finish(None)
        return plan, signed

    def record_error(
        self, principal: Principal, dialect: str, text: str, error: AccelError
    ) -> None:
        """Write a receipt for a rejected statement, unless `error` already has a receipt."""
        if not error.query_id:
            sql = text if dialect == "duckdb" else ""
            query = Query(sql=sql, principal=principal, text=text, dialect=dialect)
            QueryRecord(query, self._parts.observations).finish(error)

    def record_receipt(self, principal: Principal, receipt: Receipt, text: str) -> None:
        """Store a receipt for a result that `principal` received although no query ran for it.

        `text` is the statement that the result belongs to.
        """
        self._parts.observations.add(principal, lambda: receipt, text)

    @contextmanager
    def recording_errors(self, principal: Principal, dialect: str, text: str) -> Iterator[None]:
        """Write a receipt for the statement if the `with` block raises an AccelError."""
        try:
            yield
        except AccelError as error:
            self.record_error(principal, dialect, text, error)
            raise

    def throttle_of(self, tenant: TenantId) -> Throttle:
        """Return the throttle that pauses the work of `tenant` for other tenants' queries."""
        return self._run_locks[tenant].throttle

    def _turn(self, principal: Principal) -> Turn:
        return Turn(self._run_locks[principal.tenant], principal.user)

    # The stages of `run`

    def _start(self, query: Query, is_cancelled: Callable[[], bool]) -> RunningQuery:
        """Start tracking a query. This creates the query's record and sets the deadline."""
        record = QueryRecord(query, self._parts.observations)
        try:
            table = self.routing.current()
            if query.options.is_rate_limited:
                self.user_rates.admit(query.principal, table)
        except AccelError as error:
            record.finish(error)
            raise
        watched = self.named_calls.watched(query.principal, query.options.name, is_cancelled)
        throttle = self.throttle_of(query.principal.tenant)
        return RunningQuery(query, table, record, self.monitor, watched, throttle)

    def _analyze(
        self, query: Query, is_cancelled: Callable[[], bool], kept_slot: KeptSlot | None
    ) -> QueryResult:
        """Run the statement after EXPLAIN ANALYZE, and return its plan and its measurements.

        The statement bypasses the result cache, and has a receipt of its own.
        """
        options = replace(query.options, use_cache=False, known_versions=frozenset())
        with self.run(
            structs.replace(query.explained(), options=options), is_cancelled, kept_slot
        ) as result:
            for _ in result.batches():
                pass
        ran, options = result.record, replace(options, is_rate_limited=False)
        query = structs.replace(
            query, options=options, verify=None, authorization=ran.query.authorization
        )
        with self._start(query, is_cancelled) as running:
            text = analysis(ran, result.plan, self.results, self.advice)
            return running.result(plan_stream(result.plan, text))

    def _run_authorized(self, running: RunningQuery) -> QueryResult:
        """Return the result from the gateway itself, the cache, an executor or a fallback."""
        query = running.query
        rows = evaluate_locally(
            query, running.quota, self.planner, self.results, self.advice, running.raise_if_ended
        )
        if rows is not None:
            return running.result(rows)
        # A dataset's policy can send a query to its fallback engine without trying memory.
        if (fallback := self._fallback_for(running, None)) is None:
            try:
                plan = self.planner.plan_before_admission(running)
                if plan is not None and self._client_has_result(query, plan):
                    return running.unchanged(plan)
                on_wait = running.suspend_kept_slot
                with self.results.lookup(query, plan, running.scope, on_wait=on_wait) as cached:
                    if (stream := running.cached_result(cached)) is None:
                        stream = running.store(cached, self._compute(running, plan, cached))
            except AccelError as error:
                if (fallback := self._fallback_for(running, error)) is None:
                    if isinstance(error, ResourceExhausted) and running.slot is None:
                        self.admission.delay_rejection(*query.principal.owner, running.scope)
                    raise
            else:
                return running.result(stream)  # Closing it frees the slot and logs the query.
        with unlocked():
            return running.result(self._fall_back(running, fallback))

    def _check_without_data(self, query: Query, is_cancelled: Callable[[], bool]) -> None:
        """Raise an error if a restricted user's failed statement is also invalid on empty tables.

        The original error is redacted, because it is about SQL that we generated from hidden
        columns and statistics. The error on empty tables can be shown in full. It also does not
        depend on how the real tables are stored.
        """
        try:
            empty = self.access.without_data(query, self.routing.current(), is_cancelled)
            self.run(empty, is_cancelled).close()
        except (InvalidQuery, UnsupportedQuery) as error:
            raise error.public() from None
        except AdmissionError, QueryCancelled, QueryError, RoutingError:
            pass  # The caller reports the original error.

    def _client_has_result(self, query: Query, plan: QueryPlan) -> bool:
        """Return whether the query can be skipped, because the client has its current result.

        A query whose result is in the result cache is never skipped. It is served from the cache
        instead, which counts as a hit. The hits keep the entry popular enough to be recomputed when
        the data changes.
        """
        options = query.options
        return (
            bool(options.known_versions)
            and options.use_cache
            and options.use_rollups
            and not self.routing.may_be_outdated()
            and result_version(query, plan, self.routing.ticket_key()) in options.known_versions
            and not self.results.has(query, plan)
        )

    def _admit(self, running: RunningQuery, on_backlog: Callable[[], None] = lambda: None) -> None:
        """Wait for one of the tenant's slots; see `AdmissionController.admit`."""
        tenant, user = running.query.principal.owner
        admission = running.kept_slot or self.admission
        running.slot = admission.admit(tenant, running.quota, running.scope, user, on_backlog)
        running.record.queue_ms = running.slot.queue_ms

    def _compute(
        self, running: RunningQuery, plan: QueryPlan | None, cached: Lookup | Bypass
    ) -> BatchStream:
        """Compute a result that is not cached.

        A query shares no scan if it bypasses the cache or must not use its cached result, because
        that result can have come from the same scan.
        """
        admit = partial(self._admit, running, cached.stop_sharing)
        execute = partial(self._execute, running, plan)
        if plan is None or cached.reason != NOT_CACHED:
            admit()
            stream = execute()
        else:
            stream = self.sharing.compute(running, plan, admit, execute)
        self.verifier.note(running.query, stream.plan)
        return stream

    def _execute(self, running: RunningQuery, plan: QueryPlan | None) -> BatchStream:
        """Run the plan on an executor. Make a new plan if the executors or epochs change."""
        query, record = running.query, running.record
        order = Order(
            query_id=record.query_id,
            user=query.principal.user,
            parameters=query.parameters,
            describe_only=query.describe_only,
            plan=plan,
            planned_on=running.table,
            replan=lambda table, avoid: self.planner.plan(
                query, record, table, avoid, running.raise_if_ended
            ),
            on_trouble=running.mark_untypical,
        )
        started = time.monotonic()
        try:
            stream = self._parts.execution.start(order, running.scope)
        except GatherLimit as error:
            raise self.planner.with_remedy(error, query, running.raise_if_ended) from None
        record.run_ms = (time.monotonic() - started) * 1000
        return stream

    def _fallback_for(
        self, running: RunningQuery, error: AccelError | None
    ) -> FallbackRequest | None:
        """Return the request for a fallback engine, or None if the query does not fall back.

        `error` comes from the attempt to run the query in memory. It is None if there has been no
        such attempt yet.
        """
        if error is None:
            table, is_cancelled = running.table, running.raise_if_ended
        else:
            # The deadline may already have passed, so only a cancellation by the client interrupts
            # the wait for the parser.
            table, is_cancelled = self.routing.current(), running.scope.is_cancelled
        statement_of = partial(self.planner.statement, is_cancelled=is_cancelled)
        return fallback_request(running.query, table, error, statement_of)

    def _fall_back(self, running: RunningQuery, request: FallbackRequest) -> BatchStream:
        """Run the query on its fallback engine."""
        query, record = running.query, running.record
        started = time.monotonic()
        running.switch_to_fallback()
        record.has_tried_fallback = True
        try:
            table = self.routing.current()
            planned, scope = plan_fallback(request, table, running.quota), running.scope
            with self.results.lookup(query, planned.plan, scope, planned.note) as cached:
                if (stream := running.cached_result(cached)) is None:
                    engine = self.fallback.of(query.principal.tenant)
                    stream = running.store(cached, engine.start(planned, scope))
            record.stream = stream
            # A fallback engine reads the serving epochs. In a transaction, the serving epochs must
            # therefore be the pinned epochs.
            if query.transaction is not None and not query.transaction.pin(stream.plan, table):
                raise StaleEpoch(
                    "A dataset was refreshed while its fallback engine ran the query. Run the "
                    "query again."
                )
        except BaseException as failure:
            combined = combine_errors(request.error, failure)
            if combined is failure:
                raise
            raise combined from failure
        record.run_ms = (time.monotonic() - started) * 1000
        record.fallback = planned.note
        return stream

    def _query_catalog(self, running: RunningQuery, flavor: CatalogFlavor) -> BatchStream:
        """Run a catalog query, such as SHOW TABLES, in the tenant's catalog process."""
        query = running.query
        if query.explain:
            raise no_catalog_plan()
        tenant, pins = query.principal.tenant, query.options.pins
        check_named(pins, seen_by(running.table, tenant, pins, query.transaction)[1])
        table = self.access.visible(query.principal, running.table, pins, query.transaction)
        self._admit(running)
        parts, scope = self._parts, running.scope
        with unlocked():
            if query.system_tables:
                rows, parameter_count = parts.system_tables.execute(query, scope)
            else:
                rows, parameter_count = parts.catalogs.execute(query, flavor, table, scope)
        running.release_slot()
        plan = local_plan(query.sql, tenant, running.quota, "catalog", rows.num_rows)
        return LocalStream(replace(plan, parameters=("",) * parameter_count), rows)
