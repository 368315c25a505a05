"""Describes an aggregating SELECT in terms that can be combined with those of other tiles.

A tile consists of its *source*, which is its FROM clause, of the conditions in WHERE, of the keys
and partial aggregates that it computes from those rows, and of expressions over those. Each key and
partial aggregate is named by a hash of its SQL. Two expressions over the same rows therefore have
the same value if they have the same text, whichever statements they come from.
"""

from __future__ import annotations

import hashlib
import logging
from collections.abc import Callable, Hashable, Iterator, Mapping, Sequence, Set
from dataclasses import dataclass, field
from functools import lru_cache, partial
from typing import Final, NamedTuple

from msgspec import Struct
from msgspec.structs import replace
from sqlglot import exp

from accel_dask.errors import QueryError
from accel_dask.model.ids import DatasetId, TenantId
from accel_dask.model.names import folded, quoted
from accel_dask.model.routing import DatasetRoute
from accel_dask.query_planner.distribute.blocks import BlockReader
from accel_dask.query_planner.distribute.clauses import (
    NotMergeable,
    from_span,
    span_of,
    value_parts,
)
from accel_dask.query_planner.distribute.ranges import zone_edits
from accel_dask.query_planner.distribute.split import Printer, RewriteRejected, with_edits_applied
from accel_dask.query_planner.distribute.templates import Placeholders, Run, Template
from accel_dask.query_planner.distribute.two_phase import KEY, TwoPhaseAggregation
from accel_dask.query_planner.filters import Arguments
from accel_dask.query_planner.plan import Assignment, PlanContext
from accel_dask.query_planner.prune.bounds import unix_ticks
from accel_dask.query_planner.rollup.grains import BucketProof
from accel_dask.query_planner.rollup.periods import column_grains, typical_era
from accel_dask.query_planner.sharing.aliases import positional_edits
from accel_dask.query_planner.sharing.conditions import (
    Conjunct,
    WhereClause,
    conjunct,
    conjunct_nodes,
    filled,
)
from accel_dask.query_planner.sharing.results import (
    column_names,
    grouping_select,
    limit_and_offset,
    result_of,
)
from accel_dask.sql.bind.columns import UsedColumns
from accel_dask.sql.bind.scans import Scan
from accel_dask.sql.bind.scopes import Names, SelectScope
from accel_dask.sql.cache import LockProvider, Memo
from accel_dask.sql.calls import calls_and_columns, calls_in, row_of
from accel_dask.sql.frontends.duckdb.implicit_names import name_preserving_edits
from accel_dask.sql.functions.table import GROUPING_FUNCTIONS
from accel_dask.sql.log_privacy import without_text
from accel_dask.sql.nodes import clauses_of, opaque_part
from accel_dask.sql.printers.duckdb import SplicedText, table_edit
from accel_dask.sql.templates import SqlTemplate

log = logging.getLogger(__name__)

_MAX_DISTINCT: Final = 2


class KeyColumn(NamedTuple):
    """A column on which a grouping key depends."""

    table: int
    """The index of the column's table in the source, or -1 if it is unknown."""
    name: str
    grain: str = ""
    """For a time column, the longest unit of time within which the key is constant."""


class Tile(Struct, frozen=True, kw_only=True):
    """The SQL of a tile in one run."""

    template: TileTemplate
    keys: Mapping[str, str]
    """The SQL of each key by its name. The argument of a DISTINCT aggregate is a key too.

    Such an argument has another name than an equal grouping key, which is NULL in other tiles.
    """
    partials: Mapping[str, str]
    """The SQL of each partial aggregate by its name."""
    grouping: frozenset[str]
    """The names of the keys that the tile groups by."""
    items: tuple[str, ...]
    """The select list. This and the remaining expressions read `keys` and `partials`."""
    having: str
    order: tuple[str, ...]
    """The expressions in ORDER BY, followed by those that break ties."""
    sort_key: str
    """An expression whose bytes have the order that ORDER BY prescribes, or ''."""
    outputs: tuple[str, ...]
    """All the expressions that a shared scan must compute for the tile."""
    conditions: frozenset[str] = frozenset()
    """The SQL of the `TileTemplate.conjuncts`."""
    filtered: Mapping[int, Sequence[str]] = {}
    """See `Run.filtered`."""


