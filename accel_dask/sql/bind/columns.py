"""Determines which columns of each table a query might use."""

from __future__ import annotations

import difflib
import re
from collections import Counter
from collections.abc import Callable, Sequence
from functools import cached_property
from typing import Final

from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.names import folded
from accel_dask.model.serving.ticket import DATA_TABLE
from accel_dask.query_planner.plan import PlanContext, QueryDraft
from accel_dask.sql.bind.scans import Scan
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.frontends.duckdb.places import value_spans
from accel_dask.sql.printers.duckdb import SplicedText
from accel_dask.sql.types import Kind, Type

_NAMES: Final = re.compile(r"""'[^']*'|"((?:[^"]|"")*)"|([^\W\d][\w$]*)""")
"""Matches a quoted or plain name.

It also matches string literals, so that double quotes inside a string are not taken for a name.
"""
_TEXT_WIDTH: Final = 4
_MAX_MISSPELLED: Final = 3
"""The number of unknown names for which similar columns are kept. Comparing names is slow."""


class _CachedColumns(dict[tuple[int, str], tuple[tuple[Column, ...], tuple[Column, ...]]]):
    """A cache of the columns that a query uses from each table.

    The key is (ID of the table node, physical table name). The value is (all columns, used
    columns).
    """


class UsedColumns:
    """Finds the table columns that a statement uses. If in doubt, a column counts as used."""

    def __init__(self, names: Names, without: Sequence[tuple[int, int]] = ()) -> None:
        """Analyze the statement. `without` lists (start, end) ranges of the SQL text to ignore."""
        self._parsed = names.parsed
        self._bindings = names.bindings
        self._without = without

    @cached_property
    def _words(self) -> Counter[str]:
        """The number of occurrences of each name in the SQL text."""
        text = self._parsed.text
        for start, end in (*self._without, *value_spans(self._parsed)):
            text = text[:start] + " " * (end - start) + text[end:]
        return Counter(
            folded(quoted.replace('""', '"') or plain) for quoted, plain in _NAMES.findall(text)
        )

    @cached_property
    def _resolved_counts(self) -> dict[str, Counter[int]]:
        """The number of references to each column name, counted separately for each table.

        The outer key is the column name, and the inner key is the ID of the table's node. The inner
        key 0 marks a name that could not be resolved. An unresolved name may stand for a whole row,
        as in `SELECT t FROM t`.
        """
        text = SplicedText(self._parsed, ())
        seen: set[tuple[int, int] | None] = set()
        known: dict[str, Counter[int]] = {}
        for column, joined in self._bindings.columns.values():
            span, key = text.span(column), joined.find(column)
            counts = known.setdefault(folded(column.name), Counter())
            if key is None:
                counts[0] = 0
            elif span and span not in seen and not any(a <= span[0] < b for a, b in self._without):
                counts[id(key[0].node)] += 1
            seen.add(span)
        return known

    @cached_property
    def _unknown(self) -> list[str]:
        """The first few unqualified names that are not a column, an alias or a table."""
        names = (
            folded(column.name)[:64]
            for column, joined in self._bindings.columns.values()
            if not (column.table or joined.may_have(folded(column.name)) or joined.find(column))
        )
        return [*dict.fromkeys(names)][:_MAX_MISSPELLED]

    def of(self, scan: Scan) -> tuple[Column, ...]:
        """Return the columns that the query uses from the table of `scan`, in table order.

        If the query uses no columns, as in `count(*)`, return the narrowest column.
        """
        if self._without:
            return self._find_used(scan)
        # Literal values were ignored, so the result can be cached for the whole statement form.
        columns, key = scan.route.columns, (id(scan.reference.node), scan.route.table)
        known = self._parsed.facts.of(_CachedColumns).get(key)
        if known is not None and (known[0] is columns or known[0] == columns):
            return known[1]
        used = self._find_used(scan)
        self._parsed.facts.of(_CachedColumns)[key] = columns, used
        return used

    def _find_used(self, scan: Scan) -> tuple[Column, ...]:
        columns, node = scan.route.columns, scan.reference.node
        if scan.route.table != DATA_TABLE:
            # A statement that reads a rollup names each column that it uses.
            names = self._words.keys() | self._resolved_counts.keys()
            return tuple(column for column in columns if folded(column.name) in names) or columns
        is_row = 0 in self._resolved_counts.get(folded(node.alias_or_name), ())
        if is_row or id(node) in self._bindings.whole or not self._bindings.is_complete:
            return columns
        # DuckDB's error for an unknown name can suggest only the columns that are selected here.
        own = [folded(column.name) for column in columns]
        similar = {
            name for unknown in self._unknown for name in difflib.get_close_matches(unknown, own)
        }
        used = tuple(
            column
            for column, name in zip(columns, own, strict=True)
            if name in similar or self._is_used(name, id(node))
        )
        return used or (min(columns, key=lambda column: least_width(column.type)),)

    def _is_used(self, name: str, table: int) -> bool:
        known = self._resolved_counts.get(name, Counter[int]())
        # A column is unused only if every occurrence of its name resolves to another table.
        return self._words[name] > known.total() or known[table] > 0


def may_read(draft: QueryDraft, context: PlanContext, test: Callable[[str], bool]) -> bool:
    """Return whether the statement might read a column whose type passes `test`.

    If the tables can have hidden columns, the result does not depend on the names and types of
    those columns. Unlike `UsedColumns`, this function then never matches a column by its name.
    """
    if not context.has_definitions:
        return any(test(column.type) for scan in draft.scans for column in scan.route.columns)
    names = Names(draft)
    bindings = names.bindings
    types = {joined.type_of(column) for column, joined in bindings.columns.values()}
    unresolved = {folded(c.name) for c, joined in bindings.columns.values() if not joined.find(c)}
    for node, scan in names.scans.items():
        if node in bindings.whole or folded(scan.reference.node.alias_or_name) in unresolved:
            types.update(column.type for column in scan.route.columns)
    return not bindings.is_complete or any(map(test, types))


def least_width(kind: str) -> int:
    """Return the fewest bytes that one value of the type `kind` can occupy in Arrow buffers."""
    found = Type.of(kind)
    if found.fields:
        return sum(least_width(field.name) for _, field in found.fields)
    return 16 if found.kind is Kind.DECIMAL else found.bits // 8 or _TEXT_WIDTH
