"""The planner's entry points. The two phases of planning are described in `compiled`."""

from __future__ import annotations

from collections.abc import Hashable, Iterator
from contextlib import nullcontext, suppress
from typing import Final

from accel_dask.errors import QueryError
from accel_dask.model.counted import counted
from accel_dask.model.ids import TenantId
from accel_dask.model.routing import DatasetRoute, ExecutorRoute
from accel_dask.model.tenant import Quota
from accel_dask.query_planner.compiled import (
    CompiledQuery,
    NeedsOwnCompilation,
    NeedsWholeStatement,
    compile_query,
)
from accel_dask.query_planner.filters import Arguments, Split, split
from accel_dask.query_planner.plan import PartInput, PlanContext, QueryPlan
from accel_dask.query_planner.rollup.conditions import storable_parameters
from accel_dask.sql.bind.lineage import Lineage, lineage_of
from accel_dask.sql.bind.resolve import resolve
from accel_dask.sql.bind.scans import Scan
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.cache import LockProvider, StatementCache
from accel_dask.sql.frontends.duckdb.parse import parse
from accel_dask.sql.frontends.duckdb.statement import Statement
from accel_dask.sql.lexer.conjuncts import Part
from accel_dask.sql.lexer.fingerprint import Fingerprint
from accel_dask.sql.tree import Values

_BYTES_PER_NODE: Final = 1000
"""The estimated memory of a compiled statement for each node of its tree."""
MAX_DIVIDED_RUNS: Final = 100
"""After this many runs, combining a tile and its filters has cost as much as a compilation."""


def plan_query(
    sql: str | Statement,
    context: PlanContext,
    cache: StatementCache | None = None,
    compile_lock: LockProvider = nullcontext,
) -> QueryPlan:
    """Return the plan for `sql`.

    The statement is compiled only if `cache` has no compilation for it, or for its tile and its
    filters. Compiling happens inside `compile_lock`, with which the caller can limit how many
    statements are compiled at once.

    Raises:
        QueryError: If the statement is invalid, is not allowed, or refers to an unknown table.
        NotResident: If no executor can run it at the moment.
    """
    statement = Statement(sql) if isinstance(sql, str) else sql
    fingerprint = statement.fingerprint
    found = _cached(fingerprint, context, cache)
    if not found and cache and (parts := _in_parts(statement, context, cache, compile_lock)):
        tile, routes, arguments = parts
        with suppress(NeedsOwnCompilation, NeedsWholeStatement):
            return tile.plan(statement.text, arguments, routes, context, compile_lock)
    query, routes = found or compiled(statement, context, cache, compile_lock)
    arguments = Arguments(fingerprint.text, query.assumptions.with_derived(fingerprint.literals))
    try:
        return query.plan(statement.text, arguments, routes, context, compile_lock)
    except NeedsOwnCompilation:
        return plan_query(statement, context, cache, compile_lock)


def compiled_tile(
    statement: Statement, context: PlanContext, cache: StatementCache, compile_lock: LockProvider
) -> tuple[CompiledQuery, tuple[DatasetRoute, ...]]:
    """Return the same as `compiled`, but the compilation can lack the statement's filters.

    Raises:
        QueryError, NotResident: See `compiled`.
    """
    return (
        _cached(statement.fingerprint, context, cache)
        or _in_parts(statement, context, cache, compile_lock)
        or compiled(statement, context, cache, compile_lock)
    )[:2]


def divided(
    statement: Statement, context: PlanContext, cache: StatementCache, compile_lock: LockProvider
) -> Split | None:
    """Divide `statement` into a tile and its filters, or return None if it has no simple filter.

    Raises:
        NotResident: If one of its datasets has no epoch that is ready.
    """

    def is_filter(part: Part) -> bool:
        query, routes, _ = _compiled_part(statement, context, cache, compile_lock, part)
        if query is None or query.filter is None:
            return False
        # A rollup is matched with these conditions, so they belong to the tile.
        storable = storable_parameters(query.names, routes).keys() & query.filter.sql.slots
        return not (query.filter.is_period(routes) or storable)

    whole = statement.fingerprint
    parts = cache.get(Split, _inputs(context), whole)
    if parts is None and (parts := split(statement.conjuncts, is_filter)):
        cache.put(parts, _inputs(context), whole, (), 4 * len(whole.text))
    return parts


