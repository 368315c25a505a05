"""Compiles the simple filters of a statement apart from the rest, which is called its tile.

A dashboard sends each tile with many combinations of filters. If a filter is compiled once for all
statements with the same FROM clause, the costs of tiles and filters add instead of multiplying. In
the tile, a parameter takes the place of the filters. In each run, they contribute their conditions
to pruning, their columns to the choice of a rollup, and their SQL as the parameter's value.

The filters can also be in a subquery or CTE, or read one. The tile and the filter are then compared
after their subqueries have been pulled up. Both must have become a SELECT from the same tables.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import count, starmap
from typing import Final, NamedTuple

from sqlglot import exp

from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.names import folded, quoted
from accel_dask.model.routing import DatasetRoute
from accel_dask.query_planner.prune.bounds import unix_columns
from accel_dask.query_planner.prune.shards import Pruning
from accel_dask.sql.bind.scans import Scan
from accel_dask.sql.bind.scopes import Names, SelectScope
from accel_dask.sql.calls import is_simple_in_filter
from accel_dask.sql.functions.table import SESSION_WORDS
from accel_dask.sql.lexer.conjuncts import Conjuncts, Part
from accel_dask.sql.nodes import clauses_of, conditions_of, conjuncts_of, unparenthesized
from accel_dask.sql.printers.duckdb import SplicedText
from accel_dask.sql.rewrites.optional_filters import has_optional_filters
from accel_dask.sql.rewrites.pull_up import required_span
from accel_dask.sql.templates import SqlTemplate
from accel_dask.sql.tree import Edit, ParsedQuery, Values, parameter_of
from accel_dask.sql.types import Kind, Type

_MAX_CONJUNCTS: Final = 16
_KINDS: Final = frozenset([Kind.BOOLEAN, Kind.INTEGER, Kind.DECIMAL, Kind.FLOAT, Kind.TEXT])
"""Dates and times are excluded, because rollup matching needs their conditions in the tile."""

Sources = tuple[tuple[str, str], ...]
"""The name and the alias of each table in a FROM clause."""


class Filter(NamedTuple):
    """A compiled conjunct that can be added to any tile with the same FROM clause."""

    sql: SqlTemplate
    by_position: SqlTemplate
    """The SQL without outer parentheses, and with `column_by_position` for each column."""
    pruning: Pruning
    columns: tuple[tuple[int, str], ...]
    """The index of the table and the name of each column that it reads."""
    names: Names
    """The statement that it was compiled in; see `Conjuncts.alone`."""
    condition: exp.Expr
    sources: Sources
    is_cheap: bool = False
    """See `Estimator.needs_no_optimizer`."""

    def is_period(self, routes: Sequence[DatasetRoute]) -> bool:
        """Return whether it is a range of Unix times, which belongs to the tile; see `_KINDS`."""
        is_unix = any(name in routes[table].derive(unix_columns) for table, name in self.columns)
        return is_unix and not isinstance(self.condition.unnest(), exp.EQ | exp.In)

    def moved(self, places: Mapping[tuple[int, str], tuple[int, str]], target: Names) -> Filter:
        """Return the filter for the statement `target`, which has the columns at other `places`."""
        columns, tables = tuple(map(places.__getitem__, self.columns)), target.parsed.tables
        own = [f"{quoted(tables[n].node.alias_or_name)}.{quoted(name)}" for n, name in columns]
        return self._replace(
            sql=_with_columns(self.condition, self.names, own),
            by_position=_by_position(self.condition, self.names, columns),
            columns=columns,
        )


def table_by_position(table: int) -> str:
    """Return the alias that a shared scan gives the table with the index `table`."""
    return f"accel_table_{table}"


def column_by_position(table: int, name: str) -> str:
    """Return the SQL with which a shared scan refers to a column."""
    return f"{table_by_position(table)}.{quoted(folded(name))}"


def _by_position(
    condition: exp.Expr, names: Names, columns: Iterable[tuple[int, str]]
) -> SqlTemplate:
    return _with_columns(unparenthesized(condition), names, starmap(column_by_position, columns))


def _with_columns(condition: exp.Expr, names: Names, columns: Iterable[str]) -> SqlTemplate:
    """Return `condition` with the SQL in `columns` for its column references."""
    spans = map(required_span, condition.find_all(exp.Column))
    edits = [
        Edit(start=a, end=b, replacement=sql) for (a, b), sql in zip(spans, columns, strict=True)
    ]
    return SqlTemplate.parse(SplicedText(names.parsed, edits).cut(*required_span(condition)))


class Place(NamedTuple):
    """Where a filter belongs in its tile."""

    literal: int
    """The index of the tile's literal that stands for the filter."""
    separator: str
    """The AND before the filter, if the literal also stands for the previous filter."""


