"""Authorizes a new combination of a known tile and known filters without parsing it.

When a whole statement is rewritten, its filters (see `Rewritten.filters`) are cached apart from the
rest of it, the tile. Any cached filter with the same FROM clause can then take their place.
"""

from __future__ import annotations

from collections.abc import Hashable, Mapping, Sequence
from dataclasses import replace
from typing import Generic, NamedTuple, TypeVar

from accel_dask.access import holes
from accel_dask.access.leakproof import Assumption
from accel_dask.access.rewrite import Rewritten
from accel_dask.query_planner.filters import split
from accel_dask.sql.cache import StatementCache
from accel_dask.sql.frontends.duckdb.statement import Statement
from accel_dask.sql.lexer.conjuncts import Part
from accel_dask.sql.tree import ParsedQuery

_T = TypeVar("_T")


class _Filter(NamedTuple):
    fixed: Sequence[int]
    """The indexes of the part's own literals that the rewrite depends on."""
    keywords: frozenset[str]
    """The words that could refer to an alias of another tile; see `names_of`."""


class _Tile(NamedTuple, Generic[_T]):
    tables: _T
    rewritten: Rewritten
    """The rewrite of the statement that the tile came from, with holes for its filters."""
    literals: Sequence[int | None]
    """`Part.literals` of the tile in that statement."""
    identifiers: frozenset[str]


class AuthorizedTiles(NamedTuple, Generic[_T]):
    """The cached parts of one statement, for users who have the same schema and lack no claim."""

    cache: StatementCache
    statement: Statement
    schema: Hashable
    classes: Sequence[object]
    """The statement's `literal_classes`. It is empty if the user has no hidden rows."""

    def add(self, parsed: ParsedQuery, tables: _T, rewritten: Rewritten) -> None:
        """Cache the parts of the statement, given its tree, its tables and its rewrite."""
        # The spans of the filters refer to the tree's text, whose whitespace can differ.
        if not rewritten.filters or parsed.text != self.statement.fingerprint.text:
            return
        conjuncts, sql = self.statement.conjuncts, rewritten.sql
        parts = split(conjuncts, lambda part: conjuncts.span_of(part) in rewritten.filters)
        if parts is None:
            return
        values = self._holes(rewritten.fixed)
        for place, template in parts.replaced.items():
            if sql.count(filters := template.fill(values)) != 1:
                return
            sql = sql.replace(filters, holes.hole(holes.FILTERS, place))
        for _, part in parts.filters:
            fixed = _places(part, rewritten.fixed)
            self._put(_Filter(fixed, parsed.omitted.operands), part, fixed, 0)
        rest = replace(rewritten.reusable, sql=sql)
        tile = _Tile(tables, rest, parts.tile.literals, frozenset(parsed.identifiers))
        self._put(tile, parts.tile, _places(parts.tile, rewritten.fixed), 2 * len(sql))

    def combined(self) -> tuple[_T, Rewritten] | None:
        """Return the statement's tables and its rewrite, or None unless all parts are cached."""
        whole, fixed, keywords = self.statement.fingerprint, list[int](), set[str]()

        def is_filter(part: Part) -> bool:
            if known := self.cache.get(_Filter, self._inputs(part), part.of(whole)):
                fixed.extend(n for at in known.fixed if (n := part.literals[at]) is not None)
                keywords.update(known.keywords)
            return known is not None

        parts = split(self.statement.conjuncts, is_filter)
        tile = parts and self.cache.get(_Tile, self._inputs(parts.tile), parts.tile.of(whole))
        if not parts or not tile or keywords & tile.identifiers:
            return None
        pairs = zip(tile.literals, parts.tile.literals, strict=True)
        numbers = {old: new for old, new in pairs if old is not None and new is not None}
        rewritten = tile.rewritten
        fixed += [numbers[old] for old in rewritten.fixed if old in numbers]
        values = self._holes(fixed)
        sql = holes.filled(rewritten.sql, holes.LITERAL, lambda old: values[numbers[int(old)]])
        return tile.tables, replace(
            rewritten,
            sql=holes.filled(sql, holes.FILTERS, lambda at: parts.replaced[int(at)].fill(values)),
            fixed=tuple(sorted(set(fixed))),
            assumptions=tuple(_renumbered(one, numbers) for one in rewritten.assumptions),
        )

    def _holes(self, fixed: Sequence[int]) -> list[str]:
        """Return how `Rewritten.sql` has each literal of the statement."""
        literals = enumerate(self.statement.fingerprint.literals)
        return [sql if n in fixed else holes.hole(holes.LITERAL, n) for n, sql in literals]

    def _inputs(self, part: Part) -> Hashable:
        # The empty string distinguishes the place of a filter from a number in the statement.
        classes = self.classes
        return self.schema, *["" if n is None else classes and classes[n] for n in part.literals]

    def _put(self, entry: object, part: Part, fixed: Sequence[int], size: int) -> None:
        self.cache.put(entry, self._inputs(part), part.of(self.statement.fingerprint), fixed, size)


def _places(part: Part, numbers: Sequence[int]) -> list[int]:
    """Return the indexes at which `part` has the whole statement's literals `numbers`."""
    return [place for place, number in enumerate(part.literals) if number in numbers]


def _renumbered(assumption: Assumption, numbers: Mapping[int, int]) -> Assumption:
    """Return `assumption` for a statement that has its literals at other indexes, `numbers`."""
    order = [numbers.get(old, 0) for old in range(max(numbers, default=0) + 1)]
    return assumption._replace(
        evaluate=lambda values: assumption.evaluate([values[new] for new in order])
    )
