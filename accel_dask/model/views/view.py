"""Records at one revision, whatever their kinds: how they are kept, indexed and read.

Every read goes through `View.read`. A tracked view notes there what was read, so nobody lists what
a decision depends on, and no list can be incomplete.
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
"""A kind or an `Index`, and then the first names of paths in it."""


@dataclass(frozen=True, slots=True)
class Versioned(Generic[R]):
    """A record with the store revisions at which it was created and last written."""

    record: R
    create_revision: Revision
    mod_revision: Revision


@dataclass(frozen=True, slots=True, eq=False)
class Index(Generic[R, V]):
    """The records of one type by other paths, or a part of each. It is built at its first use, and
    follows changes from then on. A write that leaves its values equal disturbs no reader."""

    record_type: type[R]
    entries: Callable[[R], Mapping[Path, V]]
    """A record's values. All paths have one length, and no two records share one."""

    def changes(self, old: Node | None, new: Node | None) -> Iterator[tuple[Path, V | None]]:
        """How the index changes when its records change from `old` to `new`."""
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
    """What one result rests on."""

    seen: dict[Address, object] = field(default_factory=dict)
    until: float = math.inf
    """The result may differ from this time on, in seconds of a steady clock."""


@dataclass(slots=True)
class _Derived:
    value: object
    reads: Reads
    checked: object
    """The stamp of a root in which all of `reads` is as it was."""


@dataclass(slots=True)
class _Caches:
    """What was last worked out, shared by a view and all that stem from it. Each entry is checked
    against the view that asks, so threads with views of different ages need no lock."""

    indexes: dict[Index[Any, Any], tuple[Node | None, Node]] = field(default_factory=dict)
    derived: dict[Path, dict[object, _Derived]] = field(default_factory=dict)


class View:
    """Immutable, and safe to read from several threads."""

    def __init__(self, revision: int, entries: Mapping[Path, Versioned[Any]]) -> None:
        self._revision = Revision(revision)
        self._root = EMPTY.changed(entries.items())
        self._caches = _Caches()
        self._indexes: dict[Index[Any, Any], Node] = {}
        self._reads: Reads | None = None

    def changed(self, revision: int, changes: Mapping[Path, Versioned[Any] | None]) -> Self:
        """The view after `changes`, of which None deletes."""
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
        """This view, noting in `reads` all that is read of it."""
        view = object.__new__(type(self))
        view._revision = self._revision
        view._root = self._root
        view._caches = self._caches
        view._indexes = self._indexes
        view._reads = reads
        return view

    @property
    def reads(self) -> Reads | None:
        """Where reads are noted; None: nowhere."""
        return self._reads

    def expire(self, at: float = -math.inf) -> None:
        """Note that what is being decided may differ from `at` on; by default at any time."""
        if self._reads is not None:
            self._reads.until = min(self._reads.until, at)

    def read(self, address: Address) -> Any:
        """The node or value at `address`, or None."""
        if not address:
            self.expire()
            return self._root
        node = self._at(address)
        if self._reads is not None:
            self._reads.seen[address] = node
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
        """The records of one type whose paths go on with `under`, in path order."""
        return values_of(self.read((kind_of(record_type), *under)))

    def records(self, record_type: type[R], *under: str) -> Iterator[R]:
        """As `of`, without their revisions."""
        return (entry.record for entry in self.of(record_type, *under))

    def find(self, record_type: type[R], path: Path) -> R | None:
        """The record at `path`, or None."""
        record = getattr(self.read(path), "record", None)
        return record if isinstance(record, record_type) else None

    def indexed(self, index: Index[Any, V], *under: str) -> tuple[V, ...]:
        """The values of `index` whose paths begin with `under`, in path order."""
        return values_of(self.read((index, *under)))

    def names(self, source: type | Index[Any, Any], *under: str) -> tuple[str, ...]:
        """The names that follow `under` in the paths of a record type or an index, sorted."""
        node: Node = self.read((head_of(source), *under)) or EMPTY
        return node.names

    def changes_since(
        self, old: View, record_type: type[R]
    ) -> Iterator[tuple[Path, Versioned[R] | None, Versioned[R] | None]]:
        """Path, old and new entry of each record of a type that is not as in `old`."""
        kind = (kind_of(record_type),)
        return differences(old.read(kind), self.read(kind), kind)

    def derive(self, function: Callable[..., V], owner: Path) -> V:
        """See `derived`."""
        kept = self._caches.derived.setdefault(owner, {})
        known = kept.get(function)
        if known is None or not self._holds(known):
            reads = Reads()
            value = function(self.tracked(reads), *owner[1:])
            known = kept[function] = _Derived(value, reads, self._root.stamp)
        if self._reads is not None:
            self._reads.seen.update(known.reads.seen)
            self.expire(known.reads.until)
        return cast("V", known.value)

    def _holds(self, known: _Derived) -> bool:
        if known.checked is not self._root.stamp:
            for address, node in known.reads.seen.items():
                if self._at(address) is not node:
                    return False
            known.checked = self._root.stamp
        return known.reads.until == math.inf


def derived(
    owner: type | None = None,
) -> Callable[[Callable[Concatenate[W, P], V]], Callable[Concatenate[W, P], V]]:
    """Keeps the result of a pure function for all views in which what it read is unchanged.

    The function takes a view and the name of an `owner`, a host or a tenant, with whom the result
    goes; or the view alone. Its result holds no view, and nobody may change it.
    """
    kind = (kind_of(owner),) if owner else ()

    def keep(function: Callable[..., V]) -> Callable[..., V]:
        @wraps(function)
        def kept(view: View, *name: str) -> V:
            return view.derive(function, kind + name)

        return kept

    return keep


def kind_of(record_type: Any) -> str:
    kind: str = record_type.KIND
    return kind


def head_of(source: type | Index[Any, Any]) -> object:
    """What the addresses in a record type or an index begin with."""
    return source if isinstance(source, Index) else kind_of(source)
