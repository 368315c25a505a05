"""A query's walk through the gateway, from its arrival to the answer that its client reads.

Front ends call `QueryService.run` and send on what it yields. They hold no logic of their own.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import replace
from typing import Final

from accel_dask.errors import AccelError, StaleEpoch
from accel_dask.model.routing import RoutingTable
from accel_dask.model.tenant import Quota
from accel_dask.query_planner.plan import QueryPlan
from flightsql_gateway.observability.observations import Observations
from flightsql_gateway.pipeline.admission.slots import Admission
from flightsql_gateway.pipeline.admit import open_call, open_engine_call, plan_before_waiting
from flightsql_gateway.pipeline.catalog.processes import Catalogs
from flightsql_gateway.pipeline.catalog.recognize import flavor_of
from flightsql_gateway.pipeline.constant_statements import local_plan
from flightsql_gateway.pipeline.describe import Descriptions
from flightsql_gateway.pipeline.execution.execute import Execution, Order
from flightsql_gateway.pipeline.execution.tickets import TicketContext, ticket_of
from flightsql_gateway.pipeline.fallback.governor import Fallback, combine_errors
from flightsql_gateway.pipeline.fallback.request import FallbackRequest, fallback_request
from flightsql_gateway.pipeline.local import LocalStream, answer_locally
from flightsql_gateway.pipeline.planning import Planner
from flightsql_gateway.pipeline.record import BatchStream, QueryRecord
from flightsql_gateway.pipeline.requests.calls import Call, CallWatch, NamedCalls
from flightsql_gateway.pipeline.requests.query import CatalogFlavor, Query
from flightsql_gateway.pipeline.result import Answer
from flightsql_gateway.routing.cache import RoutingCache
from flightsql_gateway.routing.pins import check_named, seen_by
from flightsql_gateway.routing.transactions import Transactions


class QueryService:
    """Answers queries. Safe to use from several threads."""

    def __init__(
        self,
        routing: RoutingCache,
        execution: Execution,
        watch: CallWatch,
        observations: Observations,
        fallback: Fallback,
        admission: Admission,
        catalogs: Catalogs,
    ) -> None:
        """`observations`: of every query that ended."""
        self.planner: Final = Planner(routing, observations.heat)
        self.fallback: Final = fallback
        self.admission: Final = admission
        self.descriptions: Final = Descriptions(self.planner, self.run)
        self.transactions: Final = Transactions(routing)
        self._catalogs = catalogs
        self._routing = routing
        self._execution = execution
        self._watch = watch
        self._observations = observations
        self.named_calls: Final = NamedCalls()

    def run(self, query: Query, is_cancelled: Callable[[], bool]) -> Answer:
        """The answer to `query`, its first batch computed. Whoever calls closes it.

        `is_cancelled` tells whether the client is gone; it is not called after the close.

        Raises:
            AccelError: it cannot be answered; the class says whether to try again.
        """
        record = QueryRecord(query, self._observations)
        try:
            table = self._routing.current()
            quota = table.quota_of(query.principal.tenant)
            watched = self.named_calls.watched(query.principal, query.options.name, is_cancelled)
            call = open_call(query, quota, watched, self._watch)
        except AccelError as error:
            record.finish(error)
            raise
        flavor = flavor_of(query)
        if flavor is not None:
            return self._ask_catalog(query, record, flavor, quota, call)
        try:
            record.stream = answer_locally(query, quota, self.planner)
            if record.stream is not None:
                return Answer(record.stream, call, None, record)
            request = fallback_request(query, table, None, self.planner.statement)
            if request is None:
                return self._ask_memory(query, record, table, quota, call)
        except BaseException as error:
            call.close()
            if isinstance(error, AccelError):
                table = self._routing.current()
                request = fallback_request(query, table, error, self.planner.statement)
                if request is not None:
                    return self._ask_engine(request, record, quota, call)
            record.finish(error)
            raise
        call.close()
        return self._ask_engine(request, record, quota, call)

    def _ask_catalog(
        self, query: Query, record: QueryRecord, flavor: CatalogFlavor, quota: Quota, call: Call
    ) -> Answer:
        """The answer of the tenant's catalog process, once there is a slot for the query."""
        tenant = query.principal.tenant
        try:
            table, wanted = seen_by(
                self._routing.current(), tenant, query.options.pins, query.transaction
            )
            check_named(query.options.pins, wanted)
            slot = self.admission.admit(tenant, quota, call)
            try:
                rows, parameter_count = self._catalogs.ask(query, flavor, table, call)
            finally:
                slot.release()
        except BaseException as error:
            call.close()
            record.finish(error)
            raise
        plan = local_plan(query.sql, tenant, quota, "catalog", rows.num_rows)
        record.queue_ms = slot.queue_ms
        record.stream = LocalStream(replace(plan, parameters=("",) * parameter_count), rows)
        return Answer(record.stream, call, None, record)

    def _ask_memory(
        self, query: Query, record: QueryRecord, table: RoutingTable, quota: Quota, call: Call
    ) -> Answer:
        """The answer of an executor, once there is a slot for the query."""
        plan = plan_before_waiting(query, record, table, self.planner)

        def replan(newest: RoutingTable, avoid: frozenset[str]) -> QueryPlan:
            if plan is not None and newest is table and not avoid:
                return plan
            return self.planner.plan(query, record, newest, avoid)

        slot = self.admission.admit(query.principal.tenant, quota, call)
        record.queue_ms = slot.queue_ms
        order = Order(
            query_id=record.query_id,
            parameters=query.parameters,
            describe_only=query.describe_only,
            replan=replan,
        )
        started = time.monotonic()
        try:
            record.stream = self._execution.start(order, call)
        except BaseException:
            slot.release()
            raise
        record.run_ms = (time.monotonic() - started) * 1000
        return Answer(record.stream, call, slot, record)

    def _ask_engine(
        self, request: FallbackRequest, record: QueryRecord, quota: Quota, memory: Call
    ) -> Answer:
        """Return the fallback engine's result for `request`."""
        query, error = request.query, request.error
        started = time.monotonic()
        call = open_engine_call(query, quota, memory, self._watch)
        try:
            table = self._routing.current()
            stream = self.fallback.of(query.principal.tenant).start(request, table, quota, call)
            _keep_to_transaction(query, table, stream)
        except BaseException as failure:
            call.close()
            combined = combine_errors(error, failure)
            record.finish(combined)
            if combined is failure:
                raise
            raise combined from failure
        record.run_ms = (time.monotonic() - started) * 1000
        record.stream, record.fallback = stream, stream.note
        return Answer(stream, call, None, record)

    def hand_out(self, query: Query) -> tuple[QueryPlan, bytes]:
        """The plan of `query`, and a signed ticket for whoever is near an executor of it. The
        executor bounds it as any other; it takes one of the executor's slots, none of the
        gateway's.

        Raises:
            AccelError: it cannot be planned.
        """
        record = QueryRecord(query, self._observations)
        try:
            plan = self.planner.plan(query, record)
            context = TicketContext(
                query_id=record.query_id, parameters=b"", describe_only=False,
                key=self._routing.ticket_key(),
            )  # fmt: skip
            signed = ticket_of(plan, plan.fragments[0], context, plan.limits.deadline_ms / 1000)
        except BaseException as error:
            record.finish(error)
            raise
        record.note = "handed out as a ticket, to be redeemed at an executor"
        record.finish(None)
        return plan, signed


def _keep_to_transaction(query: Query, table: RoutingTable, stream: BatchStream) -> None:
    """Engines answer for the epochs that serve: close `stream` and raise unless those are the
    transaction's."""
    try:
        if query.transaction is not None and not query.transaction.pin(stream.plan, table):
            raise StaleEpoch("a dataset was refreshed while its engine was asked; ask again")
    except AccelError:
        stream.close()
        raise
