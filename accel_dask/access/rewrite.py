"""Rewrites a statement so that it reads only what the user can see.

Each table name is replaced in one of three ways. The first that applies is used:

1. The table's definition is *merged* into the SELECT that reads it; see `merging`. Pruning, rollups
   and distribution then work as they do for a handwritten statement.
2. The name is replaced with a subquery.
3. If the table has hidden rows and the statement is not leakproof, the subquery ends in `OFFSET 0`.
   DuckDB moves nothing across this *barrier*, so the user's expressions see only visible rows.

Two other kinds of barrier let the table be merged, and read a rollup. If only conditions on the
table in its own WHERE clause can fail, they get a guard; see `guards`. If the table is in a
leakproof subquery that aggregates, that subquery ends in `OFFSET 0`.

The casts that keep the order of ENUM values are added here too, because the planner would also see
the ENUM types of hidden columns.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence, Set
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

from sqlglot import exp

from accel_dask.access import holes
from accel_dask.access.guards import Guard, guard_of
from accel_dask.access.join_inputs import JoinInputs
from accel_dask.access.leakproof import Assumption, Conditions, Constant
from accel_dask.access.merging import Table, merge
from accel_dask.access.relations import SOURCE_ALIAS, Relation, column_value, names_of
from accel_dask.model.names import folded
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.bind.sources import Place
from accel_dask.sql.bind.unknown_columns import check_columns
from accel_dask.sql.calls import is_aggregate, is_simple_in_filter
from accel_dask.sql.compose import (
    Sql,
    concatenated,
    identifier,
    joined,
    listed,
    number,
    plain,
    string,
)
from accel_dask.sql.frontends.duckdb.implicit_names import name_preserving_edits
from accel_dask.sql.lexer.fingerprint import DUCKDB
from accel_dask.sql.nodes import clauses_of, conjuncts_of
from accel_dask.sql.printers.duckdb import SplicedText, placeholders, table_edit
from accel_dask.sql.rewrites.enum_order import enum_casts
from accel_dask.sql.rewrites.inlining import where_edits
from accel_dask.sql.tree import Edit, ParsedQuery, called

_CLOCK_CALLS: Final = {
    "current_date": "today()",
    "current_timestamp": "now()",
    "localtimestamp": "current_localtimestamp()",
}


@dataclass(frozen=True, slots=True)
class Rewritten:
    """A statement with its views expanded and its grants applied.

    It can be reused for a statement that differs only in literals that are not `fixed`, provided
    that `literal_classes` returns the same result for both statements and that its `assumptions`
    hold.
    """

    sql: str
    """The statement, with placeholders for claims and for `ParsedQuery.literals`."""
    has_barrier: bool
    fixed: tuple[int, ...]
    """The indexes of the literals that the result depends on, such as a label that is cast."""
    assumptions: tuple[Assumption, ...]
    lists_labels: bool
    """Whether the statement depends on the labels of an ENUM column."""
    parts: str = ""
    """The one statement that was rewritten, as composed SQL with placeholders. It keeps that
    statement's tree in memory, so a cache must drop it.
    """
    filters: frozenset[tuple[int, int]] = frozenset()
    """The spans of the filters in `ParsedQuery.text`, and of any parentheses around a filter.

    A filter is a conjunct of WHERE that the rewrite leaves unchanged, and that has no effect on how
    the rest of any statement with the same FROM clause is rewritten.
    """
    edits: Sequence[Edit] = ()
    """The edits that turn `ParsedQuery.text` into `sql`."""

    @property
    def reusable(self) -> Rewritten:
        """A copy without the fields that describe only the statement that was rewritten."""
        return replace(self, parts="", filters=frozenset(), edits=())

    def filled(self, literals: Sequence[str], claims: Mapping[str, str]) -> str:
        """Return the statement's SQL with all placeholders filled in.

        `literals` has the SQL of each literal, by position. `claims` has the SQL for each use of a
        claim.
        """
        pieces = self.sql.split("\0")
        pieces[1::2] = [
            literals[int(piece[1:])] if piece[0] == holes.LITERAL else claims[piece[1:]]
            for piece in pieces[1::2]
        ]
        return "".join(pieces)

    def composed(self, literals: Sequence[str], claims: Mapping[str, str]) -> str:
        """Return the result of `filled` with its parts, for the statement that was rewritten."""
        sql = holes.composed(self.parts, holes.LITERAL, lambda n: _constants(literals[int(n)]))
        return holes.composed(sql, holes.CLAIM, lambda use: _constants(claims[use]))


def _constants(sql: str) -> str:
    """Return a literal or a list of literals as composed SQL."""
    items = DUCKDB.items(sql)
    composed = listed(map(string if sql[0] == "'" else number, items))
    return composed if composed == sql else sql


def rewrite(
    parsed: ParsedQuery,
    relations: Sequence[Relation],
    missing_claims: Set[str] = frozenset(),
    parameters: Sequence[Constant | None] = (),
    *,
    checks_columns: bool = False,
    has_long_list: bool = False,
) -> Rewritten:
    """Return the statement `parsed` with its views expanded and its grants applied.

    Args:
        parsed: A statement that has passed the gate.
        relations: The relation for each of `parsed.tables`.
        missing_claims: The claims that the user lacks, in the format of `claim_use`.
        parameters: What is known about the value of each parameter.
        checks_columns: Whether to reject an unknown or hidden column now; see `check_columns`.
            Otherwise DuckDB rejects it in the rewritten statement.
        has_long_list: Whether a literal or claim rules out a guard; see `values_fit_guard`.

    Raises:
        InvalidQuery: If an ENUM is compared with an unsuitable value; see `enum_casts`.
        UnsupportedQuery: If the rewrite cannot keep the name of a column that has no alias, and the
            result's values might depend on that name, as with UNPIVOT.
    """
    names = names_of(parsed, relations)
    if checks_columns:
        check_columns(names)
    return _Rewriter(names, relations, missing_claims, parameters).rewritten(has_long_list)


def _is_safe(names: Names, relations: Mapping[int, Relation], place: Place) -> bool:
    relation = relations[id(names.bindings.nodes[place.table])]
    return folded(relation.columns[place.column].name) in relation.safe


class _Rewriter:
    def __init__(
        self,
        names: Names,
        relations: Sequence[Relation],
        missing_claims: Set[str],
        parameters: Sequence[Constant | None],
    ) -> None:
        self._parsed = parsed = names.parsed
        self._names = names
        self._missing_claims = missing_claims
        self._tables = [
            Table(reference, relation, relation.selection(missing_claims), self._names)
            for reference, relation in zip(parsed.tables, relations, strict=True)
        ]
        by_node = {id(table.reference.node): table.relation for table in self._tables}
        known = {
            id(node): constant
            for node, index in placeholders(parsed)
            if index < len(parameters) and (constant := parameters[index]) is not None
        }
        self._conditions = Conditions(names, partial(_is_safe, names, by_node), known)
        literals = (
            Edit(start=at.start, end=at.end, replacement=holes.hole(holes.LITERAL, at.number))
            for at in parsed.literals
        )
        self._casts = enum_casts(self._names)
        self._literals = list(literals)
        operands = self._casts.added_to(self._literals)
        self._text = SplicedText(parsed, [*parsed.edits, *operands])

    def rewritten(self, has_long_list: bool) -> Rewritten:
        hides_rows = any(table.relation.hides_rows for table in self._tables)
        is_leakproof = not hides_rows or self._conditions.are_all_leakproof()
        guard = None if is_leakproof or has_long_list else self._guard()
        edits: list[Edit] = []
        renaming: list[Edit] = []
        conditions: dict[int, list[str]] = defaultdict(list)
        has_barrier, is_merged, barriers = guard is not None, True, set[int]()
        for table in self._tables:
            needs_barrier = table.relation.hides_rows and guard is None
            if (
                needs_barrier
                and self._has_safe_aggregates(table.relation)
                and self._has_safe_joins(table)
            ):
                end = None if is_leakproof else self._end_of_leakproof_subquery(table)
                needs_barrier = not is_leakproof and end is None
                barriers.update(filter(None, [end]))
            has_barrier |= needs_barrier
            merged = None if needs_barrier else merge(table, self._text)
            if merged is None:
                is_merged &= table.relation.is_plain
                edits.append(table_edit(table.reference, self._subquery(table, needs_barrier)))
                continue
            edits += merged.edits
            renaming += merged.renaming
            conditions[id(table.select)] += merged.conditions
        if self._tables:
            renaming += self._names.own_prefixes(self._text, self._tables[0].relation.id.tenant)
        changes = [*renaming, *self._casts.added_to()]
        edits = [*self._text.edits, *edits, *renaming]
        edits += name_preserving_edits(self._parsed, changes)
        edits = guard.added_to(SplicedText(self._parsed, edits)) if guard else edits
        for select in self._parsed.find_all(exp.Select):
            edits += where_edits(select, conditions.get(id(select), ()), self._text)
        edits += (Edit(start=end, end=end, replacement=" OFFSET 0") for end in barriers)
        has_barrier |= bool(barriers)
        with_holes, literals = edits, set(map(id, self._literals))
        sql = plain(SplicedText(self._parsed, with_holes).all())
        edits = [one for one in with_holes if id(one) not in literals]
        parts = SplicedText(self._parsed, edits).all()
        labels = self._parsed.literals if self._casts.depends_on_values else ()
        fixed = (*self._parsed.fixed, *(one.number for one in labels))
        assumptions = tuple(self._conditions.assumptions.values())
        lists_labels = bool(self._casts.types) or any(t.relation.lists_labels for t in self._tables)
        filters = frozenset(self._filters(edits) if is_merged and not has_barrier else ())
        return Rewritten(
            sql, has_barrier, fixed, assumptions, lists_labels, parts, filters, with_holes
        )

    def _guard(self) -> Guard | None:
        guard = guard_of(self._tables, self._conditions, self._missing_claims)
        return guard if guard and merge(guard.table, self._text) else None

    def _filters(self, edits: Sequence[Edit]) -> Iterator[tuple[int, int]]:
        """Yield `Rewritten.filters` of a statement into which `edits` merge all definitions.

        Each conjunct of such a statement has passed the checks for barriers and for merging.
        """
        parsed, where = self._parsed, self._parsed.tree.args.get("where")
        has_subqueries = len(parsed.find_all(exp.Query)) > 1
        if where is None or has_subqueries or parsed.marks or self._casts.depends_on_values:
            return
        for condition in conjuncts_of(where.this):
            node = condition.parent if isinstance(condition, exp.Or) else condition
            span = self._text.span(condition)
            if span is None or any(one.overlaps(*span) for one in edits):
                continue
            if all(map(self._is_independent, condition.walk())):
                while node and node.unnest() is condition and (span := self._text.span(node)):
                    yield span
                    node = node.parent

    def _is_independent(self, node: exp.Expr) -> bool:
        """Return whether `node` is as safe in another tile, and with other values of its class."""
        if isinstance(node, exp.Column):
            return self._names.table_column(node) is not None
        return is_simple_in_filter(node) and id(node) not in self._conditions.assumptions

    def _end_of_leakproof_subquery(self, table: Table) -> int | None:
        """Return the offset at which a barrier can end the subquery that aggregates `table`."""
        select = table.select
        if select is None or not select.args.get("group") or clauses_of(select, "limit", "offset"):
            return None
        owner, span = select.parent, self._text.span(select)
        is_source = isinstance(owner, exp.Subquery) and isinstance(
            owner.parent, exp.From | exp.Join
        )
        if span is None or not (is_source or isinstance(owner, exp.CTE)):
            return None
        # The conditions of a CTE are outside of `select`, but could be moved into it.
        reads_datasets = all(id(one) in self._names.scans for one in select.find_all(exp.Table))
        is_closed = reads_datasets and self._names.is_closed(select)
        return span[1] if is_closed and self._conditions.are_all_leakproof(select) else None

    def _has_safe_joins(self, table: Table) -> bool:
        """Return whether the statement's joins are safe to run on hidden rows of `table`."""
        # A policy that a guard could repeat is a plain filter, which runs before any join.
        if table.relation.guard_base is not None:
            return True
        others = (one for one in self._tables if one is not table)
        fallible = {id(one.reference.node) for one in others if one.relation.can_fail}
        return JoinInputs(self._names, self._conditions, fallible).cannot_fail(table.select)

    def _has_safe_aggregates(self, relation: Relation) -> bool:
        """Return whether the statement's aggregates are safe to run on hidden rows of `relation`.

        A subquery in a policy becomes a join, and the optimizer can aggregate before that join. The
        aggregates then see hidden rows, and must not fail on them.
        """
        if not relation.mappings:
            return True
        columns = (
            column
            for call in filter(is_aggregate, self._parsed.nodes)
            for column in call.find_all(exp.Column)
        )
        return all(
            isinstance(column.parent, exp.AggFunc | exp.Distinct)
            and self._conditions.is_plain(column)
            for column in columns
        )

    def _subquery(self, table: Table, has_barrier: bool) -> str:
        selection = table.selection
        conditions = [*selection.conditions, *(self._own_filters(table) if has_barrier else ())]
        if table.has_source_columns and not conditions and not has_barrier:
            return selection.source
        items = "*" if table.has_source_columns else listed(self._items(table))
        alias = "" if selection.is_join else f" AS {SOURCE_ALIAS}"
        tests = joined(" AND ", map(concatenated, conditions))
        clauses = Sql(" WHERE {}" if conditions else "", tests) + " OFFSET 0" * has_barrier
        select = Sql("SELECT {} FROM {}{}{}", items, selection.source, alias, clauses)
        return holes.composed(Sql("({})", select), holes.ALIAS, lambda _: SOURCE_ALIAS)

    @staticmethod
    def _items(table: Table) -> Iterator[str]:
        for column in table.relation.columns:
            value = table.selection.values[folded(column.name)]
            name = identifier(column.name)
            is_same = value == column_value(column.name)
            yield (
                Sql("{}.{}", SOURCE_ALIAS, name)
                if is_same
                else Sql("{} AS {}", concatenated(value), name)
            )

    def _own_filters(self, table: Table) -> Iterator[str]:
        """Yield copies of the user's conditions on `table` that cannot fail on any row.

        `table` is wrapped in a subquery that ends in `OFFSET 0`, so outer conditions are not pushed
        down to it. The copies go inside that subquery, so that shards without matching rows can
        still be skipped.
        """
        where = table.select.args.get("where") if table.select is not None else None
        for condition in conjuncts_of(where.this) if where is not None else ():
            span = self._text.span(condition)
            if span is None or condition.find(exp.Query, exp.Dot):
                continue
            edits = [table.value_edit(node, self._text) for node in condition.find_all(exp.Column)]
            if edits and all(edits) and self._conditions.is_leakproof(condition):
                # Inside the subquery, a keyword such as `current_date` could name a hidden column.
                edits += (
                    Edit(start=at[0], end=at[1], replacement=_CLOCK_CALLS[called(node)])
                    for node in condition.walk()
                    if called(node) in _CLOCK_CALLS and (at := self._text.span(node))
                )
                yield Sql("({})", self._text.cut(*span, filter(None, edits)))
