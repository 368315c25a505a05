"""Prints the executors' SQL, by replacing table names with shards.

The rest of the text is preserved, so that DuckDB runs what the user wrote. If no executor has all
shards, `SpreadQuery` divides the statement among several executors.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial

from accel_dask.errors import QueryError
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import TenantId
from accel_dask.model.routing import DatasetRoute
from accel_dask.query_planner.distribute.period_literals import period_literal_edits
from accel_dask.query_planner.distribute.ranges import range_edits
from accel_dask.query_planner.distribute.sorts import sort_edits
from accel_dask.query_planner.distribute.spread import SpreadQuery
from accel_dask.query_planner.distribute.summaries import summary_edits
from accel_dask.query_planner.distribute.templates import Placeholders, Run, Template
from accel_dask.query_planner.distribute.ties import first_rows_edits, tie_edits
from accel_dask.query_planner.physical import kind_at
from accel_dask.query_planner.plan import Assignment, Fragment, PlanContext, Series
from accel_dask.query_planner.series import guard_edits, guard_key
from accel_dask.sql.bind.columns import UsedColumns
from accel_dask.sql.bind.resolve import bound
from accel_dask.sql.bind.scans import Scan
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.cache import LockProvider, Memo
from accel_dask.sql.frontends.duckdb.implicit_names import name_preserving_edits
from accel_dask.sql.frontends.duckdb.parameters import rewritten
from accel_dask.sql.printers.duckdb import (
    SplicedText,
    restore_parameters,
    table_edit,
)
from accel_dask.sql.rewrites.aliases import alias_edits
from accel_dask.sql.rewrites.duckdb_workarounds import workaround_edits
from accel_dask.sql.tree import Edit

_Moves = Callable[[SplicedText], Sequence[Edit]]


class RewriteRejected(Exception):
    """Raised if a statement cannot run after it was rewritten to read rollups."""


class Printer:
    """Prints a compiled statement for one combination of tables and rollups. Thread-safe."""

    def __init__(
        self,
        names: Names,
        edits: Sequence[Edit],
        rollups: Mapping[int, Sequence[Column]],
        moves: _Moves | None = None,
    ) -> None:
        """Take the `edits` that make `names` read `rollups`.

        `rollups` has the columns to read, by the index of each table that a rollup replaces.
        `moves` returns edits that rearrange the finished text. It works only for one executor.
        """
        self._names, self._edits, self._rollups, self._moves = names, edits, rollups, moves
        self._local = Memo[Hashable, Template](1)
        self._spread: SpreadQuery | None = None
        self._rejection = ""
        """Why the gate has rejected the rewritten statement, which is then not parsed again."""

    def fragment(
        self,
        run: Run,
        assignment: Assignment,
        series: Sequence[Series],
        context: PlanContext,
        compile_lock: LockProvider,
    ) -> Fragment:
        """Return the SQL with which the executors of `assignment` read all shards of `run`.

        Raises:
            QueryError: See `SpreadQuery.fragment`.
            RewriteRejected: If the statement cannot read the rollups.
        """
        if assignment.spread is not None:
            if self._spread is None:
                if any(one.type == "BIT" for read in self._rollups.values() for one in read):
                    raise RewriteRejected("its bitmaps cannot be transferred between executors")
                with compile_lock():
                    names = self.rebound(run.scans, context)
                    self._spread = SpreadQuery(distributable(names, context))
            return self._spread.fragment(run, assignment.spread, series, context, compile_lock)
        template = self._local.compute(
            guard_key(series), compile_lock, lambda: self._compile_local(run.scans, series, context)
        )
        sql = template.fill(run)
        return Fragment(
            kind=kind_at(assignment.candidates),
            sql=restore_parameters(sql) if self._names.parsed.marks else sql,
            tokens=run.tokens(template.tables),
            candidates=assignment.candidates,
        )

    def _compile_local(
        self, scans: Sequence[Scan], series: Sequence[Series], context: PlanContext
    ) -> Template:
        names, rollups = self._names, self._rollups
        prefixes = names.own_prefixes(SplicedText(names.parsed), context.tenant)
        others = [*names.parsed.edits, *prefixes] if self._edits else []
        if series or overlap(self._edits, others):
            names, rollups = self.rebound(scans, context), {}
        elif self._edits:
            names = names.with_edits(self._edits)
        return _local_template(names, series, context.tenant, rollups, self._moves)

    def rebound(self, scans: Sequence[Scan], context: PlanContext) -> Names:
        """Return the statement with a tree that has the aggregates over the rollups' measures.

        Raises:
            RewriteRejected: If the statement cannot read the rollups.
        """
        if not self._rollups:
            return self._names
        if self._rejection:
            raise RewriteRejected(self._rejection)
        try:
            names = with_edits_applied(
                self._names, self._edits, (scan.route for scan in scans), context
            )
        except QueryError as error:
            self._rejection = str(error)
            raise RewriteRejected(self._rejection) from error
        if len(names.parsed.series) != len(self._names.parsed.series):
            raise RewriteRejected("it would copy a call of generate_series() or range()")
        return names


def overlap(edits: Sequence[Edit], others: Sequence[Edit]) -> bool:
    """Return whether `edits` copy text, such as an aggregate's argument, that `others` change."""
    return any(a.overlaps(b.start, b.end) for a in edits for b in others)


def with_edits_applied(
    names: Names, edits: Sequence[Edit], routes: Iterable[DatasetRoute], context: PlanContext
) -> Names:
    """Apply `edits`, which must keep the statement's tables, and bind the result.

    Raises:
        QueryError: If the gate rejects the new statement.
    """
    parsed = rewritten(names.parsed, edits, context.tenant, context.quota)
    names = bound(parsed, routes, has_definitions=names.has_definitions)
    return names.with_edits(workaround_edits(names)[0])


def distributable(names: Names, context: PlanContext) -> Names:
    """Return an equivalent statement in which more operations can run on each executor."""
    routes = [scan.route for scan in names.scans.values()]
    for edits_of in (partial(alias_edits, clause="expressions"), summary_edits):
        if edits := [*edits_of(names)]:
            with suppress(QueryError):  # The longer statement can exceed a limit of the gate.
                edited = with_edits_applied(names, edits, routes, context)
                names = edited if len(edited.parsed.series) == len(names.parsed.series) else names
    return names


def _local_template(
    names: Names,
    series: Sequence[Series],
    tenant: TenantId,
    rollups: Mapping[int, Sequence[Column]],
    moves: _Moves | None,
) -> Template:
    """Compile the SQL for an executor that has all shards."""
    parsed, columns = names.parsed, UsedColumns(names)
    placeholders = Placeholders(names)
    tables = [
        table_edit(scan.reference, placeholders.table(scan, rollups.get(n) or columns.of(scan)))
        for n, scan in enumerate(names.scans.values())
    ]
    text = SplicedText(parsed, [*parsed.edits, *tables])
    prefixes = [*names.own_prefixes(text, tenant)]
    text.edits.extend(prefixes)
    guards = guard_edits(series, text)
    ties = [*tie_edits(text, names)]
    text.edits.extend([*guards, *name_preserving_edits(parsed, [*prefixes, *guards, *ties])])
    text.edits.extend([*range_edits(text, names, placeholders)])
    text.edits.extend([*sort_edits(text, names, placeholders)])
    text.edits.extend([*period_literal_edits(text, names, placeholders)])
    if ties:
        text.edits.extend([*ties, *first_rows_edits(text, names, placeholders)])
    return placeholders.template(text.all(moves(text) if moves else ()))
