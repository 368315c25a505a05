"""Find the rollups and distribution keys that would help past queries.

Rollups are chosen by the same algorithm as automatic rollups. However, suggestions have no memory
limit and no minimum saving. Keys are chosen as for the advice in a `GATHER_LIMIT` error.
"""

from __future__ import annotations

import logging
import math
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass, replace
from typing import Any, Final

from accel_dask.client.transport import FlightTransport
from accel_dask.errors import AccelError, ExecutorUnavailable
from accel_dask.model.cluster import ClusterView
from accel_dask.model.datasets.dataset import Dataset, Rollup
from accel_dask.model.datasets.rollup import MAX_ROLLUPS, Dimension, describe_rollup
from accel_dask.model.ids import DatasetId, TenantId
from accel_dask.model.member import Gateway
from accel_dask.model.names import folded
from accel_dask.model.rollup_workload import Demand, content_of
from accel_dask.model.routing import build_routing
from accel_dask.query_planner.distribute.advice import Change
from accel_dask.query_planner.pipeline import compiled
from accel_dask.query_planner.plan import PlanContext
from accel_dask.query_planner.rollup.suggestions import requirements_of
from accel_dask.scheduler_plugin.advisor.design import Available, Limits, in_order, propose
from accel_dask.scheduler_plugin.advisor.sizes import Sizes, sizes_of
from accel_dask.sql.frontends.duckdb.statement import Statement
from accel_dask.wire.flight_client import trusted_certificates

log = logging.getLogger(__name__)

_MAX_FRACTION: Final = 0.5
"""The largest useful size of a rollup, as a fraction of the dataset's row count."""


@dataclass(frozen=True, slots=True, kw_only=True)
class QueryShape:
    """A group of queries that differ only in their literals.

    An instance records how many such queries ran and how long they took in total.
    """

    sql: str
    """One of the queries."""
    queries: int
    total_ms: float
    large_transfers: int = 0
    """See `ShapeTotals.large_transfers`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Suggestion:
    """A rollup that past queries could have used, with its estimated size and benefit."""

    dataset: DatasetId
    rollup: Rollup
    rows: int
    """The number of rows in the dataset."""
    rollup_rows: int
    """The estimated number of rows in the rollup, summed over all shards."""
    queries: int
    """The number of past queries that could have used the rollup.

    `total_ms` is the total time that these queries took.
    """
    total_ms: float
    saved_ms: float

    @property
    def command(self) -> str:
        message = describe_rollup(self.rollup).replace("'", "'\\''")
        return f"accel-dask dataset rollup {self.dataset} '{message}'"


@dataclass(frozen=True, slots=True)
class KeySuggestion:
    """Changes with which past queries would have transferred less data between executors."""

    changes: tuple[Change, ...]
    queries: int


def fetch_history(
    view: ClusterView, credentials: tuple[str, str], ca_file: str | None = None
) -> tuple[QueryShape, ...]:
    """Return the merged query history of all gateways in `view`.

    Raises:
        AccelError: If no gateway is reachable or the user is not authorized.
    """
    user, token = credentials
    with ExitStack() as stack:
        gateways = []
        # Processes that share an address cannot be told apart, so one of them serves as a sample.
        for address in sorted({gateway.address for gateway in view.records(Gateway)}):
            try:
                transport = FlightTransport(address, user, token, trusted_certificates(ca_file))
            except ExecutorUnavailable as error:
                log.warning("Skipping the history of an unreachable gateway: %s", error)
                continue
            gateways.append(stack.enter_context(closing(transport)))
        if not gateways:
            raise ExecutorUnavailable(
                "No gateway is reachable. Run `accel-dask status` for details."
            )
        return collect_history(found.action("accel.history", {}) for found in gateways)


def collect_history(histories: Iterable[Iterable[Mapping[str, Any]]]) -> tuple[QueryShape, ...]:
    """Merge the query histories of several gateways. Queries that used a rollup are left out."""
    totals: dict[str, QueryShape] = {}
    for history in histories:
        for entry in history:
            others = entry["queries"] - entry["from_rollups"]
            if others <= 0:
                continue
            known = totals.get(entry["shape"]) or QueryShape(sql="", queries=0, total_ms=0.0)
            totals[entry["shape"]] = QueryShape(
                sql=entry.get("sample") or entry["shape"],
                queries=known.queries + others,
                total_ms=known.total_ms + entry["total_ms"] * others / entry["queries"],
                large_transfers=known.large_transfers + entry.get("large_transfers", 0),
            )
    return tuple(totals.values())


def suggest(
    shapes: Sequence[QueryShape], tenant: TenantId, view: ClusterView, only: DatasetId | None = None
) -> tuple[Suggestion, ...]:
    """Return the suggested rollups, starting with the one that saves the most time.

    The suggestions never take a dataset above its maximum number of rollups. If several rollups
    could serve the same query, the time saved on that query is not counted twice.
    """
    context = plan_context(view, tenant)
    demands: dict[DatasetId, list[Demand]] = {}
    for shape in shapes:
        for name, requirement, share in requirements_of(shape.sql, context):
            demand = Demand(requirement, shape.queries, share * shape.total_ms / shape.queries)
            demands.setdefault(name, []).append(demand)
    found: list[Suggestion] = []
    for name, own in demands.items():
        dataset, epoch = view.dataset(name), view.serving_epoch(name)
        if dataset and epoch and only in {None, name}:
            found += _of_dataset(dataset, own, sizes_of(view, epoch))
    return tuple(sorted(found, key=lambda one: -one.saved_ms))


def suggest_keys(
    shapes: Sequence[QueryShape], context: PlanContext, only: DatasetId | None = None
) -> tuple[KeySuggestion, ...]:
    """Return the suggested placements, starting with the one that helps the most queries.

    A dataset has only one key, so a suggestion that contradicts an earlier one is left out.
    """
    helped = Counter[tuple[Change, ...]]()
    for shape in (one for one in shapes if one.large_transfers):
        with suppress(AccelError):  # The statement is no longer valid.
            query, routes = compiled(Statement(shape.sql), context)
            helped[query.advice(routes, context).changes] += shape.large_transfers
    chosen: dict[DatasetId, Change] = {}
    found = []
    for changes, queries in helped.most_common():
        if changes and all(chosen.get(one.dataset, one) == one for one in changes):
            chosen |= {one.dataset: one for one in changes}
            if only is None or any(one.dataset == only for one in changes):
                found.append(KeySuggestion(changes, queries))
    return tuple(found)


def plan_context(view: ClusterView, tenant: TenantId) -> PlanContext:
    """Return the context in which a gateway would plan the statements of `tenant`."""
    routing = build_routing(view)
    return PlanContext(tenant=tenant, routing=routing, quota=routing.quota_of(tenant))


def full_datasets(view: ClusterView, tenant: TenantId) -> tuple[DatasetId, ...]:
    """Return the tenant's datasets that already have the maximum number of declared rollups."""
    datasets = view.records(Dataset, tenant)
    return tuple(one.dataset_id for one in datasets if len(one.rollups) >= MAX_ROLLUPS)


