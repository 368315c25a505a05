"""Defines `View`, an indexed snapshot of the metastore's records at one revision.

Every read goes through `View.read`, which can track what was read. The dependencies of a cached
result are therefore found automatically.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import wraps
from typing import Any, Concatenate, Generic, ParamSpec, Self, TypeVar, cast

from accel_dask.model.ids import Path, Revision
from accel_dask.model.views.tree import EMPTY, Node, differences, values_of

R = TypeVar("R")
V = TypeVar("V")
P = ParamSpec("P")
W = TypeVar("W", bound="View")

Address = tuple[Any, ...]
"""A location in a view.

The first element is a record kind or an `Index`. The remaining elements are a path, or the start of
a path, within that kind or index.
"""


@dataclass(frozen=True, slots=True)
class Versioned(Generic[R]):
    """A record with the metastore revisions at which it was created and last modified."""

    record: R
    create_revision: Revision
    mod_revision: Revision


@dataclass(frozen=True, slots=True, eq=False)
class Index(Generic[R, V]):
    """A secondary index over the records of one type.

    It is built on first use and then updated incrementally. Cached results that use the index stay
    valid unless a write changes the indexed values.
    """

    record_type: type[R]
    entries: Callable[[R], Mapping[Path, V]]
    """A function that returns a record's index entries.

    Every entry in the index must have a unique path, and all paths must have the same length.
    """

    def changes(self, old: Node | None, new: Node | None) -> Iterator[tuple[Path, V | None]]:
        """Yield the changes to the index when its records change from `old` to `new`."""
        for _, was, now in differences(old, new):
            before = self.entries(was.record) if was else {}
            after = self.entries(now.record) if now else {}
            for path in before:
                if path not in after:
                    yield path, None
            for path, value in after.items():
                if path not in before or before[path] != value:
                    yield path, value


@dataclass(slots=True)
class Reads:
    """The dependencies of a cached result: what it read from a view, and when it expires."""

    seen: dict[Address, object] = field(default_factory=dict)
    until: float = math.inf
    """The monotonic time at which the result expires, even if no record has changed."""


@dataclass(slots=True)
class _Derived:
    value: object
    reads: Reads
    checked: object
    """Identifies the records against which this cached result was last validated.

    The value is the `stamp` of the view's root node. If a later view has the same stamp, its
    records are unchanged, so the result is reused without another check.
    """


@dataclass(slots=True)
class _Caches:
    """The cached indexes and results that a view shares with its later versions.

    Each entry is validated against the view that reads it. Threads therefore need no lock, even if
    their views have different revisions.
    """

    indexes: dict[Index[Any, Any], tuple[Node | None, Node]] = field(default_factory=dict)
    derived: dict[Path, dict[object, _Derived]] = field(default_factory=dict)


class View:
    """An immutable, thread-safe view of records."""

    def __init__(self, revision: int, entries: Mapping[Path, Versioned[Any]]) -> None:
        self._revision = Revision(revision)
        self._root = EMPTY.changed(entries.items())
        self._caches = _Caches()
        self._indexes: dict[Index[Any, Any], Node] = {}
        self._reads: Reads | None = None

    def changed(self, revision: int, changes: Mapping[Path, Versioned[Any] | None]) -> Self:
        """Return a view with `changes` applied. A value of None deletes the record."""
        view = self.tracked(self._reads)
        view._revision = Revision(revision)
        view._root = self._root.changed(changes.items())
        view._indexes = {}
        if any(entry is None and len(path) == 2 for path, entry in changes.items()):
            for owner in self._caches.derived.copy():
                if owner and view._at(owner) is None:
                    self._caches.derived.pop(owner, None)
        return view

    def tracked(self, reads: Reads | None) -> Self:
        """Return a copy of this view that records every access in the given `Reads` object."""
        view = object.__new__(type(self))
        view._revision = self._revision
        view._root = self._root
        view._caches = self._caches
        view._indexes = self._indexes
        view._reads = reads
        return view

    @property
    def reads(self) -> Reads | None:
        """The object in which reads are recorded, or None if the view is not tracked."""
        return self._reads

    def expire(self, at: float = -math.inf) -> None:
        """Set the expiration time of the cached result that is currently being computed.

        `at` is a monotonic time. By default the result expires immediately, so it is computed again
        the next time it is needed.
        """
        if self._reads is not None:
            self._reads.until = min(self._reads.until, at)

    def read(self, address: Address) -> Any:
        """Return the tree node or value at `address`, or None if nothing is stored there."""
        if not address:
            self.expire()
            return self._root
        node = self._at(address)
        if self._reads is not None:
            self._reads.seen[address] = _identity(node)
        return node

    def _at(self, address: Address) -> Any:
        node: Any = self._root
        if type(address[0]) is Index:
            node, address = self._index(address[0]), address[1:]
        for name in address:
            if type(node) is not Node:
                return None
            node = node.children.get(name)
        return node

    def _index(self, index: Index[Any, Any]) -> Node:
        tree = self._indexes.get(index)
        if tree is None:
            records = self._root.children.get(kind_of(index.record_type))
            known, tree = self._caches.indexes.get(index, (None, EMPTY))
            if known is not records:
                tree = tree.changed(index.changes(known, records))
                self._caches.indexes[index] = records, tree
            self._indexes[index] = tree
        return tree

    @property
    def revision(self) -> Revision:
        self.expire()
        return self._revision

    def of(self, record_type: type[R], *under: str) -> tuple[Versioned[R], ...]:
        """Return the records of one type, with their revisions, in path order.

        If `under` is given, only records whose paths start with these names are returned.
        """
        return values_of(self.read((kind_of(record_type), *under)))

    def records(self, record_type: type[R], *under: str) -> Iterator[R]:
        """Return the records of one type below the path `under`, in path order."""
        return (entry.record for entry in self.of(record_type, *under))

    def find(self, record_type: type[R], path: Path) -> R | None:
        """Return the record at `path`, or None."""
        record = getattr(self.read(path), "record", None)
        return record if isinstance(record, record_type) else None

    def indexed(self, index: Index[Any, V], *under: str) -> tuple[V, ...]:
        """Return the values in `index` below the path `under`, in path order."""
        return values_of(self.read((index, *under)))

    def names(self, source: type | Index[Any, Any], *under: str) -> tuple[str, ...]:
        """Return the sorted names that are directly below the path `under`.

        `source` is the record type or index to search. For example, `names(Dataset, tenant)`
        returns a tenant's dataset names.
        """
        node: Node = self.read((head_of(source), *under)) or EMPTY
        return node.names

    def differs_from(self, old: View, *, ignoring: type[Any]) -> bool:
        """Return whether any record differs from `old`, apart from those of the type `ignoring`."""
        kind, before, after = kind_of(ignoring), old.read(()).children, self.read(()).children
        return any(before.get(name) is not after.get(name) for name in {*before, *after} - {kind})

    def changes_since(
        self, old: View, record_type: type[R]
    ) -> Iterator[tuple[Path, Versioned[R] | None, Versioned[R] | None]]:
        """Yield each record that differs between the view `old` and this view.

        Each item is a tuple of the path, the old entry and the new entry. Only records of the given
        type are compared.
        """
        kind = (kind_of(record_type),)
        return differences(old.read(kind), self.read(kind), kind)

    def derive(self, function: Callable[..., V], owner: Path) -> V:
        """Return the cached result of `function`, or compute it. See `derived`."""
        cached = self._caches.derived.setdefault(owner, {})
        known = cached.get(function)
        if known is None or not self._is_valid(known):
            reads = Reads()
            value = function(self.tracked(reads), *owner[1:])
            known = cached[function] = _Derived(value, reads, self._root.stamp)
        if self._reads is not None:
            self._reads.seen.update(known.reads.seen)
            self.expire(known.reads.until)
        return cast("V", known.value)

    def _is_valid(self, known: _Derived) -> bool:
        if known.checked is not self._root.stamp:
            for address, identity in known.reads.seen.items():
                if _identity(self._at(address)) is not identity:
                    return False
            known.checked = self._root.stamp
        return known.reads.until == math.inf


def _identity(node: Any) -> object:
    """Return an object that identifies `node`, but does not keep a replaced subtree in memory."""
    return node.stamp if type(node) is Node else node


def derived(
    owner: type | None = None,
) -> Callable[[Callable[Concatenate[W, P], V]], Callable[Concatenate[W, P], V]]:
    """Return a decorator that caches the result of a pure function of a view.

    The result is reused until one of the records that the function read has changed. The result
    must not refer to a view, and callers must not modify it.

    `owner` can be the record type of hosts or of tenants. The function then takes the name of a
    host or tenant as its second argument, and one result is cached per name. That result is dropped
    when the host or tenant is deleted.
    """
    kind = (kind_of(owner),) if owner else ()

    def decorate(function: Callable[..., V]) -> Callable[..., V]:
        @wraps(function)
        def cached(view: View, *name: str) -> V:
            return view.derive(function, kind + name)

        return cached

    return decorate


def kind_of(record_type: Any) -> str:
    kind: str = record_type.KIND
    return kind


def head_of(source: type | Index[Any, Any]) -> object:
    """Return the value with which every `Address` of the record type or index `source` starts."""
    return source if isinstance(source, Index) else kind_of(source)
