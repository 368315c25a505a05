"""A dataset or view as one user sees it, and the SQL that produces its rows."""

from __future__ import annotations

from collections.abc import Mapping, Sequence, Set
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import Final

from sqlglot import exp

from accel_dask.access import holes
from accel_dask.model.datasets.snapshot import Column, select_nothing
from accel_dask.model.ids import DatasetId, EpochNumber, TenantId
from accel_dask.model.names import folded, quoted
from accel_dask.model.routing import DatasetRoute
from accel_dask.model.tenant import Quota
from accel_dask.sql.bind.scans import Scan
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.compose import Sql, concatenated, identifier
from accel_dask.sql.frontends.duckdb.parse import parse
from accel_dask.sql.functions.table import CLOCK_FUNCTIONS, CLOCK_WORDS, SESSION_WORDS
from accel_dask.sql.lexer.keywords import KEYWORDS
from accel_dask.sql.tree import ParsedQuery
from accel_dask.sql.types import without_enums

ALIAS: Final = holes.hole(holes.ALIAS)
SOURCE_ALIAS: Final = "policy_source"
"""The alias of the table inside a generated subquery.

The alias must not start with `accel_`. The planner reserves that prefix for its own names, and does
not distribute a statement that uses it.
"""
_ANY_SIZE: Final = Quota(max_joins=1000, max_set_operations=1000)
"""A quota for parsing views and policies.

The tenant's real limits are checked later, after the views and policies have been expanded into the
user's statement.
"""
_VALUE_KEYWORDS: Final = (CLOCK_WORDS | SESSION_WORDS) - {"user"}


@dataclass(frozen=True, slots=True, kw_only=True)
class Selection:
    """The clauses of a SELECT that turns each source row into at most one result row."""

    source: str
    """The SQL after FROM. Unless `is_join` is true, it is one table or subquery with no alias."""
    values: Mapping[str, str]
    """The SQL of each column, keyed by lowercase name and kept in column order.

    The SQL contains a placeholder (`ALIAS`) for the source's alias. The SQL needs no parentheses
    when used as an operand.
    """
    conditions: tuple[str, ...] = ()
    names: tuple[str, ...]
    """The lowercase names that the source brings into scope, starting with its columns."""
    is_join: bool = False
    constants: frozenset[str] = frozenset()
    """The keys of the `values` that read no column."""

    @classmethod
    def of_all(cls, source: str, columns: Sequence[Column]) -> Selection:
        """Return a selection that reads `columns` from every row of `source`."""
        values = {folded(column.name): column_value(column.name) for column in columns}
        return cls(source=source, values=values, names=tuple(values))


def column_value(name: str) -> str:
    """Return the SQL that reads the source's column `name` unchanged."""
    return f"{ALIAS}.{quoted(name)}"


def guard_value(name: str) -> str:
    """Return the SQL with which a guard reads the source's column `name`.

    DuckDB has no statistics for the result of TRY. It could otherwise conclude from another
    condition that the policy holds, and remove the policy from the guard.
    """
    return f"TRY({column_value(name)})"


@dataclass(frozen=True, slots=True, kw_only=True)
class CompiledGrant:
    """A grant whose SQL has placeholders (see `holes`) for the table's columns and for claims."""

    conditions: tuple[str, ...]
    """The conditions that the row policy joins with AND. Empty if the grant includes every row."""
    columns: Mapping[str, str]
    """The SQL of each granted column, by lowercase name.

    The SQL is the mask's expression, or the column's placeholder if the column has no mask.
    """
    mappings: frozenset[str]
    """The datasets that the policy's subqueries read."""
    inner_names: frozenset[str]
    """The lowercase names of the tables, columns and aliases in the policy's subqueries.

    If the restricted table had one of these names as its alias, the subqueries could not refer to
    that table, because the inner name takes precedence.
    """
    claims: frozenset[str]
    """The uses of claims; see `claim_use`."""
    keywords: frozenset[str]
    lists_labels: bool
    """See `Relation.keywords` and `Relation.lists_labels`."""
    allows_guard: bool
    """Whether a guard can repeat the policy."""
    has_timed_mask: bool
    has_timed_policy: bool
    """Whether a mask, and whether the policy, might read the clock."""


