"""Translates one SELECT with its GROUP BY, DISTINCT and ORDER BY."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Final

from msgspec import Struct
from msgspec.structs import astuple

from accel_dask.errors import InvalidQuery, QueryError, TextLimit
from accel_dask.sql.compose import Sql, concatenated, joined, listed, walk
from accel_dask.sql.frontends.constructs import Reference
from accel_dask.sql.frontends.postgres import types
from accel_dask.sql.frontends.postgres.sqlstate import State, not_supported
from accel_dask.sql.frontends.postgres.syntax.tree import (
    Call,
    Constant,
    Expression,
    Name,
    Operation,
    Parameter,
    Select,
    SortKey,
    Star,
    Subquery,
    Target,
)
from accel_dask.sql.frontends.postgres.translate.casts import resolved
from accel_dask.sql.frontends.postgres.translate.context import Context
from accel_dask.sql.frontends.postgres.translate.documents import sortable
from accel_dask.sql.frontends.postgres.translate.expressions import (
    Expressions,
    is_aggregate,
    sort_key,
)
from accel_dask.sql.frontends.postgres.translate.scope import (
    MAX_COLUMNS,
    Output,
    Relation,
    column_name,
    select_list,
)
from accel_dask.sql.frontends.postgres.translate.system import expands_nothing
from accel_dask.sql.frontends.postgres.translate.values import Value, composed, null, raising

_GROUPINGS: Final = {
    "rollup": "ROLLUP ",
    "cube": "CUBE ",
    "grouping sets": "GROUPING SETS ",
    "row": "",
}


class SelectWriter:
    """Translates a SELECT. Its methods raise QueryError for invalid or unsupported input."""

    def __init__(self, context: Context, node: Select, expressions: Expressions) -> None:
        self._context = context
        self._node = node
        self._expressions = expressions
        self._source = expressions.scope.source
        # Tools use many unsupported constructs when they query the catalog for indexes and
        # triggers. If FROM has no rows, these constructs are never evaluated, so translation errors
        # are ignored.
        self._is_empty = (self._source.is_empty and not _has_total(node)) or any(
            expands_nothing(target.value) for target in node.targets
        )
        self._outputs: list[Output] = []
        self._keys: list[str] = []
        self._positions: dict[Expression, int] = {}
        self.needs_opaque_values = False
        """Whether a GROUP BY key has a `Value.estimate` or a `Value.nested`.

        If so, the caller must translate the SELECT again without these hints (see `Value.opaque`).
        They use columns that are not in GROUP BY, so DuckDB would reject the query.
        """
        for target in node.targets:
            self._add(target)
        if self._is_empty and expressions.scope.usage.aggregates and not node.groups:
            raise not_supported(
                "an aggregate of this catalog table in a subquery",
                "move the aggregate to the outer query",
            )

    def relation(self, order: Sequence[SortKey], *, keeps_unknown: bool) -> Relation:
        """Return the translated SELECT, sorted by `order`.

        If `keeps_unknown` is set, untyped constants such as NULL are not converted to text. An
        enclosing set operation, such as UNION, can then choose their type.
        """
        clauses = distinct = ""
        with suppress(*(QueryError,) * self._is_empty):
            clauses, distinct = self._clauses(order), self._distinct()
        outputs = tuple(
            Output(name, value if keeps_unknown else self._typed(value))
            for name, value in self._outputs
        )
        if self._is_empty:
            return Relation(
                Sql("SELECT {} WHERE false", select_list(null(value.type) for _, value in outputs)),
                outputs,
                True,
            )
        items = select_list(_checked_for_arrow(value) for _, value in outputs)
        return Relation(
            Sql("SELECT {}{}{}", distinct, items, clauses),
            outputs,
            is_sorted=bool(self._source.numbered) and not (self._node.groups or distinct),
            is_bare=not (distinct or clauses),
        )

    def dependent_columns(self) -> frozenset[str]:
        """Return the SQL of the columns that can be selected although they are not in GROUP BY.

        PostgreSQL allows such a column if GROUP BY contains its table's primary key. Datasets have
        no primary keys, so any column of the same table in GROUP BY is treated as one. Call this
        method after `relation`.
        """
        if not self._keys or has_grouping_sets(self._node):
            return frozenset()
        own = (value.sql for columns in self._source.tables.values() for _, value in columns)
        named = [sql for sql in own if isinstance(sql, Reference) and sql.is_named]
        keys, used = set(self._keys), self._expressions.columns
        tables = {sql.table for sql in named if sql in keys}
        columns = frozenset(sql for sql in named if sql.table in tables and sql in used)
        return columns.difference(*map(walk, keys))

    def _typed(self, value: Value) -> Value:
        """Give an output column its final type. A value whose type is still unknown becomes text.

        A parameter is translated again, because a later clause might have determined the
        parameter's type.
        """
        again = self._expressions.value(Parameter(value.parameter)) if value.parameter else value
        return resolved(self._context, again)

    def _add(self, target: Target) -> None:
        node = target.value
        if isinstance(node, Star):
            if not self._source.sql and not node.table:
                raise State.SYNTAX_ERROR.error("SELECT * with no tables specified is not valid")
            columns = (
                self._expressions.scope.table(node.table) if node.table else self._source.columns
            )
            self._outputs += (
                Output(name, self._expressions.column(value)) for name, value in columns
            )
        else:
            value = null(types.UNKNOWN)
            with suppress(*(QueryError,) * self._is_empty):
                value = self._expressions.selected(node)
            self._outputs.append(Output(target.alias or column_name(node), value))
            self._positions.setdefault(node, len(self._outputs))
        if len(self._outputs) > MAX_COLUMNS:
            raise TextLimit(f"target lists can have at most {MAX_COLUMNS} entries")

    def _clauses(self, order: Sequence[SortKey]) -> str:
        node, condition = self._node, self._expressions.condition
        self._reject_duplicate_keys()
        clauses = {
            "FROM": self._source.sql,
            "WHERE": self._expressions.before_grouping().condition(node.where)
            if node.where
            else "",
            "GROUP BY": self._group_by(),
            "HAVING": condition(node.having) if node.having else "",
            "ORDER BY": listed(sort_key(self._sorted(key.value), key) for key in order),
        }
        if self._source.numbered and self._expressions.scope.usage.needs_positions:
            clauses["FROM"] = self._source.numbered.sql
        if not node.groups and self._has_lost_aggregates(clauses["HAVING"], clauses["ORDER BY"]):
            clauses["HAVING"] = joined(" AND ", filter(None, (clauses["HAVING"], "count(*) >= 0")))
        parts = [part for key, sql in clauses.items() if sql for part in (f" {key} ", sql)]
        return concatenated(*parts)

    def _group_by(self) -> str:
        self._keys = [self._group(key) for key in self._node.groups]
        return listed(self._keys)

    def _has_lost_aggregates(self, *clauses: str) -> bool:
        """Return whether the query has aggregates, but its translation has none.

        This happens for `pg_typeof(sum(x))`, which is translated to a constant. The query must
        still return a single row, as any aggregate without GROUP BY does.
        """
        aggregates = {one.sql for one in self._expressions.scope.usage.aggregates}
        sql = concatenated(*(value.sql for _, value in self._outputs), *clauses)
        return bool(aggregates) and aggregates.isdisjoint(walk(sql))

    def _reject_duplicate_keys(self) -> None:
        """Reject a ROLLUP, CUBE or GROUPING SETS that lists one expression as two keys.

        In `SELECT a, a ... GROUP BY ROLLUP (1, 2)`, PostgreSQL sees two keys but DuckDB sees only
        one.
        """
        if not has_grouping_sets(self._node):
            return
        first: dict[str, int] = {}
        for key in _keys(self._node.groups):
            if (at := self._position(key)) and first.setdefault(self._group(key), at) != at:
                raise not_supported(
                    "grouping sets in which two keys have the same expression",
                    "compute the keys as two columns of a subquery, and group by those columns",
                )

    def _distinct(self) -> str:
        if self._node.distinct:
            return Sql("DISTINCT ON ({}) ", listed(map(self._key, self._node.distinct)))
        if self._node.distinct is None:
            return ""
        for _, value in self._outputs:
            sortable(value)
        return "DISTINCT "

    def _group(self, node: Expression) -> str:
        match node:
            case Operation(operator, operands) if operator in _GROUPINGS:
                return Sql("{}({})", _GROUPINGS[operator], listed(map(self._group, operands)))
            case Name((name,)) if any(name == column.name for column in self._source.columns):
                # A column takes precedence over an alias.
                return sortable(self._expressions.value(node)).sql
            case _:
                at = self._position(node)
                value = self._outputs[at - 1].value if at else self._expressions.value(node)
                self.needs_opaque_values |= bool(sortable(value).estimate or value.nested)
                # DuckDB would take every equal constant for a constant key.
                if value.is_constant and not has_grouping_sets(self._node):
                    return Sql("coalesce(0)")
                if value.is_constant and at:  # The output is NULL in some groups.
                    typed = self._typed(value)
                    value = Value(Sql("coalesce({})", typed.sql), typed.type)
                    self._outputs[at - 1] = self._outputs[at - 1]._replace(value=value)
                return self._key(node) if value.is_constant else value.group_key or value.sql

    def _sorted(self, node: Expression) -> str:
        return self._key(node, must_be_output=self._node.distinct == ())

    def _key(self, node: Expression, *, must_be_output: bool = False) -> str:
        if at := self._position(node):
            sortable(self._outputs[at - 1].value)
            return str(at)
        value = sortable(self._expressions.value(node))
        same = (at for at, output in enumerate(self._outputs, 1) if output.value.sql == value.sql)
        if at := next(same, 0):
            return str(at)
        if must_be_output:
            raise InvalidQuery(
                "for SELECT DISTINCT, ORDER BY expressions must appear in select list"
            )
        # DuckDB would interpret a bare constant as a column position.
        return Sql("coalesce({})", value.sql) if value.is_constant else value.sql

    def _position(self, node: Expression) -> int:
        self._context.spend(len(self._outputs))
        return output_position(node, self._outputs) or self._positions.get(node, 0)


def output_position(node: Expression, outputs: Sequence[Output]) -> int:
    """Return the 1-based position of the output column that `node` refers to by name or number.

    Return 0 if `node` refers to no output column.
    """
    match node:
        case Constant(text, kind):
            if kind != "number" or str(text) not in map(str, range(1, len(outputs) + 1)):
                raise InvalidQuery(f"Position {text} is not in the select list.")
            return int(text or 0)
        case Name((name,)):
            found = {value.sql: at for at, (own, value) in enumerate(outputs, 1) if own == name}
            if len(found) > 1:
                raise State.AMBIGUOUS_COLUMN.error(f'Output column name "{name}" is ambiguous.')
            return sum(found.values())
        case _:
            return 0


def _checked_for_arrow(value: Value) -> Value:
    """Add a range check to an interval that is returned to the client.

    Arrow stores the time part of an interval as 64-bit nanoseconds, and DuckDB does not check that
    value for overflow.
    """
    if value.type != types.INTERVAL:
        return value
    message = (
        "an interval of 2,562,047 hours or more is not supported. Use extract(epoch FROM ...) "
        "instead"
    )
    return composed(
        f"({{0}} + to_days({raising('abs(hour({0})) >= 2562047', message, '0')}))",
        value.type,
        value,
    )


def has_grouping_sets(node: Select) -> bool:
    """Return whether GROUP BY has ROLLUP, CUBE, GROUPING SETS or a parenthesized list."""
    return any(map(_is_grouping, node.groups))


def _is_grouping(node: Expression) -> bool:
    return isinstance(node, Operation) and node.operator in _GROUPINGS


def _keys(groups: Sequence[Expression]) -> Iterator[Expression]:
    for node in groups:
        if isinstance(node, Operation) and _is_grouping(node):
            yield from _keys(node.operands)
        else:
            yield node


def _has_total(node: Select) -> bool:
    """Return whether the SELECT can return a row even if its input is empty."""
    if node.groups:
        return has_grouping_sets(node)
    return node.having is not None or _has_aggregate(node.targets)


def _has_aggregate(node: object) -> bool:
    if isinstance(node, Call) and is_aggregate(node):
        return True
    if isinstance(node, Struct) and not isinstance(node, Subquery):
        return _has_aggregate(astuple(node))
    return isinstance(node, tuple) and any(map(_has_aggregate, node))
