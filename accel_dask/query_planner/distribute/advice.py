"""Finds the dataset settings with which a statement would transfer less between executors.

The statement is split as it would be with each combination of distribution keys and replicated
tables. A combination is proposed only if the planner proves that it removes a transfer.
"""

from __future__ import annotations

import math
import shlex
from collections.abc import Iterator, Mapping, Sequence
from itertools import islice, product
from typing import Final, NamedTuple

from sqlglot import exp

from accel_dask.errors import UnsupportedQuery
from accel_dask.model.datasets.dataset import ColdPolicy
from accel_dask.model.datasets.distribution import DEFAULT_BUCKETS, Distribution, key_family
from accel_dask.model.ids import DatasetId
from accel_dask.model.names import folded
from accel_dask.model.routing import DatasetRoute
from accel_dask.model.serving.executor import Attachment
from accel_dask.query_planner.distribute.blocks import BlockKind
from accel_dask.query_planner.distribute.clauses import NotMergeable, group_keys, window_keys
from accel_dask.query_planner.distribute.exchanges import Layout, planned_transfers
from accel_dask.query_planner.distribute.merge import Merge
from accel_dask.query_planner.distribute.partitioning import Placed
from accel_dask.query_planner.plan import PlanContext
from accel_dask.sql.bind.scopes import Names, SelectScope
from accel_dask.sql.bind.sources import Place
from accel_dask.sql.nodes import clauses_of, unparenthesized
from accel_dask.sql.types import Type

_MAX_TRIALS: Final = 64
_MAX_KEYS: Final = 4
"""The number of columns that are tried as the key of one dataset."""
_SMALL_SHARE: Final = 0.1
"""A column is harmless in a transfer if its values take at most this share of the row limit."""
_FEW_VALUES: Final = 100
_LOW, _HIGH = 0.5, 0.01
"""For a low and a high estimate, the values per row above which other shards have other values."""
_FILTERED_ROWS, _ALL_ROWS = 100, 10_000
"""The `_Transfer.weight` of individual rows."""


class Change(NamedTuple):
    """A change to the settings of one dataset."""

    dataset: DatasetId
    settings: tuple[str, ...]
    """The arguments of `accel-dask dataset set`, such as `distribute_by=user_id`."""
    replaced_key: str = ""

    @property
    def commands(self) -> tuple[str, str]:
        """The shell commands that make the change and apply it."""
        return (
            shlex.join(["accel-dask", "dataset", "set", str(self.dataset), *self.settings]),
            shlex.join(["accel-dask", "publish", str(self.dataset)]),
        )


class Advice(NamedTuple):
    """What a statement transfers between executors, and how to avoid that."""

    operation: str = ""
    """What the executors send in the largest transfer."""
    changes: tuple[Change, ...] = ()

    @property
    def remedy(self) -> str:
        """The sentences that end an error message."""
        others = "filter the rows, declare a fallback engine, or raise the limit"
        if not self.changes:
            return f"No distribution key was found that avoids the transfer, so {others}."
        commands = ", ".join(f"`{one}`" for change in self.changes for one in change.commands)
        replaced = "".join(
            f" That replaces the key {one.replaced_key} of {one.dataset}, which other queries "
            "might need."
            for one in self.changes
            if one.replaced_key
        )
        return f"To avoid the transfer, run {commands}.{replaced} Alternatively, {others}."


class _Transfer(NamedTuple):
    weight: float
    """The number of expressions for whose values rows are sent, or more for individual rows."""
    rows: float
    """A rough estimate, which counts only the expressions that have many values."""
    is_too_large: bool
    operation: str


_Option = Distribution | bool
"""The placement of a dataset: by a key, on every host (True), or without a key (False)."""


def advise(names: Names, routes: Sequence[DatasetRoute], context: PlanContext) -> Advice:
    """Return the advice for a statement whose tables currently have the given `routes`."""
    try:
        return _Advisor(names, routes, context).advice()
    except UnsupportedQuery:
        return Advice()


