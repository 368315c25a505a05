"""An immutable tree of values, keyed by path.

A modified tree shares all unchanged nodes with the original. Comparing two nodes with the `is`
operator therefore shows whether anything below them has changed.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from itertools import chain, compress
from operator import is_not
from typing import Any, Final

from accel_dask.model.ids import Path

_MAX_TOUCHED: Final = 32


class Node:
    """An inner node of the tree.

    Values are stored only at the leaves. For example, `("a",)` and `("a", "b")` cannot both have a
    value.
    """

    __slots__ = ("_base", "_names", "_touched", "_values", "children", "stamp")

    def __init__(self, children: dict[str, Any]) -> None:
        self.children: Final = children
        self.stamp = object()  # identifies this node without keeping it alive
        self._base: object = None
        self._touched: tuple[str, ...] = ()
        self._names: tuple[str, ...] | None = None
        self._values: tuple[Any, ...] | None = None

    @property
    def names(self) -> tuple[str, ...]:
        """The names of the children, sorted."""
        if self._names is None:
            self._names = tuple(sorted(self.children))
        return self._names

    @property
    def values(self) -> tuple[Any, ...]:
        """All values below this node, in path order."""
        if self._values is None:
            below = map(self.children.__getitem__, self.names)
            self._values = tuple(chain.from_iterable(map(values_of, below)))
        return self._values

    def changed(self, changes: Iterable[tuple[Path, Any]], depth: int = 0) -> Node:
        """Return a copy of the tree with `changes` applied.

        Each change is a path and its new value. A value of None deletes the entry.
        """
        updates: dict[str, Any] = {}
        deeper: dict[str, list[tuple[Path, Any]]] = {}
        for change in changes:
            path = change[0]
            if len(path) > depth + 1:
                deeper.setdefault(path[depth], []).append(change)
            elif type(self.children.get(path[depth])) is not Node:
                updates[path[depth]] = change[1]
        for name, below in deeper.items():
            child = self.children.get(name, EMPTY)
            if type(child) is Node and updates.get(name) is None:
                child = child.changed(below, depth + 1)
                updates[name] = child if child.children else None
        touched = [name for name, new in updates.items() if self.children.get(name) is not new]
        if not touched:
            return self
        node = Node(self.children | updates)
        for name, new in updates.items():
            if new is None:
                del node.children[name]
        if self.children and len(touched) <= _MAX_TOUCHED:
            node._base, node._touched = self.stamp, tuple(touched)
        return node

    def differing(self, old: Node) -> Collection[str]:
        """Return the names of the children that differ between this node and `old`."""
        if self._base is old.stamp:
            return self._touched
        now, was = self.children, old.children
        put = compress(now, map(is_not, now.values(), map(was.get, now)))
        return (*put, *(name for name in was if name not in now))


EMPTY: Final = Node({})


def values_of(node: Any) -> tuple[Any, ...]:
    """Return all values below `node`, in path order.

    If `node` is itself a value, the result contains only that value. If it is None, the result is
    empty.
    """
    if type(node) is Node:
        return node.values
    return () if node is None else (node,)


def differences(old: Any, new: Any, path: Path = ()) -> Iterator[tuple[Path, Any, Any]]:
    """Yield the path, old value and new value of each difference. An absent value is None."""
    if old is new:
        return
    if type(old) is not Node and type(new) is not Node:
        yield path, old, new
        return
    old, new = old or EMPTY, new or EMPTY
    for name in new.differing(old):
        yield from differences(old.children.get(name), new.children.get(name), (*path, name))


def prefixes(node: Any, depth: int) -> list[Path]:
    """Truncate each path below `node` to `depth` segments, and return the distinct results."""
    level: list[tuple[Path, Any]] = [((), node or EMPTY)]
    for _ in range(depth):
        level = [((*at, name), child) for at, up in level for name, child in up.children.items()]
    return [path for path, _ in level]