def _compiled_part(
    statement: Statement,
    context: PlanContext,
    cache: StatementCache,
    compile_lock: LockProvider,
    part: Part,
) -> tuple[CompiledQuery | None, tuple[DatasetRoute, ...], Values]:
    own = part.of(statement.fingerprint)
    try:
        query, routes = _cached(own, context, cache) or compiled(
            statement.part(part, context.tenant, context.quota), context, cache, compile_lock
        )
    except QueryError:  # Only the whole statement gives the right position and priority.
        return None, (), ()
    return query, routes, query.assumptions.with_derived(own.literals)


def _in_parts(
    statement: Statement, context: PlanContext, cache: StatementCache, compile_lock: LockProvider
) -> tuple[CompiledQuery, tuple[DatasetRoute, ...], Arguments] | None:
    """Compile the tile and the filters of `statement`, or return None to compile it whole."""
    parts = divided(statement, context, cache, compile_lock)
    if parts is None or next(parts.runs) >= MAX_DIVIDED_RUNS:
        return None
    filters = []
    for place, part in parts.filters:
        # Dividing has compiled the filters. If one is missing, a fixed literal in FROM has probably
        # changed, and compiling the whole statement is cheaper than compiling all of them again.
        own = part.of(statement.fingerprint)
        if (alone := _entry(own, context, cache)[0]) and alone.routes(context) is None:
            alone, _, _ = _compiled_part(statement, context, cache, compile_lock, part)
        if alone is None or alone.filter is None:
            return None
        filters.append((place, alone.filter, alone.assumptions.with_derived(own.literals)))
    tile, routes, values = _compiled_part(statement, context, cache, compile_lock, parts.tile)
    if tile is None or any((p.literal, f.sources) not in tile.filter_places for p, f, _ in filters):
        return None
    return tile, routes, Arguments(statement.fingerprint.text, values, filters)


def compiled(
    statement: Statement,
    context: PlanContext,
    cache: StatementCache | None = None,
    compile_lock: LockProvider = nullcontext,
) -> tuple[CompiledQuery, tuple[DatasetRoute, ...]]:
    """Return the compilation of `statement` and the routes of its tables; see `plan_query`.

    Raises:
        QueryError: If the statement is invalid, is not allowed, or refers to an unknown table.
        NotResident: If one of its datasets has no epoch that is ready.
    """
    fingerprint = statement.fingerprint
    if found := _cached(fingerprint, context, cache):
        return found
    with compile_lock():
        # Another thread may have compiled the statement while this one waited.
        if found := _cached(fingerprint, context, cache):
            return found
        query = compile_query(statement, context)
    parsed = query.names.parsed
    if cache is not None:
        size = _BYTES_PER_NODE * query.nodes + 4 * len(parsed.text)
        cache.put(query, _entry(fingerprint, context, cache)[1], fingerprint, parsed.fixed, size)
    return query, resolve(parsed, context.tenant, context.routing)


def _inputs(context: PlanContext) -> Hashable:
    return context.tenant, context.has_definitions


def _entry(
    fingerprint: Fingerprint, context: PlanContext, cache: StatementCache
) -> tuple[CompiledQuery | None, Hashable]:
    """Return the compilation whose assumptions hold, or None, and its key in the cache."""
    inputs = _inputs(context)
    while (query := cache.get(CompiledQuery, inputs, fingerprint)) and (
        difference := query.assumptions.violated_by(fingerprint.literals)
    ):
        inputs = inputs, difference
    return query, inputs


def _cached(
    fingerprint: Fingerprint, context: PlanContext, cache: StatementCache | None
) -> tuple[CompiledQuery, tuple[DatasetRoute, ...]] | None:
    query = _entry(fingerprint, context, cache)[0] if cache else None
    if query is None or (routes := query.routes(context)) is None:
        return None
    return query, routes


