"""Find the rollups that would speed up past queries, and estimate the time that each saves."""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass, replace
from datetime import datetime
from typing import Any, Final

from accel_dask.client.transport import FlightTransport
from accel_dask.errors import AccelError, ExecutorUnavailable
from accel_dask.model.cluster import ClusterView
from accel_dask.model.datasets.rollup import MAX_ROLLUPS, Dimension, describe_rollup, rollup_table
from accel_dask.model.ids import DatasetId, TenantId
from accel_dask.model.member import Gateway
from accel_dask.model.names import quoted
from accel_dask.model.routing import DatasetRoute, RoutingTable, build_routing
from accel_dask.query_planner.plan import CATALOG, PlanContext
from accel_dask.query_planner.rollup.suggestions import Candidate, QueryShape, candidates
from accel_dask.wire.flight_client import trusted_certificates

log = logging.getLogger(__name__)

ScalarQuery = Callable[[str], Any]
"""Runs a query and returns its single value."""

_GRAIN_SECONDS: Final = {
    "minute": 60,
    "hour": 3600,
    "day": 86_400,
    "week": 604_800,
    "month": 2_629_800,
    "quarter": 7_889_400,
    "year": 31_557_600,
}
_MIN_REDUCTION: Final = 2
"""A rollup must reduce the row count by at least this factor to be worth its memory."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Suggestion:
    """A candidate rollup with its estimated size."""

    candidate: Candidate
    rows: int
    """Number of rows in the dataset."""
    rollup_rows: int
    """Estimated number of rows in the rollup, summed over all shards."""

    @property
    def saved_ms(self) -> float:
        """Estimated query time saved, assuming that time is proportional to the rows scanned."""
        return self.candidate.total_ms * (1 - self.rollup_rows / max(self.rows, 1))

    @property
    def command(self) -> str:
        message = describe_rollup(self.candidate.rollup).replace("'", "'\\''")
        return f"accel-dask dataset rollup {self.candidate.dataset} '{message}'"


def fetch_suggestions(
    view: ClusterView, tenant: TenantId, credentials: tuple[str, str], dataset: DatasetId | None
) -> tuple[Suggestion, ...]:
    """Return suggestions based on the query history of all gateways in `view`.

    Raises:
        AccelError: If no gateway is reachable or the user is not authorized.
    """
    user, token = credentials
    with ExitStack() as stack:
        gateways = []
        for gateway in view.records(Gateway):
            try:
                transport = FlightTransport(gateway.address, user, token, trusted_certificates())
            except ExecutorUnavailable as error:
                log.warning("Skipping the history of an unreachable gateway: %s", error)
                continue
            gateways.append(stack.enter_context(closing(transport)))
        if not gateways:
            raise ExecutorUnavailable(
                "No gateway is reachable. Run `accel-dask status` for details."
            )
        shapes = collect_history(found.action("accel.history", {}) for found in gateways)
        return suggest(shapes, tenant, build_routing(view), gateways[0].value, dataset)


def collect_history(histories: Iterable[Iterable[Mapping[str, Any]]]) -> tuple[QueryShape, ...]:
    """Merge the query histories of several gateways. Queries that used a rollup are left out."""
    totals: dict[str, QueryShape] = {}
    for history in histories:
        for entry in history:
            others = entry["queries"] - entry["from_rollups"]
            if others <= 0:
                continue
            known = totals.setdefault(
                entry["shape"], QueryShape(sql=entry["shape"], queries=0, total_ms=0.0)
            )
            totals[entry["shape"]] = replace(
                known,
                queries=known.queries + others,
                total_ms=known.total_ms + entry["total_ms"] * others / entry["queries"],
            )
    return tuple(totals.values())


def suggest(
    shapes: Sequence[QueryShape],
    tenant: TenantId,
    routing: RoutingTable,
    run_query: ScalarQuery,
    dataset: DatasetId | None = None,
) -> tuple[Suggestion, ...]:
    """Return the suggested rollups, starting with the one that saves the most time.

    The suggestions never take a dataset over its maximum number of rollups. If several rollups
    could serve a query, only the first rollup is credited with the time saved on that query.
    """
    context = PlanContext(tenant=tenant, routing=routing)
    measured = []
    for candidate in candidates(shapes, context):
        if dataset is not None and candidate.dataset != dataset:
            continue
        found = _measure(candidate, routing.datasets[candidate.dataset], run_query)
        if found is not None and found.rollup_rows * _MIN_REDUCTION <= found.rows:
            measured.append(found)
    return tuple(_select(measured, routing))


def full_datasets(routing: RoutingTable, tenant: TenantId) -> tuple[DatasetId, ...]:
    """Return the datasets of `tenant` that have the maximum number of rollups."""
    return tuple(
        route.dataset_id for route in routing.datasets_of(tenant) if not _room_for_rollups(route)
    )


def _room_for_rollups(route: DatasetRoute) -> int:
    return max(0, MAX_ROLLUPS - len(route.rollups))


def _select(measured: list[Suggestion], routing: RoutingTable) -> Iterable[Suggestion]:
    covered: set[tuple[DatasetId, str]] = set()
    room = {key: _room_for_rollups(route) for key, route in routing.datasets.items()}
    while measured:
        measured = [
            left
            for suggestion in measured
            if room[suggestion.candidate.dataset]
            and (left := _without(suggestion, covered)).candidate.covered_shapes
            and left.saved_ms > 0
        ]
        best = max(measured, key=lambda one: one.saved_ms, default=None)
        if best is None:
            return
        yield best
        measured.remove(best)
        room[best.candidate.dataset] -= 1
        covered |= {(best.candidate.dataset, shape.sql) for shape in best.candidate.covered_shapes}


def _without(one: Suggestion, covered: set[tuple[DatasetId, str]]) -> Suggestion:
    candidate = one.candidate
    left = tuple(s for s in candidate.covered_shapes if (candidate.dataset, s.sql) not in covered)
    return replace(one, candidate=replace(candidate, covered_shapes=left))


def _measure(
    candidate: Candidate, route: DatasetRoute, run_query: ScalarQuery
) -> Suggestion | None:
    """Estimate the number of rows in a candidate rollup by querying its dataset.

    Return None if one of the queries fails.
    """
    table = rollup_table(candidate.dataset, candidate.rollup, route.columns)
    keys = ", ".join(_sql(dimension) for dimension, _ in table.dimensions)
    name = f"{CATALOG}.{candidate.dataset.tenant}.{quoted(candidate.dataset.name)}"
    try:
        rows = int(run_query(f"SELECT count(*) FROM {name}"))  # noqa: S608 - quoted names
        distinct = f"SELECT count(*) FROM (SELECT DISTINCT {keys} FROM {name}) AS groups"  # noqa: S608
        groups = int(run_query(distinct))
    except AccelError:
        return None
    overlap = min(_overlap(dimension, route) for dimension, _ in table.dimensions)
    return Suggestion(
        candidate=candidate, rows=rows, rollup_rows=min(rows, math.ceil(groups * overlap))
    )


def _sql(dimension: Dimension) -> str:
    name = quoted(dimension.column)
    return f"date_trunc('{dimension.grain}', {name})" if dimension.grain else name


def _overlap(dimension: Dimension, route: DatasetRoute) -> float:
    """Estimate the average number of shards in which each value of a rollup dimension occurs.

    The estimate uses the minimum and maximum of the dimension's column in each shard.
    """
    count = max(len(route.shards), 1)
    ranges = []
    for shard in route.shards:
        bounds = next((s for s in shard.stats if s.name == dimension.column), None)
        if bounds is None or bounds.lower is None or bounds.upper is None:
            return count
        try:
            low, high = (datetime.fromisoformat(text) for text in (bounds.lower, bounds.upper))
        except ValueError:
            return count  # The column is not a date or timestamp.
        ranges.append((low.timestamp(), high.timestamp()))
    unit = _GRAIN_SECONDS.get(dimension.grain, 86_400)
    if not ranges:
        return count
    whole = (max(high for _, high in ranges) - min(low for low, _ in ranges)) / unit + 1
    return min(count, max(1.0, sum((high - low) / unit + 1 for low, high in ranges) / whole))
