"""Describes an aggregating SELECT in terms that can be combined with those of other tiles.

A tile consists of its *source*, which is its FROM and WHERE clauses, of the keys and partial
aggregates that it computes from the source, and of expressions over those. Each key and partial
aggregate is named by a hash of its SQL. Two expressions over the same source therefore have the
same value if they have the same text, whichever statements they come from.
"""

from __future__ import annotations

import hashlib
import logging
from collections.abc import Callable, Hashable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import lru_cache, partial
from typing import Final, NamedTuple

from msgspec import Struct
from sqlglot import exp

from accel_dask.model.datasets.attributes import unquoted
from accel_dask.model.ids import TenantId
from accel_dask.model.routing import DatasetRoute
from accel_dask.query_planner.distribute.blocks import BlockReader
from accel_dask.query_planner.distribute.clauses import (
    NotMergeable,
    from_span,
    sort_elements,
    span_of,
    value_parts,
)
from accel_dask.query_planner.distribute.items import item_name
from accel_dask.query_planner.distribute.period_literals import period_edits
from accel_dask.query_planner.distribute.ranges import zone_edits
from accel_dask.query_planner.distribute.split import Printer, RewriteRejected
from accel_dask.query_planner.distribute.templates import Placeholders, Run, Template
from accel_dask.query_planner.distribute.ties import tie_breakers
from accel_dask.query_planner.distribute.two_phase import KEY, TwoPhaseAggregation
from accel_dask.query_planner.plan import Assignment, PlanContext
from accel_dask.query_planner.prune.bounds import unix_ticks
from accel_dask.query_planner.rollup.grains import BucketProof
from accel_dask.query_planner.rollup.periods import column_grains, typical_era
from accel_dask.sql.bind.columns import UsedColumns
from accel_dask.sql.bind.result_columns import is_by_all, ordered_by
from accel_dask.sql.bind.scopes import Names, SelectScope
from accel_dask.sql.cache import LockProvider, Memo
from accel_dask.sql.calls import calls_in, row_of
from accel_dask.sql.frontends.duckdb.implicit_names import name_preserving_edits
from accel_dask.sql.functions.table import GROUPING_FUNCTIONS
from accel_dask.sql.log_privacy import without_text
from accel_dask.sql.nodes import bare, clauses_of, count_of, opaque_part, unparenthesized
from accel_dask.sql.printers.duckdb import SplicedText, numbered_marks, table_edit
from accel_dask.sql.templates import SqlTemplate
from accel_dask.sql.tree import Values

log = logging.getLogger(__name__)

_MAX_COUNT: Final = 2**63 - 1
"""DuckDB rejects a larger LIMIT or OFFSET."""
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


@dataclass(frozen=True, slots=True, kw_only=True, eq=False)
class TileTemplate:
    """A compiled tile. It can be filled for any run with the same FROM clause and rollups."""

    source: Template
    """The FROM and WHERE clauses that an executor runs."""
    written_source: SqlTemplate
    """The same clauses with table names in place of shards."""
    from_clause: int
    """A hash of the FROM clause without its values, and of the columns of its tables."""
    rest: SqlTemplate
    """The statement without its source."""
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
    having: Template | None
    order: tuple[tuple[Template, str], ...]
    """Each expression in ORDER BY, with its direction and the position of NULLs."""
    offset: int
    limit: int | None
    size: int
    """The estimated memory of the template in bytes."""
    fixed: list[Tile] = field(default_factory=list)
    """The result of `fill`, if it is the same for all runs, as it is for most tiles."""

    def fill(self, run: Run) -> Tile:
        """Return the tile's SQL for the values and shards of `run`."""
        if self.fixed:
            return self.fixed[0]
        keys, partials = ([one.fill(run) for one in both] for both in (self.keys, self.partials))
        order = [(by.fill(run), direction) for by, direction in self.order]
        arguments = ", ".join([f"{by}, '{direction}'" for by, direction in order])
        sort_key = arguments and f"create_sort_key({arguments})"
        having = f"CAST({self.having.fill(run)} AS BOOLEAN)" if self.having else ""
        items, sorted_by = [item.fill(run) for item in self.items], [by for by, _ in order]
        tile = Tile(
            template=self,
            keys={_name(sql, n >= self.grouped): sql for n, sql in enumerate(keys)},
            partials={_name(sql): sql for sql in partials},
            grouping=frozenset(map(_name, keys[: self.grouped])),
            items=tuple(items),
            having=having,
            order=tuple(sorted_by),
            sort_key=sort_key,
            outputs=(*items, *sorted_by, *filter(None, (having, sort_key))),
        )
        # The placeholders in the outer expressions have negative slots, and stand for names only.
        outer = [*self.items, *[by for by, _ in self.order], *filter(None, [self.having])]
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

    condition: str
    """The WHERE clause, which the tiles of one page have in common."""
    run: Run
    template: Callable[[LockProvider], TileTemplate | None]
    """Returns the compiled tile, or None if there is none. It compiles inside the given lock."""


