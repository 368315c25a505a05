"""Which columns of a table a query can possibly use."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Sequence
from functools import cached_property
from typing import Final

from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.names import folded
from accel_dask.model.serving.ticket import DATA_TABLE
from accel_dask.model.type_names import VALUE_BYTES, fields_of
from accel_dask.query_planner.bind.scopes import Names
from accel_dask.query_planner.physical import SplicedText
from accel_dask.query_planner.plan import Scan

_NAMES: Final = re.compile(r'"((?:[^"]|"")*)"|([^\W\d][\w$]*)')
_TEXT_WIDTH: Final = 4


class _CachedColumns(dict[tuple[int, str], tuple[tuple[Column, ...], tuple[Column, ...]]]):
    """All columns and the used columns of each table, by its offset in the text and its name."""


class UsedColumns:
    """Reads the statement once for all of its tables. Errs on the side of too many."""

    def __init__(self, names: Names, without: Sequence[tuple[int, int]] = ()) -> None:
        """`without`: places in the text that do not count."""
        self._parsed = names.parsed
        self._bindings = names.bindings
        self._without = without

    @cached_property
    def _words(self) -> Counter[str]:
        """How often each name is in the text."""
        text = self._parsed.text
        for start, end in self._without:
            text = text[:start] + " " * (end - start) + text[end:]
        return Counter(
            folded(quoted.replace('""', '"') or plain) for quoted, plain in _NAMES.findall(text)
        )

    @cached_property
    def _known(self) -> dict[str, Counter[int]]:
        """Of each column's name, how often it certainly is one of each table, by its node's id.
        Where it is none for certain, it may be a table's row: then 0 is there, too."""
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

    def of(self, scan: Scan) -> tuple[Column, ...]:
        """Columns of the scan's table, in its order; never none."""
        if self._without:
            return self._found(scan)
        # Words in values only ever add columns, so what one statement found holds for all of its
        # form.
        columns, key = scan.route.columns, (scan.reference.start, scan.route.table)
        known = self._parsed.facts.of(_CachedColumns).get(key)
        if known is not None and known[0] is columns:
            return known[1]
        used = self._found(scan)
        self._parsed.facts.of(_CachedColumns)[key] = columns, used
        return used

    def _found(self, scan: Scan) -> tuple[Column, ...]:
        columns, node = scan.route.columns, scan.reference.node
        if scan.route.table != DATA_TABLE:  # its columns are not what the text names
            return columns
        is_row = 0 in self._known.get(folded(node.alias_or_name), ())
        if is_row or id(node) in self._bindings.whole or not self._bindings.is_complete:
            return columns
        used = tuple(column for column in columns if self._is_used(folded(column.name), id(node)))
        return used or (min(columns, key=lambda column: least_width(column.type)),)

    def _is_used(self, name: str, table: int) -> bool:
        known = self._known.get(name, Counter[int]())
        # Where each of them certainly is a table's, it is that table's.
        return self._words[name] > known.total() or known[table] > 0


def least_width(kind: str) -> int:
    """Bytes of Arrow buffers that a value of this type has at least."""
    if kind.startswith("DECIMAL"):
        return 16
    if fields := fields_of(kind):
        return sum(least_width(field) for _, field in fields)
    if kind in {"VARCHAR", "BLOB", "JSON"} or "(" in kind or "[" in kind:
        return _TEXT_WIDTH
    return VALUE_BYTES.get(kind, 8)
