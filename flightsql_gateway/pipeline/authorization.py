"""The authorization stage: expands views, and applies the user's grants, policies and masks.

The stage rewrites a query's SQL. Every later stage, including the result cache and the fallback,
sees only the rewritten statement. See `accel_dask/access/rewrite.py`.
"""

from __future__ import annotations

import binascii
import threading
from collections.abc import Callable, Hashable, Mapping, Sequence, Set
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final, NamedTuple

import pyarrow as pa

from accel_dask.access.claims import claim_name, claim_sql
from accel_dask.access.guards import values_fit_guard
from accel_dask.access.leakproof import NULL, PARAMETERS, Constant, literal_classes
from accel_dask.access.relations import Relation
from accel_dask.access.rewrite import Rewritten, rewrite
from accel_dask.access.schema import DatasetColumns, FullSchema, Schema
from accel_dask.errors import (
    EpochRetired,
    InvariantViolated,
    PermissionDenied,
    StaleEpoch,
)
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import DatasetId, TenantId
from accel_dask.model.names import folded
from accel_dask.model.principal import Principal
from accel_dask.model.routing import DatasetRoute, RoutingTable
from accel_dask.model.tenant import Quota
from accel_dask.sql.cache import BoundedCache, CacheBudget, StatementCache
from accel_dask.sql.frontends.as_of import Pins
from accel_dask.sql.frontends.duckdb.statement import Statement
from accel_dask.sql.tree import ParsedQuery
from accel_dask.sql.types import without_enums
from flightsql_gateway.pipeline.authorized_tiles import AuthorizedTiles
from flightsql_gateway.pipeline.catalog.tables import visible_routes
from flightsql_gateway.pipeline.local import joins_others
from flightsql_gateway.pipeline.requests.compile_locks import CompileLock, CompileLocks
from flightsql_gateway.pipeline.requests.options import DEFAULTS
from flightsql_gateway.pipeline.requests.query import Authorization, ColumnCheck, Query
from flightsql_gateway.routing.pins import Wanted, seen_by
from flightsql_gateway.routing.transactions import Transaction
from flightsql_gateway.tenant_state import TenantLocal, TenantStates

_PROBING_LIMITS: Final = ("max_scan_", "max_gather_")
"""The name prefixes of limits that can leak information. A client could lower such a limit until
its query fails, and so learn the size of hidden data.
"""
_MAX_SCHEMAS: Final = 4
"""The number of schema versions to cache for each tenant. Queries on older epochs need the older
versions.
"""
_COLUMN_BYTES: Final = 512


class _Tables(NamedTuple):
    """The tables that a statement references, as they are visible to the user."""

    relations: tuple[Relation, ...]
    parameter_count: int
    names: tuple[str, ...]
    claims: frozenset[str]
    controlling: frozenset[DatasetId]
    is_plain: bool
    """Whether the user has full access to every dataset that the statement reads."""

    @classmethod
    def of(cls, parsed: ParsedQuery, schema: Schema) -> _Tables:
        relations = tuple(map(schema.lookup, parsed.tables))
        return cls(
            relations=relations,
            parameter_count=parsed.parameters,
            names=tuple(sorted({relation.id.name for relation in relations})),
            claims=frozenset[str]().union(*(relation.claims for relation in relations)),
            controlling=schema.controlling(relations),
            is_plain=all(relation.is_plain for relation in relations),
        )


class _Inputs(NamedTuple):
    """What the rewrite of a statement depends on, apart from its fingerprint and fixed literals."""

    schema: int
    literal_classes: Sequence[object]
    parameters: tuple[Constant | None, ...] = ()
    missing_claims: frozenset[str] = frozenset()
    has_long_list: bool = False


@dataclass(frozen=True, slots=True, eq=False)
class _Snapshot:
    """A tenant's cached schema. It is valid until the tenant's routes change."""

    table: RoutingTable
    schema: FullSchema
    visible: BoundedCache[Hashable, RoutingTable]
    """The result of `AuthorizationStage.visible` for each set of roles."""


@dataclass(slots=True)
class _TenantCaches:
    """The caches of one tenant.

    The keys do not contain users' claims, so the caches do not grow with the number of users.
    """

    schemas: BoundedCache[Hashable, Schema]
    full_schemas: list[FullSchema] = field(default_factory=list)
    compiling: threading.Lock = field(default_factory=threading.Lock)
    """A lock that prevents concurrent queries from building the same full schema twice."""
    latest: _Snapshot | None = None