class Split(NamedTuple):
    """How the statements with one fingerprint are divided into a tile and its filters."""

    tile: Part
    filters: tuple[tuple[Place, Part], ...]
    replaced: Mapping[int, SqlTemplate]
    """The SQL that each placeholder of the tile stands for, by the index of its literal."""
    runs: Iterator[int]
    """Counts the statements that were divided."""

    def values(self, literals: Values) -> Values:
        """Return the SQL for the tile's literals that turns the tile into the whole statement."""
        return [
            self.replaced[place].fill(literals) if number is None else literals[number]
            for place, number in enumerate(self.tile.literals)
        ]


class Arguments(NamedTuple):
    """What one run supplies to a compiled statement."""

    text: str
    """The whole statement, without comments."""
    values: Values
    """The values of the compiled statement's literals. A filter's placeholder has the value 1."""
    filters: Sequence[tuple[Place, Filter, Values]] = ()
    """Each filter, with the values of its own literals."""

    def printed(self) -> Values:
        """Return the `values` with the SQL of the filters in their places."""
        sql: dict[int, str] = {}
        for (number, separator), found, values in self.filters:
            sql[number] = sql.get(number, "") + separator + found.sql.fill(values)
        return [sql.get(n, value) for n, value in enumerate(self.values)] if sql else self.values

    def columns(self) -> dict[int, list[str]]:
        """Return the names of the columns that the filters read, by the index of their table."""
        columns: dict[int, list[str]] = {}
        for _, found, _ in self.filters:
            for table, name in found.columns:
                columns.setdefault(table, []).append(name)
        return columns


def split(conjuncts: Conjuncts, is_filter: Callable[[Part], bool]) -> Split | None:
    """Divide a statement into a tile and the conjuncts for which `is_filter` holds, if any."""
    if not 1 < len(conjuncts.spans) <= _MAX_CONJUNCTS:
        return None
    runs: list[tuple[int, int]] = []
    filters = []
    for number in range(len(conjuncts.spans)):
        part = conjuncts.alone(number)
        if part is None or not is_filter(part):
            continue
        # One placeholder stands for adjacent filters, so that their number does not matter.
        separator = conjuncts.connective(runs[-1][1], number) if runs else ""
        if separator:
            runs[-1] = runs[-1][0], number
        else:
            runs.append((number, number))
        filters.append((len(runs) - 1, separator, part))
    if not runs:
        return None
    tile = conjuncts.without(runs)
    places = [place for place, number in enumerate(tile.literals) if number is None]
    return Split(
        tile,
        tuple((Place(places[run], gap), part) for run, gap, part in filters),
        {place: conjuncts.template(*run) for place, run in zip(places, runs, strict=True)},
        count(),
    )


