"""Determines which of a tenant's datasets and views a set of roles can read."""

from __future__ import annotations

import itertools
from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Final

from accel_dask.access.grants import compile_grant
from accel_dask.access.relations import Relation, dataset_relation
from accel_dask.access.views import compile_view
from accel_dask.errors import (
    AccelError,
    InvalidQuery,
    NotResident,
    PermissionDenied,
    QueryError,
)
from accel_dask.model.access.roles import Grant, TenantAccess
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import DatasetId, TenantId
from accel_dask.model.names import folded
from accel_dask.sql.bind.resolve import own_name, unknown_table
from accel_dask.sql.tree import TableReference

DatasetColumns = Mapping[str, tuple[Column, ...] | None]
"""The columns of each dataset of a tenant. The value is None for an unpublished dataset."""

_serial_numbers = itertools.count()


class Schema:
    """The datasets and views that a user can refer to in SQL. A schema is immutable once built."""

    def __init__(self, tenant: TenantId) -> None:
        self.tenant: Final = tenant
        self.serial_number: Final = next(_serial_numbers)
        """Identifies the schema in the keys of caches."""
        self.names: Final[dict[str, str]] = {}
        """The exact name of each table, by lowercase name."""
        self.relations: Final[dict[str, Relation]] = {}
        """The tables that can be read now, by lowercase name."""
        self.errors: Final[dict[str, AccelError]] = {}
        """The error to raise for each unreadable table, by lowercase name."""

    def lookup(self, reference: TableReference) -> Relation:
        """Return the relation that `reference` names.

        Raises:
            UnknownTable: If there is no such table, or the user has no grant on it.
            NotResident: If the table, or a dataset that it needs, has never been published.
            InvalidQuery, PermissionDenied: If the definition of the view or grant is broken.
        """
        name = own_name(reference, self.tenant)
        if name not in self.names:
            raise unknown_table(reference, self.relations, self.tenant)
        return self.relation(name)

    def relation(self, name: str) -> Relation:
        """Return the relation called `name`. The name must be a key of `names`."""
        if (error := self.errors.get(name)) is not None:
            raise type(error)(str(error))
        return self.relations[name]

    def controlling(self, relations: Iterable[Relation]) -> frozenset[DatasetId]:
        """Return the datasets whose rows can decide which data the user sees through `relations`.

        These are the mapping datasets of the row policies, and the datasets of the views, because
        any table in a view could hold permissions. A view does not count if the user has full
        access to all of its datasets.
        """
        names: set[str] = set()
        for relation in relations:
            names |= relation.mappings
            read = (self.relations.get(folded(name)) for name in relation.datasets)
            if relation.is_view and not all(one and one.is_plain for one in read):
                names |= relation.datasets
        return frozenset(DatasetId(self.tenant, name) for name in names)


class FullSchema(Schema):
    """All datasets and views of a tenant."""

    def __init__(
        self, tenant: TenantId, definitions: TenantAccess, columns: DatasetColumns
    ) -> None:
        super().__init__(tenant)
        self.definitions: Final = definitions
        self.columns: Final = columns
        self._compiling: set[str] = set()
        tables = [*columns, *definitions.views]
        self.names.update((folded(name), name) for name in tables)
        for name, count in Counter(map(folded, tables)).items():
            if count > 1:
                self.errors[name] = InvalidQuery(
                    f"The table name {name} is ambiguous, because several tables of tenant "
                    f"{tenant} have that name. Rename all but one."
                )
        for name in self.names:
            self._compile(name)

    def relation(self, name: str) -> Relation:
        if name in self._compiling:
            raise InvalidQuery(
                f"The view {self.names[name]} refers to itself, directly or through other views."
            )
        self._compile(name)
        return super().relation(name)

    def _compile(self, key: str) -> None:
        if key in self.relations or key in self.errors:
            return
        name = self.names[key]
        if (view := self.definitions.views.get(name)) is not None:
            self._compiling.add(key)
            try:
                self.relations[key] = compile_view(view, self.lookup, self.columns)
            except NotResident as error:
                self.errors[key] = error
            except QueryError as error:
                self.errors[key] = InvalidQuery(f"The view {name} is invalid: {error}")
            finally:
                self._compiling.discard(key)
        elif columns := self.columns[name]:
            self.relations[key] = dataset_relation(DatasetId(self.tenant, name), columns)
        else:
            self.errors[key] = NotResident(
                f"Dataset {self.tenant}.{name} is not in memory. It can be queried as soon as a "
                "publish has finished loading."
            )

    def restricted_to(self, roles: Iterable[str]) -> Schema:
        """Return this schema, limited to what any of `roles` is allowed to read.

        A single invalid grant makes its table unreadable.
        """
        grants: dict[str, list[Grant]] = {}
        for role in filter(None, map(self.definitions.roles.get, roles)):
            for grant in role.grants:
                grants.setdefault(folded(grant.table), []).append(grant)
        schema = Schema(self.tenant)
        for key in grants.keys() & self.names.keys():
            name = schema.names[key] = self.names[key]
            try:
                schema.relations[key] = self.granted(key, grants[key])
            except NotResident:
                schema.errors[key] = NotResident(
                    f"The data of table {name} is not in memory. It can be queried as soon as a "
                    "publish has finished loading."
                )
            except QueryError:
                schema.errors[key] = PermissionDenied(
                    f"Table {name} cannot be read, because a view or grant does not fit the "
                    "columns of the requested data. An operator can see the reason with "
                    "`accel-dask role show`."
                )
        return schema

    def granted(self, name: str, grants: list[Grant]) -> Relation:
        """Return the rows and columns of a table that `grants` include.

        `name` is the table's lowercase name.

        Raises:
            QueryError: If a grant or the table's definition is invalid.
            NotResident: If a required dataset has never been published.
        """
        table = self.relation(name)
        if complete := [grant for grant in grants if grant.is_complete]:
            if not table.is_view:
                return table
            grants = complete[:1]
        return table.restricted_to([compile_grant(grant, table, self.lookup) for grant in grants])
