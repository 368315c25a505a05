"""Determines which columns of each table a query might use."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from functools import cached_property
from typing import Final

from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.names import folded
from accel_dask.model.serving.ticket import DATA_TABLE
from accel_dask.sql.bind.scans import Scan
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.printers.duckdb import SplicedText
from accel_dask.sql.types import Kind, Type

_TEXT_WIDTH: Final = 4
_UNRESOLVED, _IGNORED = 0, 1
"""Values that stand in for the ID of a table's node."""


class UsedColumns:
    """Finds the table columns that a statement uses. If in doubt, a column counts as used."""

    def __init__(self, names: Names, without: Sequence[tuple[int, int]] = ()) -> None:
        """Analyze the statement. `without` lists (start, end) ranges of the SQL text to ignore."""
        self._parsed = names.parsed
        self._bindings = names.bindings
        self._without = without

    @cached_property
    def _references(self) -> dict[str, Counter[int]]:
        """The number of references to each column name, by the ID of the table's node.

        A name that could not be resolved is marked with `_UNRESOLVED`. It may stand for a whole
        row, as in `SELECT t FROM t`.
        """
        text = SplicedText(self._parsed)
        seen: set[tuple[int, int] | None] = {None}
        references: dict[str, Counter[int]] = {}
        for column, joined in self._bindings.columns.values():
            span, key = text.span(column.this), joined.find(column)
            counts = references.setdefault(folded(column.name), Counter())
            if key is None:
                counts[_UNRESOLVED] = 0
            elif span not in seen:  # sqlglot copies some nodes
                is_ignored = any(a <= span[0] < b for a, b in self._without if span)
                counts[_IGNORED if is_ignored else id(key[0].node)] += 1
                seen.add(span)
        return references

    def of(self, scan: Scan) -> tuple[Column, ...]:
        """Return the columns that the query uses from the table of `scan`, in table order.

        If the query uses no columns, as in `count(*)`, return the narrowest column.
        """
        columns, node = scan.route.columns, scan.reference.node
        if scan.route.table != DATA_TABLE:
            # A statement that reads a rollup names each column that it uses.
            mentions = self._parsed.mentions
            return tuple(column for column in columns if mentions(folded(column.name))) or columns
        is_row = _UNRESOLVED in self._references.get(folded(node.alias_or_name), ())
        if is_row or id(node) in self._bindings.whole or not self._bindings.is_complete:
            return columns
        used = tuple(column for column in columns if self._is_used(folded(column.name), id(node)))
        return used or (min(columns, key=lambda column: least_width(column.type)),)

    def _is_used(self, name: str, table: int) -> bool:
        # A column is unused only if every occurrence of its name resolves to another table. Not
        # every occurrence is an identifier: sqlglot takes a column `current_date` for a call.
        parsed, references = self._parsed, self._references.get(name, Counter[int]())
        if references[table] or name in parsed.calls or name in parsed.omitted.words:
            return True
        return parsed.identifiers[name] > references.total()


def may_read(names: Names, test: Callable[[str], bool]) -> bool:
    """Return whether the statement might read a column whose type passes `test`.

    If the tables can have hidden columns, the result does not depend on the names and types of
    those columns. Unlike `UsedColumns`, this function then never matches a column by its name.
    """
    if not names.has_definitions:
        scans = names.scans.values()
        return any(test(column.type) for scan in scans for column in scan.route.columns)
    bindings = names.bindings
    types = {joined.type_of(column).name for column, joined in bindings.columns.values()}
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