class AuthorizationStage:
    """Decides what each user sees, and rewrites queries accordingly. Thread-safe."""

    def __init__(
        self,
        compile_locks: CompileLocks,
        statements: TenantLocal[StatementCache],
        tenants: TenantStates,
        budget: CacheBudget,
    ) -> None:
        self._compile_locks = compile_locks
        self._statements = statements
        self._budget = budget
        self._caches = TenantLocal(tenants, lambda _: _TenantCaches(BoundedCache(budget)))

    def authorize(
        self, query: Query, table: RoutingTable, is_cancelled: Callable[[], bool]
    ) -> Query:
        """Return `query`, rewritten to read only the data that its user is allowed to see.

        Raises:
            UnknownTable: If a table does not exist or is not granted to the user.
            PermissionDenied: If a grant cannot be applied, or the query reads individual shards
                without having full access to their table.
            AccelError: If the gate rejects the statement, or a dataset is not loaded.
        """
        principal = query.principal
        is_needed = principal.is_restricted or _may_name_view(query, table)
        if not is_needed or query.authorization or query.constants is not None or query.catalog:
            return query
        tenant, source = principal.tenant, query.explained().statement()
        pins = self.own_pins(principal, table, query.options.pins)
        pinned, wanted = seen_by(table, tenant, pins, query.transaction)
        full = self._snapshot(tenant, pinned).schema
        schema, quota = self._schema(principal, full), table.quota_of(tenant)
        lock = self._compile_locks.of(
            tenant, is_cancelled, len(source.text), principal.user, query.compilation
        )
        known = self._tables(principal, schema, source, quota, lock)
        options = query.options if pins is query.options.pins else replace(query.options, pins=pins)
        if principal.is_restricted and options.limits and _depends_on_hidden(known, pinned):
            limits = (limit for limit in options.limits if not limit[0].startswith(_PROBING_LIMITS))
            options = replace(options, limits=tuple(limits))
        if known.is_plain:
            authorization = Authorization(
                statement=query.sql, tables=known.names, schema=full.serial_number
            )
            return query.with_statement(
                source, source, options=options, authorization=authorization
            )
        if options.shard is not None:
            raise shards_denied(known.names)
        if principal.is_restricted:
            _check_current(known.controlling, wanted, query.transaction, pinned, table)
        _check_view_versions(known.relations, pins, pinned)
        claims = {use: sql for use in known.claims if (sql := claim_sql(use, principal))}
        rewritten, result = self._rewritten(query, schema, known, claims, source, quota, lock)
        return query.with_statement(
            source,
            result,
            text=query.text or query.sql,
            options=options,
            verify=partial(
                _check_unchanged,
                full.columns,
                known.relations,
                query.verify,
                lists_labels=rewritten.lists_labels,
            ),
            authorization=Authorization(
                statement=query.sql,
                tables=known.names,
                schema=full.serial_number,
                is_rewritten=True,
                source=source,
                relations=known.relations,
                has_barrier=rewritten.has_barrier,
                controlling=known.controlling,
            ),
        )

    def without_data(
        self, query: Query, table: RoutingTable, is_cancelled: Callable[[], bool]
    ) -> Query:
        """Return a query that describes the user's statement on empty tables.

        `query` must have been rewritten by `authorize`. The empty tables have only the visible
        columns, so an error of the returned query cannot depend on hidden data.
        """
        authorization, tenant = query.authorization, query.principal.tenant
        assert authorization is not None
        source = authorization.source or Statement(authorization.statement)
        empty = [relation.emptied() for relation in authorization.relations]
        with self._compile_locks.of(tenant, is_cancelled, len(source.text), query.principal.user)():
            parsed = source.parsed(tenant, table.quota_of(tenant))
            source = Statement(rewrite(parsed, empty).composed(source.fingerprint.literals, {}))
        return Query(
            sql=source.text,
            source=source,
            principal=query.principal,
            parameters=query.parameters,
            parameter_count=query.parameter_count,
            options=replace(DEFAULTS, is_rate_limited=False),
            describe_only=True,
            authorization=Authorization(statement=source.text, tables=authorization.tables),
        )

    def visible(
        self,
        principal: Principal,
        table: RoutingTable,
        pins: Pins = (),
        transaction: Transaction | None = None,
    ) -> RoutingTable:
        """Return a routing table with the tables and columns that `principal` sees.

        The result is meant for catalogs and for resolving names, and cannot be used to plan a
        query. It includes views. A dataset has shards and statistics only if the user has full
        access to it.
        """
        tenant = principal.tenant
        table, _ = seen_by(table, tenant, self.own_pins(principal, table, pins), transaction)
        if not principal.is_restricted and not table.access_of(tenant).views:
            return table
        snapshot = self._snapshot(tenant, table)
        roles = _roles_of(principal, snapshot.schema)
        visible = snapshot.visible.get(roles)
        if visible is None:
            visible = _visible_table(self._schema(principal, snapshot.schema), table)
            snapshot.visible.put(roles, visible, _COLUMN_BYTES * len(visible.declared))
        return visible

    def view_versions(self, principal: Principal, table: RoutingTable) -> dict[str, int]:
        """Return a version number for each of the user's views that reads a hidden dataset.

        The user cannot pin a hidden dataset to an epoch. Instead, the user pins the view to this
        version number. After a refresh, queries on the pinned view fail, so they never silently
        read newer data.
        """
        if not principal.is_restricted:
            return {}
        schema = self._schema(principal, self._snapshot(principal.tenant, table).schema)
        return {
            view.id.name: _view_version(view, table)
            for _, view in sorted(schema.relations.items())
            if view.is_view and any(folded(name) not in schema.names for name in view.datasets)
        }

    def controlling_version(self, principal: Principal, table: RoutingTable) -> int:
        """Return a number that changes with the datasets that control the user's access."""
        if not principal.is_restricted:
            return 0
        schema = self._schema(principal, self._snapshot(principal.tenant, table).schema)
        return _version_of(schema.controlling(schema.relations.values()), table)

    def claims_used(self, principal: Principal, table: RoutingTable) -> frozenset[str]:
        """Return the names of the claims that can affect what a user with these roles reads."""
        if not table.access_of(principal.tenant).views and not principal.is_restricted:
            return frozenset()
        schema = self._schema(principal, self._snapshot(principal.tenant, table).schema)
        return frozenset(claim_name(use) for one in schema.relations.values() for use in one.claims)

    def own_pins(self, principal: Principal, table: RoutingTable, pins: Pins) -> Pins:
        """Return a copy of `pins` that omits the datasets hidden from the user."""
        if not pins or not principal.is_restricted:
            return pins
        schema = self._schema(principal, self._snapshot(principal.tenant, table).schema)
        return tuple(pin for pin in pins if folded(pin[0]) in schema.names)

    def _snapshot(self, tenant: TenantId, table: RoutingTable) -> _Snapshot:
        caches = self._caches[tenant]
        latest = caches.latest
        if latest is not None and (
            latest.table is table or table.is_same_for(tenant, latest.table)
        ):
            return latest
        definitions, columns = table.access_of(tenant), _columns_of(table, tenant)
        with caches.compiling:
            schemas = [one for one in caches.full_schemas if one.definitions is definitions]
            schema = next((one for one in schemas if one.columns == columns), None)
            schema = schema or FullSchema(tenant, definitions, columns)
            # The most recently used come first, so that older epochs do not evict the current one.
            others = (one for one in schemas if one is not schema)
            caches.full_schemas = [schema, *others][:_MAX_SCHEMAS]
        latest = caches.latest = _Snapshot(table, schema, BoundedCache(self._budget))
        return latest

    def _schema(self, principal: Principal, full: FullSchema) -> Schema:
        roles = _roles_of(principal, full)
        if roles is None:
            return full
        schemas = self._caches[full.tenant].schemas
        schema = schemas.get((full.serial_number, roles))
        if schema is None:
            schema = full.restricted_to(roles)
            # An entry that is too large is not cached at all, which would make every query slow.
            size = sum(len(table.columns) for table in schema.relations.values()) * _COLUMN_BYTES
            schemas.put((full.serial_number, roles), schema, min(size, self._budget.bytes // 8))
        return schema

    def _tiles(
        self, principal: Principal, schema: Schema, statement: Statement
    ) -> AuthorizedTiles[_Tables]:
        classes = literal_classes(statement.fingerprint) if principal.is_restricted else ()
        cache = self._statements[schema.tenant]
        return AuthorizedTiles(cache, statement, schema.serial_number, classes)

    def _tables(
        self,
        principal: Principal,
        schema: Schema,
        statement: Statement,
        quota: Quota,
        compile_lock: CompileLock,
    ) -> _Tables:
        cache, fingerprint = self._statements[schema.tenant], statement.fingerprint
        if tables := cache.get(_Tables, schema.serial_number, fingerprint):
            return tables
        tiles = self._tiles(principal, schema, statement)
        if combined := tiles.combined():
            tables, rewritten = combined
            _store(cache, rewritten, _Inputs(schema.serial_number, tiles.classes), statement)
        else:
            with compile_lock:
                tables = _Tables.of(statement.parsed(schema.tenant, quota), schema)
        cache.put(tables, schema.serial_number, fingerprint, (), 2 * len(fingerprint.text))
        return tables

    def _rewritten(
        self,
        query: Query,
        schema: Schema,
        tables: _Tables,
        claims: Mapping[str, str],
        statement: Statement,
        quota: Quota,
        compile_lock: CompileLock,
    ) -> tuple[Rewritten, Statement]:
        """Return the rewrite of `statement`, and its result for the user's `claims`."""
        cache, fingerprint = self._statements[schema.tenant], statement.fingerprint
        parameters = _parameters(query, tables.parameter_count)
        tiles = self._tiles(query.principal, schema, statement)
        missing, values = tables.claims.difference(claims), fingerprint.literals
        inputs = _Inputs(schema.serial_number, tiles.classes, parameters, missing)

        def rewrite_anew() -> Rewritten:
            parsed = statement.parsed(schema.tenant, quota)
            return rewrite(
                parsed,
                tables.relations,
                missing,
                parameters,
                checks_columns=True,
                has_long_list=inputs.has_long_list,
            )

        def cached_rewrite() -> Rewritten:
            found = cache.get(Rewritten, inputs, fingerprint)
            if found is None or not all(one.holds(values) for one in found.assumptions):
                with compile_lock:
                    found = rewrite_anew()
                _store(cache, found, inputs, statement)
                if not missing:
                    tiles.add(statement.parsed(schema.tenant, quota), tables, found)
            return found

        rewritten = cached_rewrite()
        if rewritten.has_barrier and not values_fit_guard([*values, *claims.values()]):
            inputs = inputs._replace(has_long_list=True)
            rewritten = cached_rewrite()
        return rewritten, Statement(
            rewritten.filled(values, claims),
            lambda: (rewritten if rewritten.parts else rewrite_anew()).composed(values, claims),
        )


def _store(
    cache: StatementCache, rewritten: Rewritten, inputs: _Inputs, statement: Statement
) -> None:
    size = 2 * (len(statement.text) + len(rewritten.sql))
    cache.put(rewritten.reusable, inputs, statement.fingerprint, rewritten.fixed, size)


def _may_name_view(query: Query, table: RoutingTable) -> bool:
    views = table.access_of(query.principal.tenant).views
    return bool(views) and query.statement().fingerprint.mentions(map(folded, views))


def _depends_on_hidden(tables: _Tables, table: RoutingTable) -> bool:
    """Return whether the number of rows that a statement scans can depend on hidden data."""
    routes = (table.datasets.get(relation.id) for relation in tables.relations)
    return not tables.is_plain or joins_others([*filter(None, routes)])


def shards_denied(tables: Sequence[str]) -> PermissionDenied:
    """Return the error for a user who is not allowed to list or read the shards of `tables`."""
    return PermissionDenied(
        f"The shards of {', '.join(tables)} cannot be read separately. Reading individual "
        "shards requires full access to a dataset, and does not work for views. Run the query "
        "as a whole instead."
    )


def _check_current(
    controlling: Set[DatasetId],
    wanted: Wanted,
    transaction: Transaction | None,
    pinned: RoutingTable,
    table: RoutingTable,
) -> None:
    """Raise `EpochRetired` if an old epoch of a dataset in `controlling` could undo a revocation.

    `wanted` are the epochs that the query requests. `pinned` is the routing table that the query
    would read, and `table` is the current one.
    """
    epochs = {key: pinned.datasets[key].epoch for key in controlling if key in pinned.datasets}
    if any(
        not table.datasets[key].has_rows_of(epochs[key]) for key in epochs.keys() & wanted.keys()
    ):
        raise EpochRetired(
            "The query requests an older epoch of a dataset that a row policy or view uses to "
            "decide which rows are visible. Run the query without requesting an epoch of that "
            "dataset."
        )
    if transaction is not None:
        transaction.ages.check(epochs, table)


def _view_version(view: Relation, table: RoutingTable) -> int:
    return _version_of({DatasetId(view.id.tenant, name) for name in view.datasets}, table)


def _version_of(datasets: Set[DatasetId], table: RoutingTable) -> int:
    """Return a version number that changes when one of `datasets` is refreshed."""
    routes = map(table.datasets.get, sorted(datasets))
    epochs = [route and (route.same_rows_as or route.epoch) for route in routes]
    return binascii.crc32(repr(epochs).encode()) + 1


def _check_view_versions(relations: Sequence[Relation], pins: Pins, table: RoutingTable) -> None:
    """Raise `EpochRetired` if any view in `relations` is pinned to an outdated version."""
    views = {folded(view.id.name): view for view in relations if view.is_view} if pins else {}
    for name, version in pins:
        view = views.get(folded(name))
        if view is not None and version != _view_version(view, table):
            raise EpochRetired(
                f"The data of view {view.id.name} has been refreshed since the client pinned its "
                "version, for example with session.snapshot(). Start a new snapshot and retry "
                "the query."
            )


def _roles_of(principal: Principal, full: FullSchema) -> tuple[str, ...] | None:
    """Return the roles whose grants apply to the statement, or None if the user can read all."""
    if not principal.is_restricted:
        return None
    return full.definitions.in_effect(principal.roles, principal.endpoint)


def _columns_of(table: RoutingTable, tenant: TenantId) -> DatasetColumns:
    declared = dict.fromkeys(dataset.name for dataset in table.declared.of(tenant))
    return declared | {
        route.dataset_id.name: route.columns for route in visible_routes(table, tenant)
    }


def _visible_table(schema: Schema, table: RoutingTable) -> RoutingTable:
    tenant = schema.tenant
    routes: dict[DatasetId, DatasetRoute] = {}
    for relation in schema.relations.values():
        real, route = table.datasets.get(relation.id), relation.route
        if real is not None and relation.is_plain:
            routes[relation.id] = real
            continue
        if real is not None:
            route = replace(route, epoch=real.epoch, same_rows_as=real.same_rows_as)
        if described := real or table.fallbacks.get(relation.id):
            names = (column.name for column in relation.columns)
            route = replace(route, descriptions=described.descriptions.only(names))
        routes[relation.id] = route
    declared = [DatasetId(tenant, name) for name in schema.names.values()]
    return RoutingTable(table.revision, routes, {tenant: table.quota_of(tenant)}, {}, b"", declared)


def _parameters(query: Query, count: int) -> tuple[Constant | None, ...]:
    if not query.parameters:
        return (NULL,) * count  # The statement can only be described.
    types = pa.ipc.open_stream(query.parameters).schema.types
    return tuple(PARAMETERS.get(_kind_of(kind)) for kind in types)


def _kind_of(kind: pa.DataType) -> str:
    tests = {
        "null": pa.types.is_null(kind),
        "boolean": pa.types.is_boolean(kind),
        "number": pa.types.is_integer(kind) or pa.types.is_floating(kind),
        "text": pa.types.is_string(kind) or pa.types.is_large_string(kind),
        "time": pa.types.is_date32(kind) or (pa.types.is_timestamp(kind) and kind.unit != "ns"),
    }
    return next((name for name, is_match in tests.items() if is_match), "")


def _check_unchanged(
    assumed: Mapping[str, tuple[Column, ...] | None],
    relations: Sequence[Relation],
    verify: ColumnCheck | None,
    routes: Sequence[DatasetRoute],
    *,
    lists_labels: bool,
) -> None:
    """Raise an error if a table's columns changed between authorizing and planning the query.

    New labels of an ENUM count as a change only if the statement lists the old labels in a cast.
    """
    named = {name for one in relations for name in (*one.datasets, *one.mappings)}
    for route in routes:
        if route.dataset_id.name not in named:
            raise InvariantViolated(
                "A query reads a dataset that was not authorized. This is a bug."
            )
        before = assumed.get(route.dataset_id.name) or ()
        if route.columns != before and (
            _signature(route.columns, lists_labels) != _signature(before, lists_labels)
        ):
            raise StaleEpoch.of_columns()
    if verify is not None:
        verify([relation.route for relation in relations])


def _signature(columns: Sequence[Column], has_labels: bool) -> list[tuple[str, str, bool]]:
    """Return the names and types of `columns`, with or without the labels of ENUM types."""
    return [
        (one.name, one.type if has_labels else without_enums(one.type), "ENUM(" in one.type)
        for one in columns
    ]
