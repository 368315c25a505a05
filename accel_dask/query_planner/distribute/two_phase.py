"""Splits an aggregating SELECT into partial aggregates and the expressions that merge them.

A DISTINCT aggregate or a percentile has no small partial result. The partial query instead groups
by the aggregate's argument too, and so returns each value once, with its count if that is needed.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from sqlglot import exp

from accel_dask.model.names import folded, quoted
from accel_dask.query_planner.distribute.aggregates import Aggregate, added_count, aggregate_of
from accel_dask.query_planner.distribute.clauses import (
    NotMergeable,
    group_elements,
    group_key,
    has_constant_in_sets,
    has_sets,
    sort_elements,
    span_of,
    value_parts,
)
from accel_dask.query_planner.percentiles import Percentile, percentile_of
from accel_dask.sql.bind.identity import notation, same_expression
from accel_dask.sql.bind.result_columns import is_by_all
from accel_dask.sql.bind.scopes import Names, SelectScope
from accel_dask.sql.calls import (
    below,
    calls_and_columns,
    calls_in,
    distinct_argument,
    function_of,
    is_aggregate,
    without_filter,
)
from accel_dask.sql.compose import Sql
from accel_dask.sql.frontends.duckdb.implicit_names import UNNAMED_FIELD, is_unnamed_field
from accel_dask.sql.functions.table import GROUPING_FUNCTIONS
from accel_dask.sql.nodes import bare, clauses_of, outermost, own_nodes, unparenthesized
from accel_dask.sql.printers.duckdb import SplicedText
from accel_dask.sql.tree import Edit, called

KEY: Final = "accel_k"
PARTIAL: Final = "accel_p"
_AMBIGUOUS_KEY: Final = "a key of the grouping sets might be written in two ways"
_COMBINING: Final = (exp.Binary, exp.Case, exp.Coalesce, exp.Greatest, exp.If, exp.Least)


class TwoPhaseAggregation:
    """The columns of a SELECT's partial query, and the edits that make the SELECT read them.

    The partial query can run on subsets of the rows, or with additional grouping keys.
    """

    def __init__(
        self,
        scope: SelectScope,
        grouping: Sequence[exp.Expr],
        text: SplicedText,
        names: Names,
        name_of: Callable[[str, str], str] = lambda name, _: name,
        *,
        has_values_apart: Callable[[exp.Expr], bool] = lambda _: False,
        exports_states: bool = True,
    ) -> None:
        """Split the SELECT of `scope`, whose grouping keys are `grouping`.

        `text` prints the expressions of the partial query. `name_of` returns the name of a column,
        given a default name and the column's SQL. `has_values_apart` returns whether no value of an
        expression occurs in two of the subsets. Without `exports_states`, each partial result is
        an ordinary aggregate.

        Raises:
            NotMergeable: If an expression cannot be computed from partial results.
        """
        self._scope, self._grouping, self._text, self._names = scope, grouping, text, names
        self._name_of, select = name_of, scope.select
        self._split = partial(aggregate_of, type_of=names.type_of, exports_states=exports_states)
        self._has_sets = has_sets(select.args.get("group"))
        self._notations = [(key, notation(key, scope)) for key in grouping if self._has_sets]
        self.keys: Final[dict[str, str]] = {}
        """The SQL of each key by its name: `grouping`, then the aggregates' arguments."""
        self.key_nodes: Final[list[exp.Expr]] = []
        self.partials: Final[dict[str, str]] = {}
        """The SQL of each partial aggregate by its name."""
        self.states: Final[dict[str, str]] = {}
        """Maps a column that holds an aggregate's state to the SQL that restores the state."""
        self.branches: Final[list[list[str]]] = [[]]
        """The columns that each branch of a UNION ALL computes, besides the keys of `grouping`.

        A branch has at most one more key, which is its first column. One query with all keys
        would return every combination of their values.
        """
        self.needs_branches = False
        """Whether the merge would be wrong or slow if one query computed all columns."""
        self.edits: Final[list[Edit]] = []
        self.reads_aliases = False
        """Whether an expression after the select list refers to an alias."""
        for key in grouping:
            self._add_key(key)
        calls = [call for part in value_parts(select) for call in calls_in(part)]
        self._add_calls(calls, has_values_apart)
        if not (self.keys or self.partials):
            raise NotMergeable("the query has neither grouping keys nor aggregates")
        for item in select.expressions:
            self._replace_keys(bare(item), "expressions")
        for clause in clauses_of(select, "having", "qualify"):
            self._replace_keys(clause.this, clause.key)
        if self._has_sets:
            self._replace_sets(select.args["group"])
        for by in (ordered.this for ordered in sort_elements(select)):
            if id(by) not in names.bindings.item_names and not is_by_all(by):
                self._replace_keys(by, "order")

    def _sql(self, node: exp.Expr) -> str:
        return self._text.cut(*span_of(node, self._text))

    def _replace_node(self, node: exp.Expr, sql: str) -> None:
        start, end = span_of(node, self._text)
        self.edits.append(Edit(start=start, end=end, replacement=sql))

    def _add_key(self, node: exp.Expr, sql: str = "") -> str:
        sql = sql or self._sql(node)
        self.keys[name := self._name_of(f"{KEY}{len(self.keys)}", sql)] = sql
        self.key_nodes.append(node)
        return name

    def _add_calls(
        self, calls: Sequence[exp.Expr], has_values_apart: Callable[[exp.Expr], bool]
    ) -> None:
        by_value: list[tuple[exp.Expr, list[exp.Expr]]] = []
        needs_whole_groups = False
        for number, call in enumerate(calls):
            # Distinct counts can be added only if the partial query has exactly the user's groups.
            phases = None if self._has_sets else added_count(call, has_values_apart)
            if phases := phases or self._split(call):
                self._add_partials(call, f"{PARTIAL}{number}", phases)
                needs_whole_groups |= phases.needs_whole_groups
                continue
            value = self._value_of(call)
            same = (own for one, own in by_value if same_expression(one, value, self._scope))
            if (users := next(same, None)) is None:
                by_value.append((value, users := []))
            users.append(call)
        self.branches[0] += self.partials
        for value, users in by_value:
            self.branches.append(self._add_values(value, users, f"{PARTIAL}{len(calls)}"))
        if by_value and not needs_whole_groups:  # This saves a scan.
            self.branches[:2] = [self.branches[1] + self.branches[0]]

    def _add_partials(self, call: exp.Expr, name: str, phases: Aggregate) -> None:
        """Add the partial results of an aggregate as columns that start with `name`."""
        pieces, columns = {key: self._sql(node) for key, node in phases.nodes.items()}, []
        for key in pieces.keys() & {"x", "y"}:  # A template can apply an operator to an argument.
            if not isinstance(phases.nodes[key], exp.Column):
                pieces[key] = Sql("({})", pieces[key])
        for number, template in enumerate(phases.parts):
            sql = Sql(template, **pieces)
            column = self._name_of(name + f"_{number}" * (len(phases.parts) > 1), sql)
            columns.append(column)
            self.partials[column] = sql
            if phases.state:
                self.states[column] = f"to_aggregate_state({column}, {phases.state}) AS {column}"
        self._replace_node(call, phases.final.format(*columns))

    def _value_of(self, call: exp.Expr) -> exp.Expr:
        """Return the argument from whose values and their counts `call` can be computed."""
        if (argument := distinct_argument(without_filter(call))) is not None:
            return argument
        name, percentile = called(function_of(call)), percentile_of(call, self._names.type_of)
        inner = calls_and_columns(percentile.row) if percentile and percentile.row else []
        if percentile is None or not all(map(self._split, inner)):
            raise NotMergeable(f"{name} needs all rows at once")
        if not percentile.accepts(kind := self._names.type_of(percentile.value)):
            what = f"the type {kind.abbreviated}" if kind.name else "an unknown type"
            raise NotMergeable(f"{name} of {what} needs all rows at once")
        return percentile.value

    def _add_values(self, value: exp.Expr, calls: Sequence[exp.Expr], prefix: str) -> list[str]:
        """Compute `calls` from the values of their argument, and return the columns of its branch.

        The names of the counts start with `prefix`.
        """
        filters = [call.expression.this if isinstance(call, exp.Filter) else None for call in calls]
        conditions = dict.fromkeys("" if one is None else self._sql(one) for one in filters)
        sql = self._sql(value)
        if all(conditions):
            self.needs_branches = True
            sql = f"CASE WHEN ({') OR ('.join(conditions)}) THEN {sql} END"
        key, counts = self._add_key(value, sql), dict[str, str]()

        def count_of(condition: exp.Expr | None) -> str:
            sql = "count(*)" + (f" FILTER (WHERE {self._sql(condition)})" if condition else "")
            name = counts.setdefault(sql, f"{prefix}_{len(self.partials)}")
            self.partials[name], self.needs_branches = sql, True
            return name

        for call, condition in zip(calls, filters, strict=True):
            if (argument := distinct_argument(without_filter(call))) is not None:
                self._replace_node(argument, key)
                if condition is not None:
                    has_others = len(conditions) > 1
                    self._replace_node(
                        condition, f"{count_of(condition)} > 0" if has_others else "true"
                    )
            elif percentile := percentile_of(call, self._names.type_of):
                self._add_percentile(percentile, key, count_of(condition))
        return [key, *counts.values()]

    def _add_percentile(self, percentile: Percentile, key: str, count: str) -> None:
        kind, row = self._names.type_of(percentile.value), percentile.row
        position = self._text.cut(*span_of(row, self._text), self.edits) if row else ""
        sql = percentile.merged_sql(key, kind, count, position)
        self._replace_node(percentile.whole, f"({sql})")

    def _key_column(self, node: exp.Expr) -> str:
        """Return the column of the partial results that has the grouping key `node`, or ''."""
        if self._has_sets:
            self._check_notation(node)
        keys = zip(self.keys, self._grouping, strict=False)
        return next((name for name, key in keys if same_expression(node, key, self._scope)), "")

    def _check_notation(self, node: exp.Expr) -> None:
        """Check that DuckDB takes `node` for exactly those keys that have its identity."""
        own = notation(node, self._scope)
        for key, other in self._notations:
            if same_expression(node, key, self._scope):
                is_ambiguous = own != other
            elif own and other:
                is_ambiguous = own == other
            else:
                is_ambiguous = type(node) is type(unparenthesized(key))
            if is_ambiguous:
                raise NotMergeable(_AMBIGUOUS_KEY)

    def _replace_sets(self, group: exp.Expr) -> None:
        """Replace the elements of the grouping sets in `group` with the key columns."""
        if has_constant_in_sets(self._scope):
            raise NotMergeable("a grouping set contains a constant")
        elements: dict[str, exp.Expr] = {}
        for element in group_elements(group):
            key = group_key(element, self._scope)
            if elements.setdefault(column := self._key_column(key), element) != element:
                raise NotMergeable(_AMBIGUOUS_KEY)
            self._replace_node(element, column)

    def _replace_keys(self, root: exp.Expr, clause: str) -> None:
        """Replace the grouping keys in `root` with the key columns of the partial results.

        `clause` is sqlglot's name for the clause that contains `root`.
        """
        pending = [(root, False)]
        while pending:
            node, is_windowed = pending.pop()
            field_name = self._field_name(node) if is_unnamed_field(node) else ""
            node = unparenthesized(node)
            if not is_windowed and is_aggregate(node):
                continue
            if isinstance(node, exp.Literal | exp.Null | exp.Boolean):
                if clause == "expressions":
                    self._replace_constant(node)
                continue
            if called(node) in GROUPING_FUNCTIONS and not all(
                one.find(exp.Column) for one in node.iter_expressions()
            ):
                raise NotMergeable("GROUPING refers to a constant")
            if isinstance(node, exp.Query):
                if not self._names.is_closed(node):
                    raise NotMergeable("a subquery refers to the grouping columns")
                continue
            if clause != "expressions" and self._is_alias(node):
                self._check_alias(node, clause)
                self.reads_aliases = True
                continue
            key = self._key_column(node)
            # In HAVING, `x + 1` is not the grouping key `x + 1` if `x` is an alias.
            if key and not (clause == "having" and any(map(self._is_alias, own_nodes(node)))):
                self._replace_node(node, field_name + key)
            elif isinstance(node, exp.Column):
                raise NotMergeable(f"{node.name} is not a grouping key")
            else:
                pending += below(node, is_windowed)

    def _replace_constant(self, node: exp.Expr) -> None:
        """Replace an integer operand that equals a key. Unlike a literal, a key has a fixed type.

        Other constants can be part of the syntax, as in `IS NULL` or `DECIMAL(9, 2)`.
        """
        is_operand = node.is_int and isinstance(outermost(node, exp.Paren).parent, _COMBINING)
        if is_operand and not self._has_sets and (key := self._key_column(node)):
            self._replace_node(node, key)

    def _is_alias(self, node: exp.Expr) -> bool:
        return self._scope.names_other_item(node)

    def _check_alias(self, name: exp.Expr, clause: str) -> None:
        """Check that DuckDB reads `name` as an alias, even if a column has the same name.

        HAVING prefers the alias unless the column is a grouping key. Other clauses prefer the
        column.
        """
        column = self._scope.resolve(name)
        is_preferred = clause == "having" and column is not None and column[0] != ""
        if self._key_column(name) or (column is not None and not is_preferred):
            raise NotMergeable(f"{name.name} is both a column and the alias of another expression")

    def _field_name(self, argument: exp.Expr) -> str:
        """Return the prefix `"x" := ` that preserves the field name in `struct_pack(x)`.

        The merge query renames the column `x`. Without the prefix, the field would be renamed too.

        Raises:
            NotMergeable: If the argument is not a plain column.
        """
        scope = self._scope
        if scope.column(argument) is None or folded(argument.name) in scope.aliases:
            raise NotMergeable(UNNAMED_FIELD)
        return f"{quoted(argument.name)} := "
