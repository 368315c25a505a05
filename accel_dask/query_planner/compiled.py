"""Plans a statement in two phases, as PostgreSQL does.

`compile_query` depends on no parameter's value and no statistic, so its result serves every
statement with the same fingerprint and fixed literals, in every epoch that has the same columns.
`CompiledQuery.plan` runs for each statement. It prunes shards, chooses rollups, checks the limits,
chooses executors and prints their SQL.
"""

from __future__ import annotations

from collections.abc import Hashable, Mapping, Sequence
from contextlib import nullcontext
from functools import partial
from typing import Final

from accel_dask.errors import QueryError
from accel_dask.model.datasets.rollup import rollup_name
from accel_dask.model.ids import DatasetId
from accel_dask.model.routing import DatasetRoute
from accel_dask.model.serving.ticket import DATA_TABLE
from accel_dask.query_planner.binding import bound_statement
from accel_dask.query_planner.distribute.limits import may_skip_parts
from accel_dask.query_planner.distribute.split import LocalSql, local_sql
from accel_dask.query_planner.distribute.spread import SpreadQuery
from accel_dask.query_planner.physical import kind_at, shard_ids, tokens_of
from accel_dask.query_planner.plan import (
    Assignment,
    Fragment,
    PlanContext,
    QueryPlan,
    Series,
    UsedDataset,
)
from accel_dask.query_planner.prune.prune import prune
from accel_dask.query_planner.prune.shards import Pruning
from accel_dask.query_planner.query_limits import check_scan_limits, limited_series
from accel_dask.query_planner.repeatable import why_not_repeatable
from accel_dask.query_planner.rollup.rollups import Choice, RollupChooser
from accel_dask.query_planner.route import route, shard_reads
from accel_dask.query_planner.verdict import Estimator
from accel_dask.sql.bind.columns import may_read
from accel_dask.sql.bind.resolve import bound, parameter_types, resolve
from accel_dask.sql.bind.scans import Scan
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.cache import Memo, Turn
from accel_dask.sql.frontends.duckdb.parameters import rewritten
from accel_dask.sql.frontends.duckdb.statement import check_complexity
from accel_dask.sql.lexer.fingerprint import Fingerprint
from accel_dask.sql.rewrites.duckdb_workarounds import workaround_edits
from accel_dask.sql.templates import SqlTemplate
from accel_dask.sql.tree import Values

_MAX_VARIANTS: Final = 6
"""The number of combinations of rollups for which a compiled statement keeps its SQL."""


def compile_query(sql: str, fingerprint: Fingerprint, context: PlanContext) -> CompiledQuery:
    """Compile `sql`, which has the given `fingerprint`.

    Raises:
        QueryError: If the statement is invalid, is not allowed, or refers to an unknown table.
        NotResident: If one of its datasets has no epoch that is ready.
    """
    return CompiledQuery(bound_statement(sql, fingerprint, context)[0])


