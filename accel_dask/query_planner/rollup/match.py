"""Determines whether a SELECT can read a rollup instead of a table's rows, and rewrites it.

One row of a rollup represents all table rows with one combination of dimension values. An
aggregating SELECT can read the rollup under two conditions. First, its aggregates must be
computable from the rollup's measures. Second, every column outside an aggregate must be a
dimension, or be inside an expression that is one. Columns keep their names in the rollup, so only
the aggregates and those expressions are rewritten. The rest of the SQL text is preserved.

A subquery whose duplicates do not matter, as after IN or EXISTS, is treated like SELECT DISTINCT.
A column that is read only from the first row in some order can be a measure; see `first_values`.

If the SELECT joins other tables, their columns are treated as additional columns of the rollup's
rows. The join keys must be dimensions. A row of NULLs that an outer join adds stands for one row.
`unnest` is like a join: it repeats a rollup row as often as it would repeat each of the table's.
"""

from __future__ import annotations

import weakref
from collections import defaultdict
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cached_property, partial
from types import MappingProxyType
from typing import Final

from sqlglot import exp

from accel_dask.model.datasets.attributes import attribute_of
from accel_dask.model.datasets.measures import expressions
from accel_dask.model.datasets.measures.bitmaps import (
    BITMAP,
    BITS_PER_ROW,
    HASHED_BITS_PER_ROW,
    STRING_BITS_PER_ROW,
)
from accel_dask.model.datasets.measures.measure import COUNT, Measure
from accel_dask.model.datasets.measures.syntax import Expression, UnsupportedExpression, field_of
from accel_dask.model.datasets.rollup import Dimension, RollupTable
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.names import folded
from accel_dask.query_planner.distribute.clauses import has_constant_in_sets
from accel_dask.query_planner.percentiles import (
    Percentile,
    percentile_of,
    row_cost,
    without_repetitions,
)
from accel_dask.query_planner.rollup.aggregates import AggregateRewrite, qualified
from accel_dask.query_planner.rollup.arguments import distinct_values, measure_argument
from accel_dask.query_planner.rollup.computed import ComputedDimensions
from accel_dask.query_planner.rollup.conditions import Constants
from accel_dask.query_planner.rollup.first_values import FirstValues
from accel_dask.query_planner.rollup.periods import TimeUses
from accel_dask.sql.bind.binder import reads_no_columns
from accel_dask.sql.bind.identity import may_add_keys
from accel_dask.sql.bind.scans import Scan
from accel_dask.sql.bind.scopes import Key, Names, SelectScope
from accel_dask.sql.calls import (
    calls_and_columns,
    calls_in,
    distinct_argument,
    is_aggregate,
    is_sorted_set,
    plain_arguments,
    row_of,
    without_filter,
)
from accel_dask.sql.compose import Sql, identifier
from accel_dask.sql.frontends.duckdb.ctes import cte_of
from accel_dask.sql.frontends.duckdb.implicit_names import (
    UNNAMED_FIELD,
    is_unnamed_field,
    is_window_part_of_name,
    last_name,
)
from accel_dask.sql.functions.aggregates import TOTAL_COUNT
from accel_dask.sql.functions.records import Function
from accel_dask.sql.functions.table import CLOCK_WORDS, RANDOM_FUNCTIONS, SESSION_WORDS
from accel_dask.sql.nodes import (
    bare,
    clauses_of,
    has_only,
    is_joined_list,
    is_read_as_set,
    may_be_opaque,
    opaque_part,
    outermost,
    own_nodes,
    own_select,
    unparenthesized,
)
from accel_dask.sql.printers.duckdb import SplicedText
from accel_dask.sql.printers.names import derived_name
from accel_dask.sql.rewrites.inlining import readers_of
from accel_dask.sql.tree import Edit, called, parameter_of, span_of
from accel_dask.sql.types import FLOATS, Kind