@dataclass(frozen=True, kw_only=True)
class Relation:
    """A dataset or view, restricted to what a user's roles allow."""

    id: DatasetId
    columns: tuple[Column, ...]
    """The columns that the user sees."""
    base: Selection
    """All rows and columns, before any grant is applied."""
    unmerged: Selection
    """An equivalent of `base` that has no join in FROM. A view's SQL stays in a subquery."""
    safe: frozenset[str]
    """The lowercase names of the columns that can be computed for any row without an error."""
    datasets: frozenset[str]
    """The datasets that `base` reads."""
    is_view: bool = False
    can_fail: bool = False
    """Whether the SQL of the view might raise an error."""
    grants: tuple[CompiledGrant, ...] = ()
    """The grants that limit what the user sees. Empty if the user has full access."""
    hides_rows: bool = False
    """Whether the source has rows that must stay hidden from the user."""
    cast: frozenset[str] = field(default_factory=frozenset)
    """The ENUM columns that must be cast to a type without ENUM.

    An ENUM type lists all its possible values, which would reveal values that the user must not
    see.
    """
    keywords: frozenset[str] = frozenset()
    """The result of `value_keywords` for the view and the grants."""
    lists_labels: bool = False
    """Whether the SQL of the view or of a grant depends on the labels of an ENUM column."""
    has_timed_values: bool = False
    """Whether a column might depend on the current time, as with a mask that expires."""
    guard_base: Selection | None = None
    """`base` with `guard_value` for each column, or None if no guard is possible."""

    @property
    def is_plain(self) -> bool:
        """Whether this relation is a dataset that no grant restricts."""
        return not self.is_view and not self.grants

    @cached_property
    def route(self) -> DatasetRoute:
        """A stand-in `DatasetRoute` for resolving names. It has columns, but no shards."""
        return DatasetRoute(
            dataset_id=self.id, epoch=EpochNumber(0), snapshot_id=None, columns=self.columns,
            shards=(), executors=(), is_view=self.is_view,
        )  # fmt: skip

    @cached_property
    def claims(self) -> frozenset[str]:
        return frozenset[str]().union(*(grant.claims for grant in self.grants))

    @cached_property
    def mappings(self) -> frozenset[str]:
        return frozenset[str]().union(*(grant.mappings for grant in self.grants))

    def emptied(self) -> Relation:
        """Return a relation that has the same visible columns and no rows, and reads no dataset."""
        query = concatenated("(", concatenated(select_nothing(self.columns)), ")")
        nothing = Selection.of_all(query, self.columns)
        return replace(dataset_relation(self.id, self.columns), base=nothing, unmerged=nothing)

    def restricted_to(self, grants: Sequence[CompiledGrant]) -> Relation:
        """Return this relation, limited to the data that any of `grants` includes."""
        # Even a grant without a policy can hide rows. It includes no rows if its mask needs a claim
        # that the user lacks.
        hides_rows = self.is_view or all(grant.conditions or grant.claims for grant in grants)
        columns, cast, safe = [], set(), set(self.safe)
        for column in self.columns:
            name = folded(column.name)
            values = [grant.columns.get(name) for grant in grants]
            if not any(values):
                continue
            is_clear = all(value == holes.hole(holes.COLUMN, name) for value in values)
            if is_clear and not hides_rows:
                columns.append(column)
                continue
            kind = without_enums(column.type)
            columns.append(
                Column(name=column.name, type=kind, zone=column.zone, has_na=column.has_na)
            )
            if kind != column.type:
                cast.add(name)
            if self.is_view and not is_clear:
                safe.discard(name)  # A mask may read a column that the view computes.
        # The aliases in a policy's subquery could hide those of a view's join.
        has_subquery = any(grant.mappings for grant in grants)
        # With several grants, the policies decide in which rows a column has its value.
        is_timed = any(g.has_timed_mask or (g.has_timed_policy and len(grants) > 1) for g in grants)
        return replace(
            self,
            columns=tuple(columns),
            base=self.unmerged if has_subquery and self.base.is_join else self.base,
            safe=frozenset(safe),
            grants=tuple(grants),
            hides_rows=hides_rows,
            cast=frozenset(cast),
            keywords=self.keywords.union(*(grant.keywords for grant in grants)),
            lists_labels=self.lists_labels or any(grant.lists_labels for grant in grants),
            has_timed_values=self.has_timed_values or is_timed,
            guard_base=self.guard_base if all(grant.allows_guard for grant in grants) else None,
        )

    def selection(self, missing_claims: Set[str]) -> Selection:
        """Return a SELECT of the rows and columns that the user is allowed to see.

        A grant includes no rows if it needs one of `missing_claims`.
        """
        return self._selection(missing_claims) if missing_claims else self._with_all_claims

    def guard_conditions(self, missing_claims: Set[str]) -> tuple[str, ...] | None:
        """Return the conditions of `selection` for a guard, or None if it cannot repeat them."""
        if self.guard_base is None:
            return None
        return replace(self, base=self.guard_base).selection(missing_claims).conditions

    @cached_property
    def _with_all_claims(self) -> Selection:
        return self._selection(frozenset())

    def _selection(self, missing_claims: Set[str]) -> Selection:
        if not self.grants:
            return self.base
        grants = [grant for grant in self.grants if grant.claims.isdisjoint(missing_claims)]
        if len(grants) == 1:
            conditions = grants[0].conditions
        elif all(grant.conditions for grant in grants):
            conditions = (f"({' OR '.join(map(_policy, grants)) or 'false'})",)
        else:
            conditions = ()
        values = {folded(column.name): self._value(column, grants) for column in self.columns}
        return replace(
            self.base,
            values={name: self._on_source(value) for name, value in values.items()},
            conditions=(*self.base.conditions, *map(self._on_source, conditions)),
            constants=frozenset(
                name
                for name, value in values.items()
                if holes.names_of(value, holes.COLUMN) <= self.base.constants
            ),
        )

    def _value(self, column: Column, grants: Sequence[CompiledGrant]) -> str:
        """Return the SQL of a column's value.

        A row shows the real value only if some grant includes the row and does not mask the column.
        """
        name = folded(column.name)
        clear = holes.hole(holes.COLUMN, name)
        granting = sorted(
            (grant for grant in grants if name in grant.columns),
            key=lambda grant: (grant.columns[name] != clear, bool(grant.conditions)),
        )
        if not granting:
            return f"CAST(NULL AS {column.type})"
        values = [grant.columns[name] for grant in granting]
        is_uniform = len(granting) == len(grants) and len(set(values)) == 1
        if name in self.cast:
            values = [f"CAST({v} AS {column.type})" if v == clear else v for v in values]
        if is_uniform or not granting[0].conditions:
            return values[0]
        cases = (f"WHEN {_policy(g)} THEN {v}" for g, v in zip(granting, values, strict=True))
        return f"(CASE {' '.join(cases)} END)"

    def _on_source(self, sql: str) -> str:
        return holes.filled(sql, holes.COLUMN, self.base.values.__getitem__)


