"""Presents a parsed statement as composed SQL, so that a rewrite can reuse its nodes."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import Final

from sqlglot import exp

from accel_dask.sql.compose import Composed, listed_parts
from accel_dask.sql.tree import SPAN, ParsedQuery

INTERPRETED: Final = (
    exp.Bracket, exp.DataType, exp.Dot, exp.Interval, exp.Lambda, exp.Pivot, exp.TableSample,
)  # fmt: skip
"""The nodes inside which the parser reads an expression differently than elsewhere."""
_WITH_LISTS: Final = frozenset([exp.Select, exp.Group, exp.Order, exp.In])


class Subtree(Composed):
    """The SQL of a node. Its parts are the SQL of its children, and the syntax between them."""

    __slots__ = ()

    @classmethod
    def of(cls, parsed: ParsedQuery) -> Subtree:
        """Return the whole statement."""
        return cls._new(parsed.text, (parsed, parsed.tree, 0))

    @classmethod
    def at(cls, parsed: ParsedQuery, node: exp.Expr) -> Subtree:
        """Return one node that has a span. Unlike `excerpt`, this visits none of its ancestors."""
        while not node.meta_get(SPAN):
            node = node.this  # sqlglot adds parentheses that are not in the text.
        start, end = node.meta[SPAN]
        return cls._new(parsed.text[start:end], (parsed, node, start))

    @property
    def origin(self) -> tuple[ParsedQuery, exp.Expr, int]:
        """The statement, the node, and the offset of the node in the statement."""
        origin: tuple[ParsedQuery, exp.Expr, int] = self._source
        return origin

    @property
    def parts(self) -> Sequence[str]:
        parsed, node, position = self.origin
        parts, end = list[str](), position + len(self)
        for start, child in sorted(self._children(node), key=lambda pair: pair[0]):
            # The parser copies some nodes, and moves others to a different parent.
            if position <= start <= end - len(child):
                parts += parsed.text[position:start], child
                position = start + len(child)
        return [*parts, parsed.text[position:end]]

    def _children(self, node: exp.Expr) -> Iterator[tuple[int, str]]:
        """Yield the offset and SQL of each list and outermost node with a span below `node`."""
        if isinstance(node, INTERPRETED):
            return
        items = node.expressions if type(node) in _WITH_LISTS else ()
        if found := self._list(items):
            yield found
        for child in node.iter_expressions():
            if found and child.arg_key == "expressions":
                continue
            if span := child.meta_get(SPAN):
                yield span[0], self._child(child, span)
            else:
                yield from self._children(child)

    def _list(self, items: Sequence[exp.Expr]) -> tuple[int, str] | None:
        spans = [item.meta_get(SPAN) for item in items]
        if not spans or None in spans:
            return None
        text, parts = self.origin[0].text, list[str]([self._child(items[0], spans[0])])
        for item, (before, span) in zip(items[1:], pairwise(spans), strict=True):
            parts += text[before[1] : span[0]], self._child(item, span)
        return (spans[0][0], listed_parts(parts)) if set(parts[1::2]) <= {", ", ","} else None

    def _child(self, node: exp.Expr, span: tuple[int, int]) -> Subtree:
        parsed = self.origin[0]
        return self._new(parsed.text[span[0] : span[1]], (parsed, node, span[0]))