_CLAUSES: Final = frozenset(
    [
        "expressions", "from_", "joins", "where", "group", "having", "order", "limit", "offset",
        "distinct", "with_", "qualify", "windows",
    ]
)  # fmt: skip
_LATER: Final = ("having", "windows", "qualify", "distinct", "order")
"""The clauses that, like the select list, are evaluated after grouping."""
_JOIN: Final = "write it as a join"
_AGGREGATE: Final = "a rollup can serve only a SELECT that aggregates the table's named columns"
_UNWRAP: Final = "name the table in the FROM clause of the SELECT that aggregates it"
_GROUP_FIRST: Final = "aggregate them with GROUP BY in a subquery, and pivot its result"
_PLAIN_JOINS: Final = "join the tables one after another, each under its own name"
_ARROW: Final = "if the column has JSON, use the operator ->> instead"
_ALIAS: Final = "add an alias with AS"
_REFUSED: Final = (exp.Unnest, exp.IgnoreNulls, exp.RespectNulls)


class NoMatch(Exception):
    """Raised if a SELECT cannot use a rollup. The message gives the reason."""

    closeness = 3
    """See `Miss.closeness`. Further dimensions and measures would not help, so this ranks high."""

    def __init__(self, reason: str, remedy: str = "rewrite the query to avoid that") -> None:
        super().__init__(reason)
        self.remedy = remedy


class RepeatedRows(NoMatch):
    """Raised if a rollup has all matches of a join that a SELECT lacks."""

    closeness = -1


class MissingDimension(NoMatch):
    """Raised if a rollup lacks a column that a SELECT uses outside the rollup's measures."""

    closeness = 0


class TooFine(NoMatch):
    """Raised if a rollup has a time column only at a coarser grain than a SELECT needs."""

    closeness = 1


class MissingMeasure(NoMatch):
    """Raised if a rollup has the dimensions for a SELECT, but cannot compute an aggregate."""

    closeness = 2

    def __init__(self, aggregate: str, *, is_padded: bool) -> None:
        super().__init__(f"{aggregate} is not a measure of the rollup")
        self.aggregate = aggregate
        self.is_padded = is_padded
        """Whether an outer join can add rows of NULLs to the table."""


@dataclass(frozen=True, slots=True)
class Fact:
    """A rollup's dimensions and measures, and the table that the rollup would replace."""

    name: str
    """The lowercase name or alias of the table in the SELECT."""
    columns: dict[str, Column]
    """The table's columns, by lowercase name."""
    dimensions: dict[str, Dimension] = field(default_factory=dict)
    measures: dict[Measure, Column] = field(default_factory=dict)
    """The rollup's aggregate columns."""
    is_optional: bool = False
    """See `Contents.is_optional`."""

    def stored(self, measure: Measure) -> Column | None:
        return self.measures.get(measure)

    def bitmap(self, argument: Expression) -> Measure | None:
        return next(filter(Measure(BITMAP, argument).__eq__, self.measures), None)

    def is_dimension(self, column: Expression) -> bool:
        dimension = self.dimensions.get(folded(column.value))
        return dimension is not None and not dimension.grain

    def is_never_null(self, column: Expression) -> bool:
        known = self.columns.get(folded(column.value))
        # NaN is loaded as NULL.
        return known is not None and not known.nullable and known.type not in FLOATS


def _described(function: str, arguments: list[exp.Expr]) -> str:
    """Describe a call by its columns, because its text can be the output of a translator."""
    columns = dict.fromkeys(one.name for node in arguments for one in node.find_all(exp.Column))
    if all(isinstance(node, exp.Column) for node in arguments):
        return f"{function}({', '.join(columns)})"
    return f"{function}() of an expression of {', '.join(columns) or 'constants'}"


def _as_column(node: int, kind: str = "BOOLEAN") -> Expression:
    """Return a column of another table that stands for the expression with the ID `node`."""
    return expressions.column(str(node), kind, "\0")


def _around_parameters(call: exp.Expr) -> Iterator[exp.Expr]:
    """Yield the cast or comparison that gives each parameter in `call` a type."""
    for literal in call.find_all(exp.Literal):
        typed = (
            literal.parent
            if type(literal.parent) is exp.Cast
            else literal.find_ancestor(exp.Predicate)
        )
        if typed and parameter_of(literal) is not None:
            # In `x NOT IN (...)`, only the NOT node has text of its own.
            yield typed.parent if type(typed.parent) is exp.Not and not span_of(typed) else typed


