"""Verifies a sample of cached results and rollup results by recomputing them from the rows.

A wrong cached result is disabled. A wrong rollup is disabled in this gateway immediately. The other
gateways disable it once they read this gateway's metastore record.
"""

from __future__ import annotations

import logging
import random
import threading
import time
from collections import Counter
from dataclasses import dataclass, field, replace
from typing import Final

import pyarrow as pa
from msgspec import structs

from accel_dask.errors import VIOLATIONS, AccelError, QueryError, StoreUnavailable
from accel_dask.model.ids import DatasetId, TenantId
from accel_dask.model.member import Mismatch
from accel_dask.model.names import folded
from accel_dask.model.routing import DisabledRollups, RoutingTable
from accel_dask.query_planner.plan import QueryPlan, UsedDataset
from accel_dask.sql.bind.resolve import bound
from accel_dask.sql.lexer.redaction import without_literals
from accel_dask.sql.log_privacy import without_text
from flightsql_gateway.pipeline.requests.options import Options
from flightsql_gateway.pipeline.requests.query import Query
from flightsql_gateway.pipeline.result_cache.entries import CachedResult
from flightsql_gateway.pipeline.result_cache.stage import ResultCache
from flightsql_gateway.pipeline.upkeep.background import (
    MAX_SQL_LENGTH,
    BackgroundQueries,
    CpuBudget,
    can_rerun,
    outcome_of,
)
from flightsql_gateway.pipeline.upkeep.comparison import difference
from flightsql_gateway.pipeline.upkeep.expectations import Expectation, expectation_of
from flightsql_gateway.pipeline.upkeep.ties import tie_queries
from flightsql_gateway.routing.cache import RoutingCache
from flightsql_gateway.tenant_state import TenantLocal, TenantStates

log = logging.getLogger(__name__)

MATCH: Final = "match"
MISMATCH: Final = "mismatch"
SKIPPED: Final = "skipped"
_INTERVAL_SECONDS: Final = 5.0
"""The minimum time between two samples."""
_MAX_CELLS: Final = 100_000
"""A result is not verified if it has more values than this. The comparison would hold the GIL for
too long.
"""
_MAX_CANDIDATES: Final = 1000
_MAX_ROLLUP_QUERIES: Final = 64
_REPORT_SECONDS: Final = 3600.0
"""How long the gateway reports a problem after it has found a wrong cached result."""
_WITH_ROLLUPS: Final = Options(
    use_cache=False,
    # One sample must not use up the budget for long, because all tenants share it.
    limits=(
        ("max_cpu_ms", 5000),
        ("max_result_bytes", 16 * 2**20),
        ("max_result_rows", _MAX_CELLS),
    ),
)
_FROM_ROWS: Final = replace(_WITH_ROLLUPS, use_rollups=False)


@dataclass(slots=True)
class _Tenant:
    """The verification state of one tenant."""

    rollup_queries: dict[DisabledRollups, Query] = field(default_factory=dict)
    """The queries that are waiting for verification. Only the latest query is kept for each
    combination of rollups.
    """
    wrong_rollups: dict[tuple[DatasetId, str], str] = field(default_factory=dict)
    """For each wrong rollup, a description of how its result differed from the correct one."""
    wrong_result: tuple[float, str] | None = None
    """The most recent wrong result in the cache: the time of its discovery, and a description."""
    counts: Counter[tuple[str, str]] = field(default_factory=Counter)


