"""Mappings that are cheap to create: a lazy lookup and a copy-on-write map."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping
from typing import Any, TypeVar

from accel_dask.model.ids import DatasetId, TenantId

K = TypeVar("K")
V = TypeVar("V")


class Lookup(Mapping[K, V]):
    """A mapping that fetches each value only when it is accessed.

    A cached computation that uses the mapping therefore depends only on the keys that it accesses.
    """

    __slots__ = ("_find", "_keys")

    def __init__(self, find: Callable[[K], V | None], keys: Callable[[], Collection[Any]]) -> None:
        self._find = find
        self._keys = keys

    def __getitem__(self, key: K) -> V:
        value = self._find(key)
        if value is None:
            raise KeyError(key)
        return value

    def __contains__(self, key: Any) -> bool:
        return self._find(key) is not None

    def __iter__(self) -> Iterator[K]:
        return iter(self._keys())

    def __len__(self) -> int:
        return len(self._keys())


class ByDataset(Mapping[DatasetId, V]):
    """An immutable mapping keyed by dataset. Copies share the entries of unchanged tenants."""

    __slots__ = ("_tenants",)

    def __init__(self) -> None:
        self._tenants: dict[TenantId, dict[DatasetId, V]] = {}

    def changed(self, changes: Mapping[DatasetId, V | None]) -> ByDataset[V]:
        """Return a copy with `changes` applied. A value of None deletes the entry."""
        touched: dict[TenantId, dict[DatasetId, V]] = {}
        for dataset, value in changes.items():
            known = self._tenants.get(dataset.tenant, {})
            if known.get(dataset) is value:
                continue
            if dataset.tenant not in touched:
                touched[dataset.tenant] = known.copy()
            if value is None:
                del touched[dataset.tenant][dataset]
            else:
                touched[dataset.tenant][dataset] = value
        if not touched:
            return self
        after = ByDataset[V]()
        after._tenants = self._tenants | touched
        for tenant, values in touched.items():
            if not values:
                del after._tenants[tenant]
        return after

    def with_entries_of(self, other: ByDataset[V], tenant: TenantId) -> ByDataset[V]:
        """Return a copy in which the entries of `tenant` are replaced with those in `other`."""
        after = ByDataset[V]()
        after._tenants = self._tenants | {tenant: other._tenants.get(tenant, {})}
        if not after._tenants[tenant]:
            del after._tenants[tenant]
        return after

    def tenants_changed_since(self, earlier: ByDataset[V]) -> list[TenantId]:
        """Return the tenants whose entries were replaced or removed since `earlier`."""
        if earlier is self:
            return []
        now = self._tenants
        return [name for name, values in earlier._tenants.items() if now.get(name) is not values]

    def of(self, tenant: TenantId) -> Mapping[DatasetId, V]:
        """Return the entries of one tenant."""
        return self._tenants.get(tenant, {})

    def __getitem__(self, dataset: DatasetId) -> V:
        return self._tenants[dataset[0]][dataset]

    def __iter__(self) -> Iterator[DatasetId]:
        return (dataset for values in self._tenants.values() for dataset in values)

    def __len__(self) -> int:
        return sum(map(len, self._tenants.values()))

    def __bool__(self) -> bool:
        return bool(self._tenants)