class RollupMatch:
    """Determines whether one SELECT can read a rollup in place of one of its tables."""

    def __init__(
        self,
        select: exp.Select,
        scan: Scan,
        text: SplicedText,
        names: Names,
        constants: Constants | None = None,
    ) -> None:
        """Analyze `select`.

        With `constants`, the result holds only if those parameters have those values. Otherwise,
        it holds for all values that satisfy the statement's assumptions.

        Raises:
            NoMatch: If the SELECT cannot use any rollup.
        """
        self._select = select
        self._scan = scan
        self._text = text
        self._bound = names
        self._scope = SelectScope(select, names)
        self.times: Final = TimeUses(self._scope, scan, text, names)
        # A cycle would keep the statement in memory until the next garbage collection.
        resolve = partial(type(self)._measure_column, weakref.proxy(self))  # noqa: SLF001
        own = partial(RollupMatch._measure_column, weakref.proxy(self))
        self.computed: Final = ComputedDimensions(self._scope, scan, names, own, constants)
        self._joined: frozenset[str] = frozenset()
        """The lowercase names of the columns in USING clauses."""
        self.correlated: list[exp.Column] = []
        """The references to the SELECT's tables from its subqueries."""
        self._arguments: dict[tuple[int, ...], Expression | None] = {}
        """The typed argument of each aggregate call, by the IDs of the call and of its periods."""
        self.measures: set[Measure] = set()
        """The measures that the edits so far read."""
        self._has_subqueries = len(text.parsed.find_all(exp.Query)) > 1
        self._is_optional = not names.bindings.keeps_rows(scan.reference.node, select)
        self._check_shape()
        self._calls = [call for part in self._values() for call in calls_in(part)]
        self._first = FirstValues(self._scope, self._calls, resolve)
        self.row_cost: Final = row_cost(self._calls, names.type_of)
        """The cost of one rollup row without its bitmaps, relative to one row of the table."""
        is_grouped = bool(self._calls) or self._has_grouping()
        is_grouped |= self._first.keeps_first_rows
        if not is_grouped and self._has_window():
            raise NoMatch("the query has a window function over individual rows", _AGGREGATE)
        if not (is_grouped or clauses_of(select, "having", "distinct") or is_read_as_set(select)):
            self._check_readers()
            pivots = (one for one in text.parsed.find_all(exp.Pivot) if not one.unpivot)
            sources = (one.this or one.parent for one in pivots)
            owners = (cte_of(one) if isinstance(one, exp.Table) else one for one in sources)
            if any(owner and owner is select.parent for owner in owners):
                raise NoMatch("PIVOT aggregates the table's rows", _GROUP_FIRST)
            raise NoMatch("the query returns individual rows rather than groups", _AGGREGATE)

    def edits(self, rollup: RollupTable) -> list[Edit]:
        """Return the edits that make the SELECT read `rollup`.

        Raises:
            NoMatch: If the result could differ.
        """
        if not self._whole_fact.columns.keys() >= {*map(folded, rollup.repeating)}:
            raise RepeatedRows("it repeats rows for a join that it cannot replace in the query")
        dimensions = {folded(column.name): found for found, column in rollup.dimensions}
        outer = (folded(column.parts[0].name) for column in self._outer_columns.values())
        for alias in self._scope.aliases.union(outer).difference(self._whole_fact.columns):
            # The column would take precedence, and the user might not be allowed to see it.
            if any(alias == folded(column.name) for column in rollup.columns):
                raise NoMatch("an alias has the name of a column of the rollup")
        self.computed.start(rollup)
        # Most rollups fail because they lack a dimension, so check dimensions before measures.
        name, columns = self._whole_fact.name, self._whole_fact.columns
        self._check_columns(Fact(name, columns, dimensions))
        fact = Fact(name, columns, dimensions, dict(rollup.measures), self._is_optional)
        edits = [edit for call in self._calls if (edit := self._rewritten(call, fact)) is not None]
        edits += self._first_value_edits(fact)
        edits += self.computed.edits(outside=edits)
        if self.row_cost > 1:
            edits += [*without_repetitions(self._select, edits, self._text, self._bound.type_of)]
        spans = map(self._span, self._unread_items)
        unread = (Edit(start=start, end=end, replacement="(1)") for start, end in spans)
        return [*edits, *self._names(edits), *unread]

    @property
    def bits_per_row(self) -> int:
        """The number of bits in the bitmaps of `measures` that cost as much as a table's row."""
        kinds = {one.argument.type.kind for one in self.measures if one.dictionary and one.argument}
        if Kind.TEXT in kinds:
            return STRING_BITS_PER_ROW
        return HASHED_BITS_PER_ROW if kinds or self._select.args.get("group") else BITS_PER_ROW

    def matches(self, rollup: RollupTable) -> bool:
        """Return whether the SELECT can read `rollup`."""
        try:
            self.edits(rollup)
        except NoMatch:
            return False
        return True

    @cached_property
    def _whole_fact(self) -> Fact:
        return Fact(
            name=folded(self._scan.reference.node.alias_or_name),
            columns={folded(column.name): column for column in self._scan.route.columns},
        )

    # Checks that do not depend on the rollup

    def _check_shape(self) -> None:
        select, parsed = self._select, self._text.parsed
        for clause, value in select.args.items():
            if value and clause not in _CLAUSES:
                raise NoMatch(f"the query uses {clause.rstrip('_').upper()}")
        if may_be_opaque(parsed.nodes) and (opaque := opaque_part(select)):
            raise NoMatch(f"the query uses {opaque}")
        self._check_grouping()
        if is_window_part_of_name(select):
            raise NoMatch("a result column is named after a window's definition", _ALIAS)
        if name := min(RANDOM_FUNCTIONS & parsed.calls.keys(), default=""):
            raise NoMatch(f"the query calls {name}()")
        # The tree has a call for such a word, but DuckDB reads the column.
        words = (CLOCK_WORDS | SESSION_WORDS) & {*parsed.calls, *parsed.omitted.operands}
        if word := min(words & self._whole_fact.columns.keys(), default=""):
            raise NoMatch(
                f"the column {word} has the name of a function", "put it in double quotes"
            )
        self._check_joins()
        suspects = parsed.find_all(*_REFUSED, exp.Star, exp.Dot, exp.Struct)
        are_harmless = all(type(x) is exp.Star and type(x.parent) is exp.Count for x in suspects)
        if not are_harmless or "struct_pack" in parsed.calls:
            for node in self._own_nodes():
                self._check_node(node)
        if self._has_subqueries:
            for query in (child for node in self._own_nodes() for child in node.iter_expressions()):
                if isinstance(query, exp.Query):
                    self._check_subquery(query)

    def _check_grouping(self) -> None:
        if self._select.args.get("windows") and not self._select.args.get("group"):
            # An aggregate in an unused window would not make the query return groups.
            raise NoMatch("the query uses WINDOW without GROUP BY")
        if may_add_keys(self._scope):
            raise NoMatch("HAVING might add a key to GROUP BY ALL", "move that condition to WHERE")
        if has_constant_in_sets(self._scope):
            raise NoMatch("a grouping set contains a constant", "remove it from GROUP BY")

    def _check_subquery(self, query: exp.Expr) -> None:
        """Record the columns of the SELECT that `query` reads. They must be plain dimensions."""
        names, inner = self._bound, query.this if isinstance(query, exp.Subquery) else query
        if isinstance(inner, exp.Table) or names.is_closed(inner):
            return
        keys = ((column, names.bindings.find(column)) for column in inner.find_all(exp.Column))
        outer = [column for column, key in keys if key and key[0] in self._scope.sources]
        is_lateral = isinstance(query.parent, exp.From | exp.Join) and query.arg_key == "this"
        if is_lateral or not names.is_closed(inner, without=outer):
            raise NoMatch("a subquery might be correlated", _JOIN)
        # An aggregate of outer columns belongs to the outer SELECT.
        aggregated = {id(one) for call in filter(is_aggregate, inner.walk()) for one in call.walk()}
        if not aggregated.isdisjoint(map(id, outer)):
            raise NoMatch("a correlated subquery aggregates an outer column", _JOIN)
        self.correlated += outer

    def _check_joins(self) -> None:
        if not self._scope.is_plain:
            raise NoMatch("the query has an unsupported FROM clause", _PLAIN_JOINS)
        joins = self._select.args.get("joins") or ()
        has_filter = any(join.kind in {"SEMI", "ANTI"} for join in joins)
        if (self._is_optional and has_filter) or any(join.method for join in joins):
            raise NoMatch(
                "this type of join needs the individual rows",
                "use an inner or outer join with ON or USING",
            )
        self._joined = frozenset(
            folded(column.name) for join in joins for column in join.args.get("using") or ()
        )

    def _check_node(self, node: exp.Expr) -> None:
        if isinstance(node, _REFUSED) and not is_joined_list(node):
            raise NoMatch(f"the query uses {type(node).__name__.upper()}")
        if isinstance(node, exp.Star) and not (has_only(node) and reads_no_columns(node)):
            if self._select.args.get("offset") and not self._select.args.get("limit"):
                raise NoMatch(
                    "the table is read in a subquery with OFFSET, which is also the barrier "
                    "between a row policy and a condition that could fail",
                    "under a row policy, use only leakproof conditions",
                )
            self._check_readers()
            raise NoMatch("the query selects all columns with *", _AGGREGATE)
        if is_unnamed_field(node) and self._scope.resolve(node) is None:
            raise NoMatch(UNNAMED_FIELD)  # dimensions keep their names, but aggregates do not
        if isinstance(node, exp.Dot):
            raise NoMatch("the query uses dot syntax, as in x.lower() or f(x).field")

    def _parts(self) -> list[exp.Expr]:
        """Return the select list and all clauses that read rows or groups, excluding WITH."""
        return clauses_of(self._select, "from_", "joins", "expressions", "where", "group", *_LATER)

    def _values(self) -> list[exp.Expr]:
        return clauses_of(self._select, "expressions", *_LATER)

    def _has_grouping(self) -> bool:
        """Return whether GROUP BY forms groups. DuckDB ignores ALL if no item reads a column."""
        group = self._select.args.get("group")
        if group is None or not group.args.get("all"):
            return group is not None
        nodes = (node for item in self._select.expressions for node in own_nodes(item))
        return any(map(self._scope.resolve, nodes))

    def _check_readers(self) -> None:
        """Raise `NoMatch` if another SELECT aggregates the rows of this one, or of its UNION."""
        query = outermost(self._select, exp.SetOperation)
        readers = filter(None, map(own_select, readers_of(query, self._bound)))
        if any(calls_in(item) for reader in readers for item in reader.expressions):
            raise NoMatch("the table is in a subquery that cannot be merged", _UNWRAP)

    def _has_window(self) -> bool:
        nodes = self._own_nodes() if self._text.parsed.find_all(exp.Window) else ()
        return any(isinstance(node, exp.Window) for node in nodes)

    def _own_nodes(self) -> Iterator[exp.Expr]:
        for part in self._parts():
            yield from own_nodes(part)

    # Columns

    def _check_columns(self, fact: Fact) -> None:
        for name in self._joined & fact.columns.keys():
            dimension = fact.dimensions.get(name)
            if dimension is None or dimension.grain:
                raise MissingDimension(f"the join key {name} is not a dimension of the rollup")
        for column in self._grouped_columns:
            self._check_use(column, fact)
        for column in self.correlated:
            self._check_column(column, fact)

    def _check_use(self, column: exp.Column, fact: Fact) -> None:
        """Check that `column` is a dimension, or is inside an expression that is one."""
        try:
            self._check_column(column, fact)
        except NoMatch:
            if not self.computed.replace(column):
                raise

    @cached_property
    def _grouped_columns(self) -> list[exp.Column]:
        """The column references outside aggregates. The list is the same for every rollup."""
        items = {*self._bound.bindings.item_names, *map(id, self._unread_items)}
        items.update(self._first.measures)
        nodes = [node for part in self._parts() for node in calls_and_columns(part, items)]
        return [node for node in nodes if isinstance(node, exp.Column)]

    @cached_property
    def _unread_items(self) -> list[exp.Expr]:
        """The columns in the select list of an EXISTS, whose values have no effect."""
        select, scope = self._select, self._scope
        if not isinstance(select.parent, exp.Exists) or self._calls:
            return []
        is_plain = has_only(select, "expressions", "from_", "joins", "where", "limit")
        names = (folded(column.parts[0].name) for column in select.find_all(exp.Column))
        items = select.expressions if is_plain and scope.aliases.isdisjoint(names) else ()
        return [item for item in items if scope.resolve(bare(item)) and scope.column(bare(item))]

    @cached_property
    def _outer_columns(self) -> dict[int, exp.Column]:
        """The references to enclosing SELECTs in WHERE and ON, by ID. They act as constants."""
        clauses = clauses_of(self._select, "joins", "where") if self._has_subqueries else ()
        nodes = (one for part in clauses for one in own_nodes(part) if isinstance(one, exp.Column))
        keys = ((node, self._bound.bindings.find(node)) for node in nodes)
        return {id(node): node for node, key in keys if key and key[0] not in self._scope.sources}

    def _check_column(self, column: exp.Column, fact: Fact) -> None:
        found = self._scope.resolve(column)
        if found is None:
            is_known = self._scope.is_alias(column) or id(column) in self._outer_columns
            if not is_known and column.table and folded(column.parts[0].name) in fact.columns:
                raise NoMatch(f"the field {column.name} is read with dot syntax", _ARROW)
            if not is_known or not self._scope.is_known:
                raise NoMatch(f"the name {column.name} cannot be resolved")
            return
        name = found[1]
        if not found[0]:
            if name not in self._joined or name not in fact.dimensions:
                raise MissingDimension(f"{column.name} is a column of several tables")
            return
        if found[0] != fact.name:
            return
        dimension = fact.dimensions.get(name)
        if dimension is None:
            raise MissingDimension(f"{column.name} is not a dimension of the rollup")
        if dimension.grain and not self.times.allows(column, dimension.grain):
            raise TooFine(
                f"{column.name} is used at a finer grain than {dimension.grain}, which is the "
                "grain of the rollup"
            )

    # Aggregates

    def _rewritten(self, call: exp.Expr, fact: Fact) -> Edit | None:
        """Return the edit that computes `call` from the rollup, or None if it needs no change."""
        row, function = row_of(call), without_filter(call)
        assert row is not None
        if self._has_subqueries and call.find(exp.Query):
            raise NoMatch("an aggregate contains a subquery")
        if percentile := percentile_of(call, self._bound.type_of):
            return self._from_counts(call, percentile, fact)
        if is_sorted_set(function) or id(call) in self._first.calls:
            self._check_inside(call, fact)
            return None
        arguments, distinct = plain_arguments(call), distinct_argument(function)
        if arguments is None and distinct is None:
            raise NoMatch(f"{called(function) or row.name} has additional arguments or modifiers")
        (start, end), suffix = self._span(call), ""
        if function is not call:
            # The condition is either part of a measure, or is applied to the rollup's rows.
            if new := self._over_measures(row, call, "", fact):
                return Edit(start=start, end=end, replacement=new)
            self._check_inside(call.expression, fact)
            suffix = self._text.cut(self._span(function)[1], end, self.computed.edits())
        new = self._over_measures(row, function, suffix, fact)
        new = new or self._over_periods(row, function, suffix, fact)
        if new is None and (distinct is not None or row.ignores_duplicates):
            # For `max(x)`, the usual remedy is a measure rather than a dimension.
            is_measure = distinct is None and row.rollup and not row.is_sketch
            with suppress(*(MissingDimension, TooFine) if is_measure else ()):
                self._check_inside(function, fact)
                return None
        if new is None and row.name == "count" and arguments:
            is_measure = isinstance(arguments[0], exp.Column)
            with suppress(*(MissingDimension, TooFine) if is_measure else ()):
                new = self._counted(arguments[0], suffix, fact)
        if new is None:
            aggregate = _described(called(function) or row.name, arguments or [])
            raise MissingMeasure(aggregate, is_padded=self._is_optional and bool(row.rollup))
        return Edit(start=start, end=end, replacement=new)

    def _over_periods(self, row: Function, call: exp.Expr, suffix: str, fact: Fact) -> str | None:
        """Like `_over_measures`, but evaluate some conditions for each rollup row.

        No measure can store a period, a parameter, or a condition that also reads a joined table.
        The day of a time is evaluated in the same way, because it is often related to today.
        """
        cases = [case for case in call.find_all(exp.Case) if case.this is None]
        nodes, periods = [*_around_parameters(call), *self._days_in(call, fact)], dict[int, str]()
        for condition in (arm.this for case in cases for arm in case.args["ifs"]):
            names = [self._own_column(one, fact) for one in condition.find_all(exp.Column)]
            is_mixed = len({not name or bool(attribute_of(name)) for name in names}) > 1
            if is_mixed or any(name and self.times.grains(name) for name in names):
                nodes.append(condition)
        for node in nodes:
            self._check_inside(node, fact)
        edits = self.computed.edits() if nodes else ()
        for node in nodes:
            start, end = self._span(node)
            # A dimension can have replaced the whole CASE.
            if not any(edit.start < start < edit.end for edit in edits):
                periods[id(node)] = Sql("({})", self._text.cut(start, end, edits))
        return self._over_measures(row, call, suffix, fact, periods) if periods else None

    def _days_in(self, call: exp.Expr, fact: Fact) -> Iterator[exp.Expr]:
        """Yield the operations in `call` on a time column of which only the day matters."""
        for column in call.find_all(exp.Column):
            name, node = self._own_column(column, fact), outermost(column, exp.Paren).parent
            if name and node and node is not call and self.times.allows(column, "day"):
                is_alone = all(one is column for one in node.find_all(exp.Column))
                if is_alone and span_of(node) and self._bound.type_of(node).name:
                    yield node

    def _over_measures(
        self,
        row: Function,
        call: exp.Expr,
        suffix: str,
        fact: Fact,
        periods: Mapping[int, str] = MappingProxyType({}),
    ) -> str | None:
        """Return SQL that computes the aggregate `call` from the rollup's measures.

        Return None if `call` cannot be computed from the measures or needs no rewrite. `suffix` is
        a FILTER clause for the rollup's rows, or is empty. `periods` has the SQL of the conditions
        that are evaluated for those rows, by node ID.
        """
        conditions = {_as_column(node).key: sql for node, sql in periods.items()}
        rewrite, key = AggregateRewrite(fact.name, fact, conditions), (id(call), *periods)
        counts_values = row.name == "count" and distinct_argument(without_filter(call))

        def rewritten(argument: Expression | None) -> str:
            if counts_values and argument:
                return rewrite.distinct_count(argument, suffix)
            return rewrite.sql(row, argument, suffix)

        try:
            if key not in self._arguments:
                convert = distinct_values if counts_values else measure_argument
                self._arguments[key] = convert(call, self._measure_column, periods)
            argument = self._arguments[key]
            try:
                sql = rewritten(argument)
            except UnsupportedExpression:
                if argument is None or (stored := self.computed.within(argument)) == argument:
                    raise
                sql = rewritten(stored)
        except UnsupportedExpression:
            return None
        if not rewrite.measures and row.ignores_duplicates:
            return None  # The call can stay as it is.
        self._record(rewrite)
        return sql

    def _record(self, rewrite: AggregateRewrite) -> None:
        self.measures |= rewrite.measures
        self.computed.columns |= rewrite.dimensions

    def _measure_column(self, column: exp.Expr) -> Expression:
        """Return the typed expression for a column or a period in the argument of an aggregate."""
        if not isinstance(column, exp.Column):
            arm = column.parent if column.arg_key == "this" else None
            case = arm.parent if arm and arm.arg_key == "ifs" else None
            is_test = type(arm) is exp.If and not (case and case.this)  # unlike `CASE x WHEN y`
            return _as_column(
                id(column), "BOOLEAN" if is_test else self._bound.type_of(column).name
            )
        found, known = self._scope.resolve(column), self._scope.column(column)
        name, *path = found[1].split("\0") if found else [""]
        if found and path and found[0] == self._whole_fact.name:
            struct = self._whole_fact.columns[name]
            return field_of(expressions.column(struct.name, struct.type), path)
        kind = known.type if known else self._bound.type_of(column).name
        if found is None or not kind or found[1] != folded(column.name) or not found[0]:
            raise UnsupportedExpression("it uses a name that is not a column of a known type")
        table = "" if found[0] == self._whole_fact.name else found[0]
        return expressions.column(known.name if known else column.name, kind, table)

    def _own_column(self, node: exp.Expr | None, fact: Fact) -> str | None:
        """Return the lowercase column name if `node` is a column of the rollup's base table.

        `fact` describes that table. Return None for any other column or expression.
        """
        found = self._scope.resolve(node) if node is not None else None
        is_own = found is not None and found[0] == fact.name and found[1] in fact.columns
        return found[1] if found is not None and is_own else None

    def _counted(self, argument: exp.Expr, suffix: str, fact: Fact) -> str:
        """Return SQL that computes `count(argument)` from the row counts that the rollup stores.

        `argument` can use only the rollup's dimensions and the columns of other tables.
        """
        own = self._own_column(argument, fact)
        if own not in fact.dimensions:  # truncating a time value does not change whether it is NULL
            self._check_inside(argument, fact)
        self.measures.add(COUNT)
        rows = AggregateRewrite(fact.name, fact).row_count()
        value = self._text.cut(*self._span(argument), self.computed.edits())
        counts = Sql("CASE WHEN ({}) IS NOT NULL THEN {} END", value, rows)
        return Sql(TOTAL_COUNT.formula, counts, filter=suffix)

    def _from_counts(self, call: exp.Expr, percentile: Percentile, fact: Fact) -> Edit:
        """Return the edit that computes a percentile of dimensions from the stored row counts."""
        kind, function = self._bound.type_of(percentile.value), without_filter(call)
        if not percentile.accepts(kind):
            what = f"the type {kind.abbreviated}" if kind.name else "an unknown type"
            raise NoMatch(f"the query has a percentile of {what}", "cast its argument to DOUBLE")
        self._check_inside(call, fact)
        self.measures.add(COUNT)
        edits, row = self.computed.edits(), ""
        value = self._text.cut(*self._span(percentile.value), edits)
        suffix = self._text.cut(self._span(function)[1], self._span(call)[1], edits)
        if percentile.row is not None:
            inner = [
                edit for one in calls_in(percentile.row) if (edit := self._rewritten(one, fact))
            ]
            edits = [*inner, *self.computed.edits(outside=inner)]
            row = self._text.cut(*self._span(percentile.row), edits)
        start, end = self._span(percentile.whole)
        sql = percentile.sql(
            value, kind, AggregateRewrite(fact.name, fact).row_count(), suffix, row
        )
        return Edit(start=start, end=end, replacement=Sql("({})", sql))

    def _check_inside(self, node: exp.Expr, fact: Fact) -> None:
        for inner in own_nodes(node):
            if isinstance(inner, exp.Column) and id(inner) not in self._first.measures:
                self._check_use(inner, fact)

    def _first_value_edits(self, fact: Fact) -> list[Edit]:
        """Return the edits that replace columns with measures. Others must be dimensions."""
        edits = []
        for column, measure in self._first.measures.values():
            if (stored := fact.stored(measure)) is None:
                self._check_use(column, fact)
                continue
            self.measures.add(measure)
            start, end = self._span(column)
            edits.append(Edit(start=start, end=end, replacement=qualified(fact.name, stored.name)))
        return edits

    # Names

    def _names(self, edits: list[Edit]) -> Iterator[Edit]:
        """Yield edits that keep the names of result columns unchanged when `edits` are applied.

        Each new edit adds `AS name` to a select-list item.
        """
        for item in self._select.expressions:
            if isinstance(item, exp.Alias | exp.Aliases):
                continue
            start, end = self._span(item)
            if not any(start <= edit.start and edit.end <= end for edit in edits):
                continue
            if any(e.start == e.end == end for e in self._text.parsed.edits):
                continue  # another edit already adds an alias
            last, column = last_name(item), unparenthesized(item)
            name = last.name if last else derived_name(item, self._text.parsed)
            if isinstance(column, exp.Column) and id(column) in self._first.measures:
                name = self._scope.spelling_of(column)
                if self._meanings[folded(name)] - {self._scope.resolve(column)}:
                    raise NoMatch(f"{name} is a column of several tables", _ALIAS)
            elif last and any(
                not c.table and folded(c.name) == folded(last.name) for c in self._grouped_columns
            ):
                raise NoMatch(f"{name} is both a column and a field", _ALIAS)
            if name is None or item.find(exp.Explode):  # A struct's fields keep their names.
                raise NoMatch("the name of a result column is unknown", _ALIAS)
            if folded(name) in self._scope.aliases:
                raise NoMatch("two result columns have the same name", _ALIAS)
            alias = identifier(name)
            yield Edit(start=end, end=end, replacement=Sql(" AS {}", alias), alias=alias)

    @cached_property
    def _meanings(self) -> Mapping[str, set[Key | None]]:
        """What each unqualified name refers to. A new alias of that name would take precedence."""
        found = defaultdict[str, set[Key | None]](set)
        for node in self._own_nodes():
            if isinstance(node, exp.Column) and not node.table:
                found[folded(node.name)].add(self._scope.resolve(node))
        return found

    def _span(self, node: exp.Expr) -> tuple[int, int]:
        span = self._text.span(node)
        if span is None:
            raise NoMatch("the query uses syntax that cannot be rewritten")
        return span
