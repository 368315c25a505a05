"""A dataset or view as one user sees it, and the SQL that produces its rows."""

from __future__ import annotations

from collections.abc import Mapping, Sequence, Set
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import Final

from accel_dask.access import holes
from accel_dask.access.unparsed import has_unparsed_columns
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import DatasetId, EpochNumber, TenantId
from accel_dask.model.names import folded, quoted
from accel_dask.model.routing import DatasetRoute, RoutingTable
from accel_dask.model.tenant import Quota
from accel_dask.model.type_names import without_enums
from accel_dask.query_planner.bind.scopes import Names
from accel_dask.query_planner.gate.parse import parse
from accel_dask.query_planner.plan import ParsedQuery, PlanContext, QueryDraft, Scan

ALIAS: Final = holes.hole(holes.ALIAS)
_NO_ROUTES: Final = RoutingTable(0, {}, {}, {}, b"")
_ANY_SIZE: Final = Quota(max_joins=1000, max_set_operations=1000)
"""The tenant's limits are checked later, on the statement in which a definition is expanded."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Selection:
    """The clauses of a SELECT that computes each of its rows from one row of its source."""

    source: str
    """The contents of FROM. Unless it `is_join`, it is one item without an alias."""
    values: Mapping[str, str]
    """The SQL of each column, in order and by lowercase name.

    A value refers to the source by a hole for its alias, and can be used as an operand.
    """
    conditions: tuple[str, ...] = ()
    names: tuple[str, ...]
    """The lowercase names that the source brings into scope, starting with its columns."""
    is_join: bool = False

    @classmethod
    def of_all(cls, source: str, columns: Sequence[Column]) -> Selection:
        """Return the selection of all rows and `columns` of `source`."""
        values = {folded(column.name): column_value(column.name) for column in columns}
        return cls(source=source, values=values, names=tuple(values))


def column_value(name: str) -> str:
    """Return the value that passes on the source's column `name` unchanged."""
    return f"{ALIAS}.{quoted(name)}"


@dataclass(frozen=True, slots=True, kw_only=True)
class CompiledGrant:
    """A grant whose SQL has holes for the table's columns and for claims."""

    conditions: tuple[str, ...]
    """The row policy's conjuncts. There are none if the grant includes every row."""
    columns: Mapping[str, str]
    """The SQL of each granted column by lowercase name, which is either its hole or a mask."""
    mappings: frozenset[str]
    """The datasets that the policy's subqueries read."""
    inner_names: frozenset[str]
    """The lowercase names in the policy's subqueries that would hide a table of the same name."""
    claims: frozenset[str]
    """The uses of claims; see `claim_use`."""


@dataclass(frozen=True, kw_only=True)
class Relation:
    """A dataset or view as a user with certain roles sees it."""

    id: DatasetId
    columns: tuple[Column, ...]
    """The columns that the user sees."""
    base: Selection
    """All rows and columns, before any grant is applied."""
    unmerged: Selection
    """The same rows as `base`, selected from a single dataset or subquery."""
    safe: frozenset[str]
    """The lowercase names of the columns whose computation cannot fail on any row."""
    datasets: frozenset[str]
    """The datasets that `base` reads."""
    is_view: bool = False
    grants: tuple[CompiledGrant, ...] = ()
    """The grants that limit what the user sees, or none if the user has full access."""
    hides_rows: bool = False
    """Whether the source has rows that the user must not learn anything about."""
    cast: frozenset[str] = field(default_factory=frozenset)
    """The columns whose ENUM type is replaced, because its labels could reveal hidden values."""

    @property
    def is_plain(self) -> bool:
        """Whether this is a dataset to which the user has full access."""
        return not self.is_view and not self.grants

    @cached_property
    def route(self) -> DatasetRoute:
        """A route that has the relation's name and columns, but no data."""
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

    def restricted_to(self, grants: Sequence[CompiledGrant]) -> Relation:
        """Return the part of this relation that at least one of `grants` includes."""
        # A grant without a policy includes no rows either, if its mask needs a missing claim.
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
        return replace(
            self,
            columns=tuple(columns),
            base=self.unmerged if has_subquery and self.base.is_join else self.base,
            safe=frozenset(safe),
            grants=tuple(grants),
            hides_rows=hides_rows,
            cast=frozenset(cast),
        )

    def selection(self, missing_claims: Set[str]) -> Selection:
        """Return the SELECT that produces what the user sees.

        A grant includes no rows if it needs one of `missing_claims`.
        """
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
        )

    def _value(self, column: Column, grants: Sequence[CompiledGrant]) -> str:
        """Return a column's value, which is clear only in the rows of a grant without a mask."""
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
    """Return a dataset as a user with full access sees it."""
    # With its schema, the name cannot refer to a CTE of the user's statement.
    everything = Selection.of_all(f"{quoted(dataset.tenant)}.{quoted(dataset.name)}", columns)
    return Relation(
        id=dataset,
        columns=columns,
        base=everything,
        unmerged=everything,
        safe=frozenset(everything.values),
        datasets=frozenset([dataset.name]),
    )


def parse_definition(sql: str, tenant: TenantId) -> ParsedQuery:
    """Parse an operator's SQL, which must pass the same gate as a user's query.

    Raises:
        QueryError: If the gate rejects the statement.
    """
    context = PlanContext(tenant=tenant, routing=_NO_ROUTES, quota=_ANY_SIZE)
    parsed = parse(QueryDraft(sql=sql), context).parsed
    assert parsed is not None
    return parsed


def names_of(parsed: ParsedQuery, relations: Sequence[Relation]) -> Names:
    """Resolve the names of `parsed`, given the relation of each of its tables.

    The bindings are complete only if they have every column reference that DuckDB will find.
    """
    scans = tuple(
        Scan(reference=reference, route=relation.route, shards=())
        for reference, relation in zip(parsed.tables, relations, strict=True)
    )
    names = Names(QueryDraft(sql=parsed.text, parsed=parsed, scans=scans))
    columns = {name for one in relations for name in (*one.base.names, *one.base.values)}
    if has_unparsed_columns(parsed, columns):
        names.bindings = names.bindings._replace(is_complete=False)
    return names