class Verifier:
    """Verifies a sample of results on a background thread, within a CPU budget.

    `note`, `mismatches` and `counts` are thread-safe.
    """

    def __init__(
        self,
        routing: RoutingCache,
        results: ResultCache,
        queries: BackgroundQueries,
        tenants: TenantStates,
        cpu_share: float,
    ) -> None:
        """Create a verifier that uses `cpu_share` of one core on average."""
        self._routing = routing
        self._results = results
        self._queries = queries
        self._tenants = TenantLocal(tenants, lambda _: _Tenant())
        self._budget = CpuBudget(cpu_share)
        self._disabled: DisabledRollups = frozenset()
        self._closing = threading.Event()
        self._thread = threading.Thread(target=self._run, name="verify", daemon=True)

    def start(self) -> None:
        self._thread.start()

    def close(self) -> None:
        self._closing.set()
        if self._thread.is_alive():
            self._thread.join(10)

    def note(self, query: Query, plan: QueryPlan) -> None:
        """Remember a client's query for later verification, if the query read a rollup."""
        rollups = _rollups_of(plan.datasets)
        if not rollups or query.describe_only or query.options.shard is not None:
            return
        queries = self._tenants[plan.tenant].rollup_queries
        has_room = rollups in queries or len(queries) < _MAX_ROLLUP_QUERIES
        if has_room and len(query.sql) + len(query.parameters) <= MAX_SQL_LENGTH:
            queries[rollups] = query.detached()

    def mismatches(self) -> tuple[Mismatch, ...]:
        """Return the mismatches to report in the gateway's record."""
        found = []
        for tenant, state in self._tenants.items():
            found += [
                Mismatch(tenant=tenant, dataset=dataset.name, rollup=name, difference=how)
                for (dataset, name), how in state.wrong_rollups.copy().items()
            ]
            if (wrong := state.wrong_result) and time.monotonic() - wrong[0] < _REPORT_SECONDS:
                found.append(Mismatch(tenant=tenant, difference=wrong[1]))
        return tuple(found)

    def counts(self) -> dict[tuple[TenantId, str, str], int]:
        """Return the number of samples by tenant, kind (`result` or `rollup`) and outcome."""
        return {
            (tenant, *key): count
            for tenant, state in self._tenants.items()
            for key, count in dict(state.counts).items()
        }

    def _run(self) -> None:
        while not self._closing.wait(_INTERVAL_SECONDS):
            try:
                self.step()
            except StoreUnavailable:
                continue  # The gateway rejects all queries, so there is nothing to verify.
            except Exception as error:  # Later samples must still be verified.
                log.exception("Failed to verify a sample.", exc_info=without_text(error))

    def step(self) -> None:
        """Update the disabled rollups, and verify one sample if the budget allows it."""
        self._update_disabled()
        if not self._budget.is_available():
            return
        choices = [(self._sample_result, tenant) for tenant in self._results.tenants()]
        choices += [(self._sample_rollup, t) for t, s in self._tenants.items() if s.rollup_queries]
        if choices:
            sample, tenant = random.choice(choices)  # noqa: S311 - not a secret
            with self._budget.charging_thread():
                sample(tenant)

    def _sample_result(self, tenant: TenantId) -> None:
        if entries := [e for e in self._results.popular(tenant, _MAX_CANDIDATES) if can_rerun(e)]:
            weights = [1 + entry.hits.bit_length() for entry in entries]
            self.verify_result(random.choices(entries, weights)[0])  # noqa: S311 - not a secret

    def _sample_rollup(self, tenant: TenantId) -> None:
        queries = self._tenants[tenant].rollup_queries
        if oldest := next(iter(queries.copy()), None):
            self.verify_rollups(queries.pop(oldest))

    def verify_result(self, entry: CachedResult) -> str:
        """Recompute a cached result and return the outcome. Disable the entry if it is wrong."""
        query, table = entry.query, self._routing.current()
        try:
            plan = self._plan(query, table, _FROM_ROWS)
            is_current = self._results.find(query, plan) is entry
            how = self._difference(query, entry.table, plan, table) if is_current else None
        except AccelError as error:
            return self._count(query, "result", outcome_of(error, SKIPPED))
        if how:
            self._results.disable(entry)
            self._tenants[plan.tenant].wrong_result = time.monotonic(), how
            _report_mismatch("A cached result", query, plan, how)
            if _rollups_of(entry.datasets):
                self.verify_rollups(query)
        return self._count(query, "result", _outcome(how))

    def verify_rollups(self, query: Query) -> str:
        """Run `query` with and without rollups, compare the results, and return the outcome.

        If the results differ, all rollups that the query reads are disabled.
        """
        table, how = self._routing.current(), None
        try:
            plan = self._plan(query, table, _WITH_ROLLUPS)
            if rollups := _rollups_of(plan.datasets):
                how = self._difference(query, self._rows(query, plan, table), plan, table)
        except AccelError as error:
            return self._count(query, "rollup", outcome_of(error, SKIPPED))
        if how:
            self._tenants[plan.tenant].wrong_rollups.update(dict.fromkeys(rollups, how))
            self._update_disabled()
            _report_mismatch("Rollup " + ", ".join(sorted(n for _, n in rollups)), query, plan, how)
        return self._count(query, "rollup", _outcome(how))

    def _difference(
        self, query: Query, found: pa.Table, plan: QueryPlan, table: RoutingTable
    ) -> str | None:
        """Compute the result from the dataset's rows, and describe how `found` differs.

        Return an empty string if the results agree, and None if they cannot be compared.
        """
        is_small = found.num_rows * found.num_columns <= _MAX_CELLS
        if plan.not_repeatable or not is_small:
            return None
        parsed = self._queries.planner.statement(query, self._closing.is_set)
        routes = {folded(route.dataset_id.name): route for route in plan.routes}
        names = bound(parsed, [routes[folded(one.table)] for one in parsed.tables])
        ties = tie_queries(names)
        how = self._compare(query, found, expectation_of(names, found.column_names, ties), table)
        # Finding ties costs more than the statement, so it is done only to explain a difference.
        # It is not needed if the reference itself has varied.
        has_ties = (self._may_have_rows(query, sql, table) for sql in {*ties.values()})
        if ties and (how is None or (how and any(has_ties))):
            return self._compare(query, found, expectation_of(names, found.column_names), table)
        return how

    def _may_have_rows(self, query: Query, sql: str, table: RoutingTable) -> bool:
        query = structs.replace(query, sql=sql, options=_FROM_ROWS)
        try:
            plan = self._plan(query, table, _FROM_ROWS)
            return _reads_source(plan) or len(self._rows(query, plan, table)) > 0
        except QueryError:  # For example, the query exceeds a limit, or WHERE uses an alias.
            return True

    def _compare(
        self, query: Query, found: pa.Table, expected: Expectation | None, table: RoutingTable
    ) -> str | None:
        """Compare `found` with the result of the reference query; see `_difference`."""
        if expected is None:
            return None
        query = structs.replace(query, sql=expected.sql, options=_FROM_ROWS)
        plan = self._plan(query, table, _FROM_ROWS)
        if _reads_source(plan):
            return None
        reference = self._rows(query, plan, table)
        if not (how := difference(found, reference, expected)):
            return ""
        # Compute the reference again. If it varies too, the statement is nondeterministic and the
        # difference proves nothing.
        again = self._rows(query, plan, table)
        again = again.select(range(again.num_columns - len(expected.approximate)))
        return None if difference(again, reference, expected) else how

    def _plan(self, query: Query, table: RoutingTable, options: Options) -> QueryPlan:
        return self._queries.planner.plan_aside(structs.replace(query, options=options), table)

    def _rows(self, query: Query, plan: QueryPlan, table: RoutingTable) -> pa.Table:
        with (
            self._queries.scope(plan, self._closing.is_set) as scope,
            self._queries.run(query, plan, table, scope, self._budget) as stream,
        ):
            batches = list(iter(stream.read, None))
            scope.check()  # The result of a canceled query may be incomplete.
            return pa.Table.from_batches(batches, stream.schema)

    def _count(self, query: Query, kind: str, outcome: str) -> str:
        self._tenants[query.principal.tenant].counts[kind, outcome] += 1
        return outcome

    def _update_disabled(self) -> None:
        """Disable the rollups that are known to be wrong, and discard results based on them."""
        table, view = self._routing.latest(), self._routing.view
        wrong = set[tuple[DatasetId, str]]()
        for tenant, state in self._tenants.items():
            for dataset, name in list(state.wrong_rollups):
                route, declared = table.datasets.of(tenant).get(dataset), view.dataset(dataset)
                known = (
                    *(route.rollups if route else ()),
                    *(declared.all_rollups if declared else ()),
                )
                if all(rollup.name != name for rollup in known):
                    del state.wrong_rollups[dataset, name]
            wrong.update(state.wrong_rollups)
        if wrong != self._disabled:
            self._disabled = frozenset(wrong)
            self._routing.disable_rollups(self._disabled)
        # The cache key hides these results, but only for as long as their rollup is disabled.
        disabled = self._routing.disabled_rollups
        for tenant in {dataset.tenant for dataset, _ in disabled}.intersection(
            self._results.tenants()
        ):
            self._results.discard(
                tenant, lambda entry: bool(_rollups_of(entry.datasets) & disabled)
            )


def _reads_source(plan: QueryPlan) -> bool:
    """Return whether `plan` has cold shards. Verification avoids them, because they cost money."""
    return any(used.cold_shards for used in plan.datasets)


def _outcome(how: str | None) -> str:
    return SKIPPED if how is None else MISMATCH if how else MATCH


def _rollups_of(datasets: tuple[UsedDataset, ...]) -> DisabledRollups:
    return frozenset(
        (used.dataset_id, name)
        for used in datasets
        if used.rollup
        for name in used.rollup.split(", ")
    )


def _report_mismatch(subject: str, query: Query, plan: QueryPlan, how: str) -> None:
    epochs = ", ".join(f"{used.dataset_id}@{used.epoch}" for used in plan.datasets)
    VIOLATIONS.report(
        f"{subject} was disabled, because it gave another result than the rows of {epochs}: {how}. "
        f"Report this as a bug. The statement was: {without_literals(query.sql)}"
    )
