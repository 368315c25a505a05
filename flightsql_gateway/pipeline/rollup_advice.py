"""Supplies EXPLAIN with what the master has decided about a dataset's rollups."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from copy import copy
from functools import partial

from accel_dask.errors import StoreError
from accel_dask.metastore.base import StateStore
from accel_dask.metastore.heat import read_rollup_ledger
from accel_dask.model.ids import DatasetId
from accel_dask.model.routing import DatasetRoute
from accel_dask.query_planner.plan import QueryPlan
from accel_dask.query_planner.rollup.advice import RollupStatus, why_no_rollup
from flightsql_gateway.pipeline.planning import Planner
from flightsql_gateway.pipeline.requests.query import Query


class RollupAdvice:
    """Explains why statements read no rollup. Thread-safe."""

    def __init__(self, planner: Planner, store: StateStore) -> None:
        self._planner, self._routing, self._store = planner, planner.routing, store

    def sentence(self, query: Query, plan: QueryPlan) -> str:
        """Return why `plan` reads no rollup and what would change that, or '' if it reads one."""
        # The master's decisions reveal which queries other users run.
        status_of = self._public_status if query.principal.is_restricted else self._status
        replan = partial(self._replan, query)
        return why_no_rollup(plan, status_of, replan, use_rollups=query.options.use_rollups)

    def _replan(self, query: Query, routes: Mapping[DatasetId, DatasetRoute]) -> QueryPlan:
        table = copy(self._routing.current())
        table.datasets = table.datasets.changed(routes)
        return self._planner.plan_aside(query, table)

    def _public_status(self, route: DatasetRoute) -> RollupStatus:
        current = self._routing.current().datasets.get(route.dataset_id, route)
        return RollupStatus(is_replaced=current.epoch != route.epoch)

    def _status(self, route: DatasetRoute) -> RollupStatus:
        view, name, ledger = self._routing.view, route.dataset_id, None
        if not self._routing.may_be_outdated():  # EXPLAIN must also work without the metastore.
            with suppress(StoreError):
                ledger = read_rollup_ledger(self._store, name)
        record = view.rollups(name, route.epoch)
        status = self._public_status(route)._replace(dataset=view.dataset(name), ledger=ledger)
        return status._replace(stored=record.rollups) if record else status