@dataclass(frozen=True, slots=True, kw_only=True, eq=False)
class TileTemplate:
    """A compiled tile. It can be filled for any run with the same FROM clause and rollups."""

    source: Template
    """The FROM clause that an executor runs, and a WHERE clause without the `conjuncts`."""
    written_source: SqlTemplate
    """The same clauses with table names in place of shards."""
    conjuncts: Sequence[Conjunct]
    """The conjuncts of WHERE whose SQL depends only on literals. Other tiles can lack them."""
    from_clause: int
    """A hash of the FROM clause without its values, and of the columns of its tables."""
    rest: SqlTemplate
    """The statement without FROM and WHERE."""
    columns: Mapping[int, Sequence[str]]
    """The columns that the tile reads, by the index of their table."""
    key_columns: frozenset[KeyColumn]
    keys: tuple[Template, ...]
    grouped: int
    """The number of leading `keys` that the tile groups by."""
    partials: tuple[Template, ...]
    names: tuple[str, ...]
    """The names of the result columns."""
    items: tuple[Template, ...]
    unused: tuple[Template, ...]
    having: Template | None
    order: tuple[tuple[Template, str], ...]
    """Each expression in ORDER BY, with its direction and the position of NULLs."""
    can_fail: bool
    """See `Result.can_fail`."""
    offset: int
    limit: int | None
    size: int
    """The estimated memory of the template in bytes."""
    fixed: list[Tile] = field(default_factory=list)
    """The tile without its conditions, if it is the same for all runs, as it is for most tiles."""

    def fill(self, run: Run, conditions: frozenset[str]) -> Tile:
        """Return the tile's SQL for the values and shards of `run`."""
        tile = self.fixed[0] if self.fixed else self._without_conditions(run)
        return replace(tile, conditions=conditions, filtered=run.filtered)

    def _without_conditions(self, run: Run) -> Tile:
        keys, partials = ([one.fill(run) for one in both] for both in (self.keys, self.partials))
        order = [(by.fill(run), direction) for by, direction in self.order]
        arguments = ", ".join([f"{by}, '{direction}'" for by, direction in order])
        sort_key = arguments and f"create_sort_key({arguments})"
        having = f"CAST({self.having.fill(run)} AS BOOLEAN)" if self.having else ""
        items, sorted_by = [item.fill(run) for item in self.items], [by for by, _ in order]
        unused = [one.fill(run) for one in self.unused]
        tile = Tile(
            template=self,
            keys={_name(sql, n >= self.grouped): sql for n, sql in enumerate(keys)},
            partials={_name(sql): sql for sql in partials},
            grouping=frozenset(map(_name, keys[: self.grouped])),
            items=tuple(items),
            having=having,
            order=tuple(sorted_by),
            sort_key=sort_key,
            outputs=(*items, *sorted_by, *filter(None, (having, sort_key)), *unused),
        )
        # The placeholders in the outer expressions have negative slots, and stand for names only.
        outer = [*self.items, *self.unused, *[by for by, _ in self.order]]
        outer += filter(None, [self.having])
        has_values = any(slot >= 0 for one in outer for slot in one.sql.slots)
        if not (has_values or any(one.sql.slots for one in (*self.keys, *self.partials))):
            self.fixed.append(tile)
        return tile

    def identity(self, run: Run) -> Hashable:
        """Return a value that is equal for the runs of a tile with different WHERE clauses."""
        return self.from_clause, self.rest.fill(run.values)

    def source_key(self, run: Run) -> Hashable:
        """Return a value that is equal for two runs only if their sources have the same rows."""
        reads = [
            (scan.route.epoch, *shards, (edges := scan.edges) and (edges.buckets, edges.source("")))
            for scan, shards in zip(run.scans, run.shards, strict=True)
        ]
        return self.written_source.fill(run.values), *reads, *[one.implied for one in run.scans]


class Candidate(Struct, frozen=True):
    """A run of a statement that might share a scan. Creating it costs almost nothing."""

    period: tuple[str, ...]
    """The conjuncts of WHERE that read a time. The tiles of one page have them in common."""
    conditions: frozenset[str]
    """The other conjuncts, as the statement has them before any rollup is chosen."""
    shape: int
    """A hash of the statement without WHERE and without its values."""
    selectivity: Callable[[Set[str]], float]
    """Estimates the fraction of the rows that WHERE would select without some `conditions`."""
    run: Run
    arguments: Arguments
    """The values and filters of `run`."""
    template: Callable[[LockProvider], TileTemplate | None]
    """Returns the compiled tile, or None if there is none. It compiles inside the given lock."""
    joins: int
    """The `WhereClause.from_clause` if a rollup replaces a join that can have a row policy, or 0.

    Tiles with other joins read that rollup without the policy. They must neither share a scan with
    this tile nor predict it.
    """

    @property
    def dataset(self) -> DatasetId:
        """The first dataset that the run reads."""
        return self.run.datasets[0].route.dataset_id

    def tile(self, template: TileTemplate) -> Tile:
        """Return the tile of this run."""
        return template.fill(self.run, filled(template.conjuncts, self.arguments, self.run.values))