@lru_cache(maxsize=1024)
def _name(sql: str, is_argument: bool = False) -> str:
    prefix = "accel_distinct_" if is_argument else "accel_"
    return prefix + hashlib.blake2b(sql.encode(), digest_size=16).hexdigest()


class TileCompiler:
    """Compiles one statement as a tile, but only once it has occurred on a page. Thread-safe."""

    def __init__(self, names: Names | None, capacity: int) -> None:
        """Take a repeatable statement, and the number of combinations of rollups to keep."""
        self._condition = _condition(names) if names else None
        self._templates = Memo[Printer, TileTemplate | None](capacity)

    def candidate(
        self,
        printer: Printer,
        run: Run,
        values: Values,
        assignment: Assignment,
        context: PlanContext,
    ) -> Candidate | None:
        """Return a candidate if the statement aggregates, and one executor has it all in memory.

        `printer` and `run` can be those of a variant whose joins a rollup replaces. The statement's
        own `values` then keep it on the same page as the tiles without joins.
        """
        if self._condition is None or assignment.spread is not None or assignment.cold:
            return None
        compile_tile = partial(_template, printer, run, context)
        template = partial(self._templates.compute, printer, function=compile_tile)
        return Candidate(self._condition.fill(values), run, template)


def _template(printer: Printer, run: Run, context: PlanContext) -> TileTemplate | None:
    try:
        return _compile(printer.rebound(run.scans, context), run, context.tenant)
    except (NotMergeable, RewriteRejected, RecursionError):
        return None
    except Exception as error:  # The statement can run alone, so it must not fail.
        log.exception("Cannot compile a tile for sharing.", exc_info=without_text(error))
        return None


def _condition(names: Names) -> SqlTemplate | None:
    """Return the WHERE clause of a statement, or None if the statement does not aggregate."""
    select, text = names.parsed.tree, SplicedText(names.parsed, ())
    if not isinstance(select, exp.Select) or not names.scans:
        return None
    group, distinct, where = map(select.args.get, ("group", "distinct", "where"))
    if not (group or distinct or any(map(calls_in, select.expressions))):
        return None
    span = text.span(where) if where else None
    return SqlTemplate.parse(text.text[slice(*span)] if span else "")