def _policy(grant: CompiledGrant) -> str:
    return f"({' AND '.join(grant.conditions) or 'true'})"


def dataset_relation(dataset: DatasetId, columns: tuple[Column, ...]) -> Relation:
    """Return the unrestricted relation for a dataset."""
    # The name is qualified with its schema, so it cannot refer to a CTE of the user's statement.
    everything = Selection.of_all(
        Sql("{}.{}", *map(identifier, (dataset.tenant, dataset.name))), columns
    )
    guard_values = {folded(column.name): guard_value(column.name) for column in columns}
    return Relation(
        id=dataset,
        columns=columns,
        base=everything,
        unmerged=everything,
        guard_base=replace(everything, values=guard_values),
        safe=frozenset(everything.values),
        datasets=frozenset([dataset.name]),
    )


def parse_definition(sql: str, tenant: TenantId) -> ParsedQuery:
    """Parse an operator's SQL, which must pass the same gate as a user's query.

    Raises:
        QueryError: If the gate rejects the statement.
    """
    return parse(sql, tenant, _ANY_SIZE)


def value_keywords(parsed: ParsedQuery) -> frozenset[str]:
    """Return the keywords in `parsed` that a column or alias could hide, such as `current_date`."""
    return frozenset(filter(parsed.mentions, _VALUE_KEYWORDS))


def may_read_clock(parsed: ParsedQuery, ignored: type[exp.Expr] | None = None) -> bool:
    """Return whether `parsed` might read the clock outside the nodes of the type `ignored`."""
    names = CLOCK_FUNCTIONS | CLOCK_WORDS
    calls = (call for name in names for call in parsed.calls.get(name, ()))
    is_called = any(not (ignored and call.find_ancestor(ignored)) for call in calls)
    return is_called or not names.isdisjoint(parsed.omitted.words)


def _defines_aliases(columns: exp.Expr) -> bool:
    """Return whether COLUMNS has a RENAME or REPLACE, or an alias that refers to its pattern."""
    item = columns.find_ancestor(exp.Alias)
    return columns.find(exp.Alias) is not None or (item is not None and "\\" in item.alias)


def names_of(parsed: ParsedQuery, relations: Sequence[Relation]) -> Names:
    """Resolve the names in `parsed`. `relations` has one relation for each of `parsed.tables`.

    sqlglot sometimes omits a column reference from the syntax tree, although DuckDB would read that
    column. If this might have happened in `parsed`, or if COLUMNS might define an alias that the
    tree does not show, the result's `bindings.is_complete` is false.
    """
    scans = tuple(
        Scan(reference=reference, route=relation.route, shards=())
        for reference, relation in zip(parsed.tables, relations, strict=True)
    )
    names = Names(parsed, scans)
    if any(map(_defines_aliases, parsed.find_all(exp.Columns))):
        names.bindings = names.bindings._replace(is_complete=False)
    if omitted := parsed.omitted.operands:
        known = {name for one in relations for name in (*one.base.names, *one.base.values)}
        known.update(folded(node.name) for node in parsed.find_all(exp.Identifier))
        if omitted - KEYWORDS - CLOCK_WORDS or omitted & known:
            names.bindings = names.bindings._replace(is_complete=False)
    return names