def _of_dataset(dataset: Dataset, demands: Sequence[Demand], sizes: Sizes) -> Iterator[Suggestion]:
    available = []
    demands = [*map(sizes.tables.feasible, demands)]
    for rollup in dataset.all_rollups:
        with suppress(AccelError):  # Skip a rollup that does not match the dataset's columns.
            content = content_of(dataset.dataset_id, sizes.tables.added_to(rollup), sizes.columns)
            available.append(Available(content, sizes.fraction(content.dimensions)))
    kept = frozenset[Dimension]().union(*(one.content.dimensions for one in available))
    demands = [
        replace(one, requirement=sizes.generalized(sizes.with_best_counts(one.requirement), kept))
        for one in demands
    ]
    taken = {folded(rollup.name) for rollup in dataset.all_rollups}
    limits = Limits(fraction=_MAX_FRACTION, bytes=math.inf, slot_bytes=sizes.rows)
    for _ in range(MAX_ROLLUPS - len(dataset.rollups)):
        proposal = propose(demands, available, sizes, limits)
        if proposal is None:
            return
        content = proposal.content
        available.append(Available(content, proposal.fraction))
        name = _name(content.dimensions, taken)
        taken.add(folded(name))
        yield Suggestion(
            dataset=dataset.dataset_id,
            rollup=Rollup(
                name=name,
                dimensions=in_order(content.dimensions, sizes),
                measures=tuple(sorted(content.measures)),
            ),
            rows=sizes.rows,
            rollup_rows=round(proposal.fraction * sizes.rows),
            queries=round(proposal.queries),
            total_ms=sum(demand.queries * demand.scan_ms for demand in proposal.helped),
            saved_ms=proposal.saved_ms,
        )


def _name(dimensions: frozenset[Dimension], taken: set[str]) -> str:
    parts = sorted(
        f"{one.grain}_{one.column}" if one.grain else one.expression or one.column
        for one in dimensions
    )
    words = "_".join(["by", *parts]) if parts else "totals"
    plain = "".join(c if c.isascii() and c.isalnum() else "_" for c in words)[:50]
    name, number = plain, 2
    while folded(name) in taken:
        name, number = f"{plain}_{number}", number + 1
    return name