@lru_cache(maxsize=1024)
def _name(sql: str, is_argument: bool = False) -> str:
    prefix = "accel_distinct_" if is_argument else "accel_"
    return prefix + hashlib.blake2b(sql.encode(), digest_size=16).hexdigest()


class TileCompiler:
    """Compiles one statement as a tile, but only once it has occurred on a page. Thread-safe."""

    def __init__(self, names: Names | None, capacity: int) -> None:
        """Take a repeatable statement, and the number of combinations of rollups to keep."""
        found = _where_and_shape(names) if names else None
        self._where: WhereClause | None = found[0] if found else None
        self._shape = found[1] if found else 0
        self._templates = Memo[Printer, TileTemplate | None](capacity)

    def candidate(
        self,
        printer: Printer,
        run: Run,
        own: Arguments,
        statement: tuple[Sequence[Scan], Arguments],
        assignment: Assignment,
        context: PlanContext,
    ) -> Candidate | None:
        """Return a candidate if the statement aggregates, and one executor has it all in memory.

        `printer`, `run` and `own` can be those of a variant whose joins a rollup replaces. The
        scans and arguments of the `statement` then keep it on the page of the tiles without joins.
        """
        if (where := self._where) is None or assignment.spread is not None or assignment.cold:
            return None
        scans, arguments = statement
        printed = run.values if own is arguments else arguments.printed()
        compile_tile = partial(_template, printer, run, context)
        may_have_policy = context.has_definitions and len(run.scans) < len(scans)
        return Candidate(
            period=tuple([one.fill(printed) for one in where.period]),
            conditions=filled(where.others, arguments, printed),
            shape=self._shape,
            selectivity=partial(where.selectivity, scans, arguments),
            run=run,
            arguments=own,
            template=partial(self._templates.compute, printer, function=compile_tile),
            joins=where.from_clause if may_have_policy else 0,
        )


def _template(printer: Printer, run: Run, context: PlanContext) -> TileTemplate | None:
    try:
        return _compile(printer.rebound(run.scans, context), run, context)
    except NotMergeable, QueryError, RewriteRejected, RecursionError:
        return None
    except Exception as error:  # The statement can run alone, so it must not fail.
        log.exception("Cannot compile a tile for sharing.", exc_info=without_text(error))
        return None


def _where_and_shape(names: Names) -> tuple[WhereClause, int] | None:
    """Return the WHERE clause and `Candidate.shape`, unless the statement is no tile."""
    if (select := grouping_select(names)) is None:
        return None
    text, where = SplicedText(names.parsed), select.args.get("where")
    try:
        start, end = span_of(where, text) if where else (0, 0)
        rest = SqlTemplate.parse(text.text[:start] + text.text[end:])
        return WhereClause(select, names), hash(rest.pieces[::2])
    except NotMergeable:
        return None


def _scope_and_text(names: Names, tenant: TenantId) -> tuple[SelectScope, SplicedText]:
    parsed = names.parsed
    if (select := grouping_select(names)) is None:
        raise NotMergeable("the query does not aggregate")
    text = SplicedText(parsed, parsed.edits)
    prefixes = [*names.own_prefixes(text, tenant)]
    text.edits.extend([*prefixes, *name_preserving_edits(parsed, prefixes)])
    return SelectScope(select, names), text


