"""Authorizes a new combination of a known tile and known filters without parsing it.

When a whole statement is rewritten, its filters (see `Rewritten.filters`) are cached apart from the
rest of it, the tile. Any cached filter with the same FROM clause can then take their place.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Container, Hashable, Mapping, Sequence
from dataclasses import replace
from typing import NamedTuple

from accel_dask.access import holes
from accel_dask.access.leakproof import Assumption
from accel_dask.access.rewrite import Rewritten
from accel_dask.query_planner.filters import split
from accel_dask.sql.cache import StatementCache
from accel_dask.sql.compose import plain
from accel_dask.sql.frontends.duckdb.statement import Statement
from accel_dask.sql.lexer.conjuncts import Part
from accel_dask.sql.printers.duckdb import SplicedText
from accel_dask.sql.templates import SqlTemplate
from accel_dask.sql.tree import Edit, ParsedQuery


class _Filter(NamedTuple):
    sql: SqlTemplate
    """The condition. Its slots are indexes of the part's own literals."""
    fixed: Sequence[int]
    """The indexes of the part's own literals that the rewrite depends on."""
    keywords: frozenset[str]
    """The keywords that might be column references if a tile had such an alias, as in `AS "is"`."""


class _Tile[T](NamedTuple):
    tables: T
    rewritten: Rewritten
    """The rewrite of the statement that the tile came from, with holes for its filters."""
    literals: Sequence[int | None]
    """`Part.literals` of the tile in that statement."""
    identifiers: frozenset[str]


class AuthorizedTiles[T](NamedTuple):
    """The cached parts of one statement, for users who have the same schema and lack no claim."""

    cache: StatementCache
    statement: Statement
    schema: Hashable
    classes: Sequence[object]
    """The statement's `literal_classes`. It is empty if the user is not restricted."""

    def add(self, parsed: ParsedQuery, tables: T, rewritten: Rewritten) -> None:
        """Cache the parts of the statement, given its tree, its tables and its rewrite."""
        if not rewritten.filters:
            return
        conjuncts = self.statement.conjuncts
        # The rewrite was made from the tree's text, whose whitespace is normalized.
        is_same = parsed.text == conjuncts.statement.text
        own = conjuncts if is_same else Statement(parsed.text).conjuncts
        has_same_literals = own.statement.literals == conjuncts.statement.literals
        if not has_same_literals or len(own.spans) != len(conjuncts.spans):
            return
        parts = split(conjuncts, lambda part: own.span_of(part) in rewritten.filters)
        if parts is None:
            return
        runs = zip(parts.replaced, own.replacements(parts.tile.selection), strict=True)
        edits = [
            Edit(start=start, end=end, replacement=holes.hole(holes.FILTERS, place))
            for place, (start, end, _) in runs
        ]
        sql = plain(SplicedText(parsed, rewritten.edits).all(edits))
        for _, part in parts.filters:
            assert isinstance(part.selection, int)
            pieces, slots = own.template(part.selection, part.selection)
            template, fixed = (
                SqlTemplate(pieces, _places(part, slots)),
                _places(part, rewritten.fixed),
            )
            self._put(_Filter(template, fixed, parsed.omitted.operands), part, fixed, 0)
        rest = replace(rewritten.reusable, sql=sql)
        tile = _Tile(tables, rest, parts.tile.literals, frozenset(parsed.identifiers))
        self._put(tile, parts.tile, _places(parts.tile, rewritten.fixed), 2 * len(sql))

    def combined(self) -> tuple[T, Rewritten] | None:
        """Return the statement's tables and its rewrite, or None unless all parts are cached."""
        whole, filters = self.statement.fingerprint, dict[Part, _Filter]()

        def is_filter(part: Part) -> bool:
            if known := self.cache.get(_Filter, self._inputs(part), part.of(whole)):
                filters[part] = known
            return known is not None

        parts = split(self.statement.conjuncts, is_filter)
        tile = parts and self.cache.get(_Tile, self._inputs(parts.tile), parts.tile.of(whole))
        if not (parts and tile) or any(one.keywords & tile.identifiers for one in filters.values()):
            return None
        pairs = zip(tile.literals, parts.tile.literals, strict=True)
        numbers = {old: new for old, new in pairs if old is not None and new is not None}
        rewritten, conditions = tile.rewritten, defaultdict[str, str](str)
        fixed = {numbers.get(old) for old in rewritten.fixed}
        fixed.update(part.literals[at] for part, one in filters.items() for at in one.fixed)
        values = self._holes(fixed)
        for (place, separator), part in parts.filters:
            own = [values[number] for number in part.literals if number is not None]
            conditions[str(place)] += separator + filters[part].sql.fill(own)
        sql = holes.filled(rewritten.sql, holes.LITERAL, lambda old: values[numbers[int(old)]])
        return tile.tables, replace(
            rewritten,
            sql=holes.filled(sql, holes.FILTERS, conditions.__getitem__),
            fixed=tuple(number for number in range(len(values)) if number in fixed),
            assumptions=tuple(_renumbered(one, numbers) for one in rewritten.assumptions),
        )

    def _holes(self, fixed: Container[int | None]) -> list[str]:
        """Return each literal's SQL if it is `fixed`, and otherwise its hole."""
        literals = enumerate(self.statement.fingerprint.literals)
        return [sql if n in fixed else holes.hole(holes.LITERAL, n) for n, sql in literals]

    def _inputs(self, part: Part) -> Hashable:
        # In a tile, the literal 1 replaces the filters. It must differ from a 1 that was written.
        classes = self.classes
        return self.schema, *["" if n is None else classes and classes[n] for n in part.literals]

    def _put(self, entry: object, part: Part, fixed: Sequence[int], size: int) -> None:
        self.cache.put(entry, self._inputs(part), part.of(self.statement.fingerprint), fixed, size)


def _places(part: Part, numbers: Sequence[int]) -> tuple[int, ...]:
    """Return the indexes at which `part` has the whole statement's literals `numbers`."""
    return tuple(place for place, number in enumerate(part.literals) if number in numbers)


def _renumbered(assumption: Assumption, numbers: Mapping[int, int]) -> Assumption:
    """Return `assumption` for a statement that has its literals at other indexes, `numbers`."""
    order = [numbers.get(old, 0) for old in range(max(numbers, default=0) + 1)]
    return assumption._replace(
        evaluate=lambda values: assumption.evaluate([values[new] for new in order])
    )