def shards_to_read(
    statement: Statement,
    context: PlanContext,
    cache: StatementCache | None = None,
    compile_lock: LockProvider = nullcontext,
) -> tuple[Scan, ...]:
    """Return the scans of `statement` with their shards, without checking limits or executors.

    Raises:
        QueryError, NotResident: See `plan_query`.
    """
    query, routes = compiled(statement, context, cache, compile_lock)
    values = query.assumptions.with_derived(statement.fingerprint.literals)
    return tuple(query.scans(routes, Arguments(statement.text, values), context)[0])


def result_lineage(statement: Statement, context: PlanContext) -> Lineage:
    """Return the dataset columns that each result column of `statement` is copied from.

    Raises:
        QueryError, NotResident: See `plan_query`.
    """
    parsed = statement.parsed(context.tenant, context.quota)
    routes = zip(parsed.tables, resolve(parsed, context.tenant, context.routing), strict=True)
    return lineage_of(Names(parsed, (Scan(reference=t, route=r, shards=()) for t, r in routes)))


def warm_up() -> None:
    """Parse a sample statement to initialize the parser.

    The first parse in a process is a hundred times slower than later ones, and would otherwise
    delay a user's query.
    """
    parse("WITH a AS (SELECT x FROM t) SELECT count(*) FROM a GROUP BY x", TenantId("a"), Quota())


def explain(plan: QueryPlan, advice: str = "") -> str:
    """Return a readable description of the plan, step by step.

    `advice` is the result of `why_no_rollup`. It replaces the shorter notes on unused rollups.
    """
    limits = plan.limits
    lines = [f"tenant {plan.tenant}"]
    lines += [
        f"prune: {used.dataset_id}@{used.epoch} (snapshot {used.snapshot_id}): reads "
        f"{used.shards} of {used.total_shards} shards"
        + (f", {used.cold_shards} of them cold" if used.cold_shards else "")
        for used in plan.datasets
    ]
    notes = [note for note in plan.rollups if not (advice and note.startswith(("none:", "none ")))]
    lines += [f"rollup: {note}" for note in (*notes, advice) if note]
    lines += [
        f"bound: {plan.verdict}",
        (
            f"limits: {limits.deadline_ms} ms, {limits.max_cpu_ms:,} ms of CPU, "
            f"{limits.max_result_rows:,} result rows and {limits.max_result_bytes:,} bytes, "
            f"{limits.max_scan_rows:,} rows and {limits.max_scan_bytes:,} bytes scanned, "
            f"{limits.max_cold_scan_bytes:,} bytes read cold, "
            f"{limits.max_gather_rows:,} rows and {limits.max_gather_bytes:,} bytes gathered"
        ),
    ]
    lines += [f"plan: {reason}" for reason in plan.reasons]
    for number, fragment in enumerate(plan.fragments, 1):
        for round_ in range(max((one.round + 1 for one in fragment.inputs), default=0)):
            for source in (source for source in fragment.inputs if source.round == round_):
                lines += _input_lines(source)
            for step in (step for step in fragment.steps if step.round == round_):
                lines += [f"step {step.name}: {step.because}", f"  {step.sql}"]
        where = _places(fragment.candidates)
        lines += [f"fragment {number} ({fragment.kind}) on {where}:", f"  {fragment.sql}"]
    return "\n".join(lines)


def _input_lines(source: PartInput) -> Iterator[str]:
    notes = [counted(len(source.parts), "part")]
    if source.round:
        notes.append(f"round {source.round + 1}")
    if source.divided:
        notes.append(f"each only if {source.divided} has rows for it")
    if source.rows is not None:
        notes.append(f"at most {source.rows:,} rows")
    if source.enough_rows is not None:
        notes.append(f"complete after any {counted(source.enough_rows, 'row')}")
    yield f"input {source.name}: {', '.join(notes)}"
    for part in source.parts:
        yield f"  part ({part.kind}) on {_places(part.candidates)}:"
        yield f"    {part.sql}"


def _places(executors: tuple[ExecutorRoute, ...]) -> str:
    return ", ".join(executor.label for executor in executors)