class _Advisor:
    def __init__(self, names: Names, routes: Sequence[DatasetRoute], context: PlanContext) -> None:
        self._names, self._routes, self._context = names, routes, context
        self._limit = context.quota.max_gather_rows
        self._datasets = {route.dataset_id: route for route in routes}
        self._current = {name: self._placement(route) for name, route in self._datasets.items()}

    def advice(self) -> Advice:
        current = self._transfers(self._current)
        if not current:
            return Advice()
        operation = max(current, key=lambda one: (one.rows, one.weight)).operation
        options = [dict(self._options(route)) for route in self._datasets.values()]
        ranked = []
        for trial in self._trials(options):
            transfers = self._transfers(trial)
            rows, weight = size = _size(transfers)
            if size < _size(current) and not any(one.is_too_large for one in transfers):
                changes = tuple(self._changes(trial))
                # A key with more values divides the rows more evenly.
                values = min(map(dict.__getitem__, options, trial.values(), strict=True))
                ranked.append(((rows, len(changes), -values, weight), changes))
        return Advice(operation, min(ranked, key=lambda one: one[0])[1] if ranked else ())

    def _trials(
        self, options: Sequence[Mapping[_Option, float]]
    ) -> Iterator[dict[DatasetId, _Option]]:
        """Yield the combinations of `options`, except those with keys that cannot be joined."""
        trials = (
            dict(zip(self._datasets, chosen, strict=True))
            for chosen in islice(product(*options), _MAX_TRIALS**2)
        )
        useful = (one for one in trials if one != self._current and not self._has_odd_key(one))
        return islice(useful, _MAX_TRIALS)

    def _has_odd_key(self, trial: Mapping[DatasetId, _Option]) -> bool:
        keys = {name: one for name, one in trial.items() if isinstance(one, Distribution)}
        new = {one.colocation_group for name, one in keys.items() if one != self._current[name]}
        return len(new) > 1

    def _placement(self, route: DatasetRoute) -> _Option:
        name = route.dataset_id.name
        shards = {Attachment(name, route.epoch, one.shard_id) for one in route.shards}
        executors = self._context.routing.routes_of(self._context.tenant).executors
        hosts = {one.worker for one in executors if not one.is_cold}
        complete = {one.worker for one in executors if shards <= one.attachments}
        return route.distribution or hosts <= complete

    def _options(self, route: DatasetRoute) -> Iterator[tuple[_Option, float]]:
        """Yield the placements to try for a dataset, each with the number of its key's values."""
        current, rows = self._current[route.dataset_id], _rows(route)
        if current is not True and route.cold is not ColdPolicy.ALLOW:
            others = (one.distribution for one in self._routes if one.distribution)
            buckets = max(others, key=lambda one: one != current, default=None)
            count = buckets.buckets if buckets else DEFAULT_BUCKETS
            if current is False and rows <= self._limit < max(map(_rows, self._routes)):
                yield True, math.inf
            own = {
                place.column: self._values(place) or math.inf
                for place in self._key_candidates()
                if self._dataset_of(place) == route.dataset_id
            }
            keys = [
                (Distribution(column=column.name, buckets=count, family=family), own[n])
                for n, column in ((n, route.columns[n]) for n in own)
                if (family := key_family(Type.of(column.type))) and own[n] >= count
            ]
            yield from sorted(keys, key=lambda key: -key[1])[:_MAX_KEYS]
        yield current, math.inf

    def _key_candidates(self) -> Iterator[Place]:
        """Yield the columns that the statement counts, joins, partitions or groups by."""
        names, parsed = self._names, self._names.parsed
        distincts = parsed.find_all(exp.Distinct)
        nodes: list[exp.Expr] = [x for one in distincts for x in one.find_all(exp.Column)]
        for one in parsed.find_all(exp.EQ):
            sides = [unparenthesized(one.this), unparenthesized(one.expression)]
            nodes += sides if all(isinstance(side, exp.Column) for side in sides) else ()
        for test in parsed.find_all(exp.In):
            if query := test.args.get("query"):
                yield from self._places(test.this)
                columns = names.columns_of(query.unnest()).columns
                yield from (place for column in columns for place in column.copy_of)
        yield from (place for node in nodes for place in self._places(node))
        for select in parsed.find_all(exp.Select):
            scope = SelectScope(select, names)
            using = [
                x for join in clauses_of(select, "joins") for x in join.args.get("using") or ()
            ]
            for source, name in product(scope.sources, [folded(one.name) for one in using]):
                yield from source.columns[name].copy_of if name in source.columns else ()
            keys = [*(key for one in window_keys(select) for key in one), *_group_keys(scope)]
            yield from (place for key in keys for place in self._places(key))
            if select.args.get("distinct"):
                yield from (at for one in names.columns_of(select).columns for at in one.copy_of)

    def _places(self, node: exp.Expr) -> tuple[Place, ...]:
        key = self._names.bindings.find(unparenthesized(node))
        return key[0].columns[key[1]].copy_of if key else ()

    def _dataset_of(self, place: Place) -> DatasetId:
        return self._names.at(place)[0].route.dataset_id

    def _values(self, place: Place, share: float = _HIGH) -> float:
        """Estimate the number of a column's distinct values, or return 0 if it is unknown."""
        route = self._datasets[self._dataset_of(place)]
        values = route.distinct_values[place.column] if route.distinct_values else 0
        largest = max((one.rows or 1 for one in route.shards), default=1)
        is_growing = values > max(_FEW_VALUES, share * largest)
        return values * _rows(route) / largest if is_growing else values

    def _changes(self, trial: Mapping[DatasetId, _Option]) -> Iterator[Change]:
        for name, option in trial.items():
            old = self._datasets[name].distribution
            if isinstance(option, Distribution) and option != old:
                has_default = {option.buckets, (old or option).buckets} == {DEFAULT_BUCKETS}
                buckets = () if has_default else (f"buckets={option.buckets}",)
                replaced = old.column if old and old.column != option.column else ""
                yield Change(name, (f"distribute_by={option.column}", *buckets), replaced)
            elif option != self._current[name]:
                yield Change(name, ("spread=everywhere",))

    def _transfers(self, placement: Mapping[DatasetId, _Option]) -> list[_Transfer]:
        options, groups = [placement[one.dataset_id] for one in self._routes], dict[str, int]()
        layout = Layout(
            is_spread=tuple(one is not True for one in options),
            is_everywhere=tuple(one is True for one in options),
            disjoint=(frozenset(),) * len(options),
            keys=tuple(
                (folded(one.column), Placed(groups.setdefault(one.colocation_group, len(groups))))
                if isinstance(one, Distribution)
                else None
                for one in options
            ),
        )
        merges, gathered = planned_transfers(self._names, self._context.tenant, layout)
        return [
            *(self._of_merge(merge, reason) for merge, reason in merges),
            *(self._of_rows([scan.route.dataset_id], reason) for scan, reason in gathered),
        ]

    def _of_rows(
        self, tables: Sequence[DatasetId], reason: str, has_filter: bool = False
    ) -> _Transfer:
        rows = max(_rows(self._datasets[name]) for name in tables)
        return _Transfer(
            weight=_FILTERED_ROWS if has_filter else _ALL_ROWS,
            rows=rows * (_SMALL_SHARE if has_filter else 1),
            is_too_large=rows > self._limit and not has_filter,
            operation=f"the rows of {_listed(tables)}{reason and f', because {reason}'}",
        )

    def _of_merge(self, merge: Merge, reason: str) -> _Transfer:
        block, select = merge.block, merge.block.select
        tables = [scan.route.dataset_id for scan in block.partitioned]
        if merge.part_limit is not None:
            return _Transfer(0, 0, False, f"the first rows of {_listed(tables)}")
        is_complete = block.kind is BlockKind.COMPLETE
        if is_complete and clauses_of(select, "having", "qualify"):
            return _Transfer(0.5, 0, False, f"the selected groups of {_listed(tables)}")
        keys = _group_keys(block.scope) if is_complete else merge.key_nodes
        if not keys and block.kind is not BlockKind.GROUPS:
            # If the coordinator has more to do with the rows, a filter has not been enough so far.
            has_filter = block.kind is not BlockKind.SOURCE and bool(select.args.get("where"))
            return self._of_rows(tables, reason, has_filter)
        places, small = [*map(self._places, keys)], _SMALL_SHARE * self._limit
        # Nothing is known about a computed value, but it usually has fewer values than a column.
        sizes = [(max(map(self._values, own)) or self._limit) if own else small for own in places]
        least = max((self._values(place, _LOW) for own in places for place in own), default=0)
        columns = [column.name for key in keys for column in key.find_all(exp.Column)]
        return _Transfer(
            weight=0 if math.prod(sizes) < small else len(keys),
            rows=sum(size for size in sizes if size > small),
            is_too_large=least > self._limit and block.limit is None,
            operation=f"a row for each value of {_listed(columns) or 'a key'} in "
            f"{_listed(tables)}, to merge groups, distinct values or percentiles",
        )


def _size(transfers: Sequence[_Transfer]) -> tuple[float, float]:
    return sum(one.rows for one in transfers), sum(one.weight for one in transfers)


def _group_keys(scope: SelectScope) -> list[exp.Expr]:
    try:
        return group_keys(group, scope) if (group := scope.select.args.get("group")) else []
    except NotMergeable:
        return []


def _rows(route: DatasetRoute) -> int:
    return sum(shard.rows or 0 for shard in route.shards)


def _listed(names: Sequence[object]) -> str:
    return " and ".join(dict.fromkeys(map(str, names)))