def filter_of(names: Names) -> Filter | None:
    """Return the filter in a result of `Conjuncts.alone`, or None if it is not simple enough."""
    parsed, select = names.parsed, names.parsed.tree
    if not isinstance(select, exp.Select) or (where := select.args.get("where")) is None:
        return None
    both, others = where.this, [*select.expressions]
    while isinstance(both, exp.And) and isinstance(both.this, exp.Paren):
        others.append(both.this)  # This is the condition of a subquery, which the tile has too.
        both = both.expression.unnest()
    # An OR would bind less tightly than the tile's AND.
    if not isinstance(both, exp.And) or not isinstance(both.this, exp.Boolean):
        return None
    condition, skipped = both.expression, {id(node) for one in others for node in one.walk()}
    is_simple = all(is_simple_in_filter(node) or id(node) in skipped for node in parsed.nodes)
    if not is_simple or parsed.edits or parsed.marks:
        return None
    text, tables, columns = SplicedText(parsed), list(names.scans.values()), []
    for node in condition.find_all(exp.Column):
        found = _column_of(node, select, names)
        if (
            found is None
            or node.db
            or not text.span(node)
            or Type.of(found[1].type).kind not in _KINDS
        ):
            return None
        columns.append((tables.index(found[0]), found[1].name))
    span, sources = text.span(condition), sources_of(select, names)
    if span is None or not columns or not sources:
        return None
    if has_optional_filters(parsed):  # They are removed from the tile.
        return None
    if len({table for table, _ in columns}) > 1:  # The tile must have the conditions of its joins.
        return None
    sql, own = SqlTemplate.parse(text.cut(*span)), {*map(id, condition.walk())}
    filters = tuple(one for one in names.bindings.filters if id(one.expression) in own)
    pruning = Pruning(names.bindings._replace(filters=filters), [x.node for x in parsed.tables])
    by_position = _by_position(condition, names, columns)
    return Filter(sql, by_position, pruning, tuple(columns), names, condition, sources)


def sources_of(select: exp.Select, names: Names) -> Sources:
    """Return the tables of `select`, or none unless they are exactly those of the statement."""
    nodes, tables = [one.this for one in clauses_of(select, "from_", "joins")], names.parsed.tables
    # A filter identifies a table by its index, and prunes only a CTE that is read once.
    is_same = [*map(id, nodes)] == [id(one.node) for one in tables]
    if not is_same or len(names.bindings.nodes) > len(tables):
        return ()
    found = tuple((folded(one.table), folded(one.node.alias_or_name)) for one in tables)
    return found if SelectScope(select, names).is_plain else ()


def _column_of(node: exp.Column, select: exp.Select, names: Names) -> tuple[Scan, Column] | None:
    """Return the dataset column that `node` refers to, unless only a tile can compute it.

    That is the case if a rollup replaces an outer join that has further conditions; see `stars`.
    """
    found, joins = names.table_column(node), clauses_of(select, "joins")
    is_optional = found and not names.bindings.keeps_rows(found[0].reference.node, select)
    has_residual = any(join.text("side") and conditions_of(join)[1:] for join in joins)
    return None if is_optional and has_residual else found


def conjunct_literals(parsed: ParsedQuery) -> frozenset[int]:
    """Return the indexes of the literals that are whole conjuncts of a WHERE clause."""
    conjuncts = {
        id(one) for where in parsed.find_all(exp.Where) for one in conjuncts_of(where.this)
    }
    return frozenset(one.number for one in parsed.literals if id(one.node) in conjuncts)


def hides_dataset(parsed: ParsedQuery) -> bool:
    """Return whether a CTE has the name of a dataset, which a filter would read instead of it."""
    ctes = {folded(cte.alias) for cte in parsed.find_all(exp.CTE)}
    return any(folded(one.table) in ctes for one in parsed.tables)


def filter_places(names: Names) -> Iterator[tuple[int | None, Sources]]:
    """Yield the number of each parameter that a filter can replace, with that filter's sources.

    Yield nothing if a filter could mean something else in this statement than it does by itself.
    """
    parsed = names.parsed
    select = parsed.tables[0].node.parent_select if parsed.tables else None
    if select is None or (where := select.args.get("where")) is None:
        return
    # A filter has replaced a word such as `user` with its value, but an alias takes precedence.
    aliases = SelectScope(select, names).aliases if select is parsed.tree else parsed.identifiers
    if SESSION_WORDS.isdisjoint(aliases) and (sources := sources_of(select, names)):
        yield from ((parameter_of(one), sources) for one in conjuncts_of(where.this))