class CompiledQuery:
    """A statement without the values of its parameters. Thread-safe."""

    def __init__(self, names: Names) -> None:
        self.names: Final = names
        self._columns = [scan.route.columns for scan in names.scans.values()]
        self._parameters = parameter_types(names) if names.parsed.marks else ()
        self._not_repeatable = why_not_repeatable(names.parsed, partial(may_read, names))
        self._pruning = Pruning(names.bindings, [table.node for table in names.parsed.tables])
        self._rollups = RollupChooser(names)
        self._variants = Memo[Hashable, _Variant | str](_MAX_VARIANTS)

    def routes(self, context: PlanContext) -> tuple[DatasetRoute, ...] | None:
        """Return the route of each table, or None if the statement must be compiled again.

        Raises:
            QueryError, NotResident: If the statement would no longer compile.
        """
        parsed = self.names.parsed
        check_complexity(parsed.joins, parsed.set_operations, context.quota)
        routes = resolve(parsed, context.tenant, context.routing)
        columns = [one.columns for one in routes]
        if columns != self._columns:
            return None
        # A new epoch has new objects for equal columns, and identical objects compare faster.
        self._columns = columns
        return routes

    def scans(
        self, routes: Sequence[DatasetRoute], values: Values, context: PlanContext
    ) -> tuple[list[Scan], list[str]]:
        """Return the shards that the statement must read, and notes for EXPLAIN; see `prune`."""
        return prune(self._pruning, self.names.parsed.tables, routes, values, context.only)

    def plan(
        self,
        sql: str,
        fingerprint: Fingerprint,
        routes: Sequence[DatasetRoute],
        context: PlanContext,
        compile_lock: Turn = nullcontext,
    ) -> QueryPlan:
        """Return the plan of `sql`, one of the statements that this compilation serves.

        `routes` is the result of the method `routes`. The first run that meets a rollup has more to
        compile, which it does inside `compile_lock`.

        Raises:
            QueryError: If the statement exceeds a limit or cannot be distributed.
            NotResident: If no executor can run it at the moment.
        """
        values = fingerprint.literals
        pruned, reasons = self.scans(routes, values, context)
        variant, scans, rollups, why_not = self._with_rollups(pruned, values, context, compile_lock)
        reasons += [f"rollup {rollup}" for rollup in rollups]
        parsed = variant.names.parsed
        series = limited_series(parsed.series, scans, context) if parsed.series else ()
        verdict = variant.estimator.verdict(scans, series)
        check_scan_limits(verdict, scans, context)
        seed = context.seed or fingerprint.text
        assignment = route(scans, context, seed, lambda: may_skip_parts(parsed))
        fragment = variant.fragment(assignment, scans, pruned, series, values, context)
        reasons += (*variant.reasons, *assignment.reasons, *[x.because for x in fragment.inputs])
        datasets = {one.dataset_id: one for one in routes}
        return QueryPlan(
            tenant=context.tenant,
            sql=sql,
            datasets=_used(datasets, scans, assignment),
            fragments=(fragment,),
            limits=context.quota,
            parameters=self._parameters,
            verdict=verdict,
            reasons=tuple(reasons),
            routes=tuple(datasets.values()),
            rollups=tuple(dict.fromkeys([*rollups, *why_not])),
            not_repeatable=self._not_repeatable,
        )

    def _with_rollups(
        self, scans: Sequence[Scan], values: Values, context: PlanContext, compile_lock: Turn
    ) -> tuple[_Variant, Sequence[Scan], list[str], list[str]]:
        """Choose rollups, and return (statement, scans, the rollups, why tables have none)."""
        chosen: dict[int, Choice] = {}
        notes: list[str] = []
        if context.use_rollups:
            chosen, notes = self._rollups.choose(scans, values, context.avoid, compile_lock)
        variant = self._variant(chosen, scans, context, compile_lock)
        if isinstance(variant, str):
            chosen, notes = {}, [f"none: the rewritten query was rejected: {variant}"]
            variant = self._variant(chosen, scans, context, compile_lock)
            assert not isinstance(variant, str)
        if chosen:
            scans = [
                Scan(
                    reference=reference,
                    route=chosen[n].files.route if n in chosen else scan.route,
                    shards=scan.shards,
                    edges=chosen[n].edges if n in chosen else None,
                )
                for n, (scan, reference) in enumerate(
                    zip(scans, variant.names.parsed.tables, strict=True)
                )
            ]
        return variant, scans, [*map(str, chosen.values())], notes

    def _variant(
        self,
        chosen: Mapping[int, Choice],
        scans: Sequence[Scan],
        context: PlanContext,
        compile_lock: Turn,
    ) -> _Variant | str:
        """Return the statement that reads the `chosen` rollups, or why the gate rejects it."""
        key = tuple([(number, choice.files.key) for number, choice in chosen.items()])
        if (known := self._variants.get(key)) is not None:
            return known
        with compile_lock():
            names = self.names
            if chosen:
                edits = self._rollups.edits(chosen)
                try:
                    parsed = rewritten(names.parsed, edits, context.tenant, context.quota)
                except QueryError as error:
                    return self._variants.put(key, str(error))
                routes = (
                    chosen[n].files.route if n in chosen else scan.route
                    for n, scan in enumerate(scans)
                )
                names = bound(parsed, routes, has_definitions=names.has_definitions)
            return self._variants.put(key, _Variant(names))


class _Variant:
    """A compiled statement as it reads one combination of tables and rollups."""

    def __init__(self, names: Names) -> None:
        edits, self.reasons = workaround_edits(names)
        self.names: Final = names.with_edits(edits) if edits else names
        self.estimator: Final = Estimator(names)
        self._local: LocalSql | None = None
        self._spread: SpreadQuery | None = None

    def fragment(
        self,
        assignment: Assignment,
        scans: Sequence[Scan],
        of_datasets: Sequence[Scan],
        series: Sequence[Series],
        values: Values,
        context: PlanContext,
    ) -> Fragment:
        """Print the SQL of one run. `of_datasets` has the `scans` as they were without rollups."""
        if assignment.spread is not None:
            self._spread = spread = self._spread or SpreadQuery(self.names, context.tenant)
            return spread.fragment(
                scans,
                assignment.spread,
                series,
                context,
                lambda sql: SqlTemplate.parse(sql).fill(values),
            )
        local = self._local or local_sql(self.names, len(values), series, context.tenant)
        if not series:  # The limit on a series depends on the number of rows in the shards.
            self._local = local
        return Fragment(
            kind=kind_at(assignment.candidates),
            sql=local.filled(values, scans, of_datasets),
            tokens=tokens_of([(scan.route, shard_ids(scan)) for scan in scans]),
            candidates=assignment.candidates,
        )


def _used(
    datasets: Mapping[DatasetId, DatasetRoute], scans: Sequence[Scan], assignment: Assignment
) -> tuple[UsedDataset, ...]:
    reads, used = shard_reads(scans, assignment.cold), []
    for dataset, source in sorted(datasets.items()):
        own = [scan for scan in scans if scan.route.dataset_id == dataset]
        shards = sorted({index for scan in own for index in scan.shards})
        tables = {scan.route.table for scan in own} - {DATA_TABLE}
        used.append(
            UsedDataset(
                dataset_id=dataset,
                epoch=source.epoch,
                same_rows_as=source.same_rows_as,
                snapshot_id=source.snapshot_id,
                shards=len(shards),
                total_shards=len(source.shards),
                rollup=", ".join(sorted(map(rollup_name, tables))),
                cold_shards=sum([cold.dataset == dataset.name for cold in assignment.cold]),
                reads=reads.get(dataset),
                content=tuple([source.shards[index].shard_id for index in shards]),
            )
        )
    return tuple(used)