def _compile(names: Names, run: Run, tenant: TenantId) -> TileTemplate:
    """Compile the statement `names`, which already reads the rollups of `run`.

    Raises:
        NotMergeable: If the statement cannot share a scan.
    """
    parsed, select = names.parsed, names.parsed.tree
    assert isinstance(select, exp.Select)
    text = SplicedText(parsed, [*parsed.edits, *numbered_marks(parsed)])
    prefixes = [*names.own_prefixes(text, tenant)]
    text.edits.extend([*prefixes, *name_preserving_edits(parsed, prefixes)])
    scope = SelectScope(select, names)
    grouping = BlockReader(text, names).grouping_keys(scope)
    start, from_end = from_span(select, text)
    end = span_of(where, text)[1] if (where := select.args.get("where")) else from_end
    _check(select, names, start, end)

    placeholders, used = Placeholders(names), UsedColumns(names)
    columns = [(scan, used.of(scan)) for scan in names.scans.values()]
    physical = SplicedText(parsed, text.edits)
    physical.edits.extend(table_edit(s.reference, placeholders.table(s, own)) for s, own in columns)
    physical.edits.extend(zone_edits(physical, names, placeholders))
    physical.edits.extend([*period_edits(physical, names, placeholders)])

    def name_of(default: str, sql: str) -> str:
        template = placeholders.template(sql)
        is_argument = default.startswith(KEY) and int(default[len(KEY) :]) >= len(grouping)
        return placeholders.add(lambda later: _name(template.fill(later), is_argument))

    phases = TwoPhaseAggregation(scope, grouping, physical, names, name_of)
    if phases.needs_branches or len(phases.keys) - len(grouping) > _MAX_DISTINCT:
        raise NotMergeable("the query has a percentile, or DISTINCT aggregates that need own scans")
    if phases.reads_aliases:
        raise NotMergeable("HAVING or ORDER BY has an expression of an alias")

    def merged(node: exp.Expr) -> Template:
        return placeholders.template(text.cut(*span_of(node, text), phases.edits))

    items = tuple(merged(bare(item)) for item in select.expressions)
    having, offset, limit = map(select.args.get, ("having", "offset", "limit"))
    tables = [(scan.route.table, scan.route.columns) for scan in names.scans.values()]
    return TileTemplate(
        source=placeholders.template(physical.cut(start, end)),
        written_source=SqlTemplate.parse(text.cut(start, end)),
        from_clause=hash((SqlTemplate.parse(text.cut(start, from_end)).pieces[::2], *tables)),
        rest=SqlTemplate.parse(text.text[:start] + text.text[end:]),
        columns={n: [column.name for column in own] for n, (_, own) in enumerate(columns)},
        key_columns=frozenset(_key_columns(phases.key_nodes, scope, names, run, placeholders)),
        keys=tuple(map(placeholders.template, phases.keys.values())),
        grouped=len(grouping),
        partials=tuple(map(placeholders.template, phases.partials.values())),
        names=tuple(unquoted(item_name(item, scope, text)) for item in select.expressions),
        items=items,
        having=merged(having.this) if having else None,
        order=tuple(_order(select, names, items, merged)),
        offset=(count_of(offset) if offset else 0) or 0,
        limit=count_of(limit) if limit else None,
        size=4 * len(parsed.text) + 512 * len(items),
    )


def _check(select: exp.Select, names: Names, start: int, end: int) -> None:
    """Check that each result row depends on one group only. `start` and `end` span the source."""
    parsed = names.parsed
    if select.args.get("with_") or opaque_part(select) or not names.bindings.is_complete:
        raise NotMergeable("the query has WITH, a collation, or columns that cannot be listed")
    if not parsed.calls.keys().isdisjoint(["approx_quantile", "approx_top_k"]):
        raise NotMergeable("the result of an aggregate depends on how the rows are divided")
    if parsed.series or any(not start <= mark.start < end for mark in parsed.marks):
        raise NotMergeable("the query has a series, or a parameter outside FROM and WHERE")
    for part in value_parts(select):
        if part.find(exp.Query, exp.Window):
            raise NotMergeable("the query has a subquery or a window function over its groups")
        if any(row.returns_rows for row in map(row_of, part.walk()) if row):
            raise NotMergeable("a function returns several rows")
        if not all((row := row_of(call)) and row.ignores_order for call in calls_in(part)):
            raise NotMergeable("an aggregate depends on the order of the rows")
    if any((count_of(one) or 0) > _MAX_COUNT for one in clauses_of(select, "limit", "offset")):
        raise NotMergeable("LIMIT or OFFSET is out of range")
    if not GROUPING_FUNCTIONS.isdisjoint(parsed.calls):
        raise NotMergeable("the query calls GROUPING")


def _order(
    select: exp.Select,
    names: Names,
    items: Sequence[Template],
    merged: Callable[[exp.Expr], Template],
) -> Iterator[tuple[Template, str]]:
    for ordered in sort_elements(select):
        by, flags = ordered.this, ordered.args
        direction = "DESC" if flags.get("desc") else "ASC"
        direction += " NULLS FIRST" if flags.get("nulls_first") else " NULLS LAST"
        positions = ordered_by(by, names.columns_of(select).order_names)
        is_name = id(by) in names.bindings.item_names
        if is_by_all(by):
            yield from ((item, direction) for item in items)
        elif len(positions) == 1 and 1 <= positions[0] <= len(items):
            yield items[positions[0] - 1], direction
        elif positions or is_name or not unparenthesized(by).find(exp.Column, exp.AggFunc):
            raise NotMergeable("ORDER BY has a constant or an ambiguous name")
        else:
            yield merged(by), direction
    yield from ((items[position - 1], "ASC NULLS LAST") for position in tie_breakers(select, names))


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
