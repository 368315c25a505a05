"""Mappings that are cheap to make: one reads through to a view, one shares what has not changed."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping
from typing import Any, TypeVar

from accel_dask.model.ids import DatasetId, TenantId

K = TypeVar("K")
V = TypeVar("V")


class Lookup(Mapping[K, V]):
    """Asks for each value when it is wanted, so that a reader of one does not depend on all."""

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
    """Immutable values by dataset, kept by tenant."""

    __slots__ = ("_tenants",)

    def __init__(self) -> None:
        self._tenants: dict[TenantId, dict[DatasetId, V]] = {}

    def changed(self, changes: Mapping[DatasetId, V | None]) -> ByDataset[V]:
        """These values after `changes`, of which None deletes."""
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

    def of(self, tenant: TenantId) -> Mapping[DatasetId, V]:
        """The values of one tenant's datasets."""
        return self._tenants.get(tenant, {})

    def __getitem__(self, dataset: DatasetId) -> V:
        return self._tenants[dataset[0]][dataset]

    def __iter__(self) -> Iterator[DatasetId]:
        return (dataset for values in self._tenants.values() for dataset in values)

    def __len__(self) -> int:
        return sum(map(len, self._tenants.values()))

    def __bool__(self) -> bool:
        return bool(self._tenants)