def _compile(names: Names, run: Run, context: PlanContext) -> TileTemplate:
    """Compile the statement `names`, which already reads the rollups of `run`.

    Raises:
        NotMergeable, QueryError: If the statement cannot share a scan.
    """
    scope, text = _scope_and_text(names, context.tenant)
    result_names = column_names(scope.select, names, text)
    if edits := [*positional_edits(scope, text)]:
        edits += name_preserving_edits(names.parsed, edits)
        names = with_edits_applied(names, edits, [scan.route for scan in run.scans], context)
        scope, text = _scope_and_text(names, context.tenant)
    parsed, select = names.parsed, scope.select
    grouping = BlockReader(text, names).grouping_keys(scope)
    start, from_end = from_span(select, text)
    end = span_of(where, text)[1] if (where := select.args.get("where")) else from_end
    _check(select, names, start, end)

    placeholders, used = Placeholders(names), UsedColumns(names)
    columns = [(scan, used.of(scan)) for scan in names.scans.values()]
    physical = SplicedText(parsed, text.edits)
    physical.edits.extend(table_edit(s.reference, placeholders.table(s, own)) for s, own in columns)
    physical.edits.extend(zone_edits(physical, names, placeholders))
    separate, in_source = list[Conjunct](), list[tuple[int, int]]()
    for node in conjunct_nodes(select, physical):
        span = span_of(node, text)
        if node.find(exp.Placeholder) or placeholders.template(physical.cut(*span)).writers:
            in_source.append(span)
        else:
            separate.append(conjunct(node, physical))

    def source(of: SplicedText) -> str:
        where = " AND ".join([f"({of.cut(*span)})" for span in in_source]) or "true"
        return f"{of.cut(start, from_end)} WHERE {where}"

    def name_of(default: str, sql: str) -> str:
        template = placeholders.template(sql)
        is_argument = default.startswith(KEY) and int(default[len(KEY) :]) >= len(grouping)
        return placeholders.add(lambda later: _name(template.fill(later), is_argument))

    phases = TwoPhaseAggregation(scope, grouping, physical, names, name_of)
    if phases.needs_branches or len(phases.keys) - len(grouping) > _MAX_DISTINCT:
        raise NotMergeable("the query has a percentile, or DISTINCT aggregates that need own scans")
    if phases.reads_aliases:
        raise NotMergeable("HAVING or ORDER BY has an expression of an alias")

    result, (limit, offset) = result_of(select, names, text, phases.edits), limit_and_offset(names)
    written = SplicedText(parsed, text.edits)
    written.edits.extend(table_edit(one, quoted(folded(one.table))) for one in parsed.tables)
    tables = [(scan.route.table, scan.route.columns) for scan in names.scans.values()]
    return TileTemplate(
        source=placeholders.template(source(physical)),
        written_source=SqlTemplate.parse(source(written)),
        conjuncts=separate,
        from_clause=hash((SqlTemplate.parse(written.cut(start, from_end)).pieces[::2], *tables)),
        rest=SqlTemplate.parse(text.text[:start] + text.text[end:]),
        columns={n: [column.name for column in own] for n, (_, own) in enumerate(columns)},
        key_columns=frozenset(_key_columns(phases.key_nodes, scope, names, run, placeholders)),
        keys=tuple(map(placeholders.template, phases.keys.values())),
        grouped=len(grouping),
        partials=tuple(map(placeholders.template, phases.partials.values())),
        names=result_names,
        items=tuple(map(placeholders.template, result.items)),
        unused=tuple(map(placeholders.template, result.unused)),
        having=placeholders.template(result.having) if result.having else None,
        order=tuple([(placeholders.template(by), direction) for by, direction in result.order]),
        can_fail=result.can_fail,
        offset=offset,
        limit=limit,
        size=4 * len(parsed.text) + 512 * len(result.items),
    )


def _check(select: exp.Select, names: Names, start: int, end: int) -> None:
    """Check that the groups can be merged from finer ones. `start` and `end` span the source."""
    parsed = names.parsed
    if select.args.get("with_") or opaque_part(select) or not names.bindings.is_complete:
        raise NotMergeable("the query has WITH, a collation, or columns that cannot be listed")
    if not parsed.calls.keys().isdisjoint(["approx_quantile", "approx_top_k"]):
        raise NotMergeable("the result of an aggregate depends on how the rows are divided")
    if parsed.series or any(not start <= mark.start < end for mark in parsed.marks):
        raise NotMergeable("the query has a series, or a parameter outside FROM and WHERE")
    calls = [call for part in value_parts(select) for call in calls_in(part)]
    if not all((row := row_of(call)) and row.ignores_order for call in calls):
        raise NotMergeable("an aggregate depends on the order of the rows")
    if not GROUPING_FUNCTIONS.isdisjoint(parsed.calls):
        raise NotMergeable("the query calls GROUPING")
    if any(group.args.get("all") for group in clauses_of(select, "group")):
        for found in map(calls_and_columns, select.expressions):
            if len({isinstance(node, exp.Column) for node in found}) > 1:
                raise NotMergeable("GROUP BY ALL rejects an item with a column beside an aggregate")


def _key_columns(
    keys: Sequence[exp.Expr], scope: SelectScope, names: Names, run: Run, placeholders: Placeholders
) -> Iterator[KeyColumn]:
    for node in (node for key in keys for node in key.find_all(exp.Column)):
        found = names.bindings.find(node)
        origins = found[0].columns[found[1]].origins if found else ()
        if not origins:
            yield KeyColumn(-1, node.name)
            continue
        scan, column = names.at(origins[0].place)
        route = run.datasets[table := placeholders.index(scan)].route
        yield KeyColumn(table, column.name, _grain(node, column.name, route, scope, names))


def _grain(
    node: exp.Column, name: str, route: DatasetRoute, scope: SelectScope, names: Names
) -> str:
    """Return the coarsest grain of the column `name` that determines the key around `node`."""
    known = [one.name for one in route.columns]
    if name not in known or not (grains := column_grains(route, index := known.index(name))):
        return ""

    def is_column(other: exp.Column) -> bool:
        return scope.resolve(other) == scope.resolve(node)

    facts = names, is_column, typical_era(route, index), unix_ticks(route, index)
    return next((one for one in grains[::-1] if BucketProof(one, *facts).covers(node)), "")
