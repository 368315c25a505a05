"""SQL that is compiled once, with placeholders for the pieces that vary between runs."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Sequence
from typing import Final, NamedTuple

from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import ShardId
from accel_dask.query_planner.physical import scan_relation
from accel_dask.sql.bind.scans import Scan

_MARKER: Final = re.compile("\0@([0-9]+)\0")
"""Matches a placeholder. The gate rejects NUL characters, so no statement can contain one."""


class Run(NamedTuple):
    """The data that one executor reads in one run of a statement."""

    scans: Sequence[Scan]
    """The scan of each table of the statement."""
    shards: Sequence[Sequence[ShardId]]
    """For each scan, the shards that the executor reads."""
    exchanges: Sequence[str] = ()
    """On the coordinator of a distributed query, the SQL that reads each `Exchange`."""


class Template(NamedTuple):
    """SQL text with placeholders, each of which is a function of the run."""

    pieces: tuple[str, ...]
    """The SQL text, with the fixed pieces at the even indexes."""
    writers: tuple[Callable[[Run], str], ...]
    """The functions that write the pieces at the odd indexes."""
    tables: frozenset[int]
    """The indexes of the scans that the SQL reads."""

    def fill(self, run: Run) -> str:
        """Return the SQL for `run`."""
        pieces = list(self.pieces)
        pieces[1::2] = [write(run) for write in self.writers]
        return "".join(pieces)


class Placeholders:
    """Creates the placeholders of one statement, and the templates that contain them."""

    def __init__(self, scans: Iterable[Scan]) -> None:
        self._indexes = {id(scan): index for index, scan in enumerate(scans)}
        self._writers: list[Callable[[Run], str]] = []
        self._tables: dict[int, int] = {}
        """Maps the number of each placeholder that reads shards to the index of its scan."""

    def index(self, scan: Scan) -> int:
        """Return the index in `Run.scans` that corresponds to the compiled `scan`."""
        return self._indexes[id(scan)]

    def add(self, write: Callable[[Run], str]) -> str:
        """Return a placeholder for the SQL that `write` returns."""
        self._writers.append(write)
        return f"\0@{len(self._writers) - 1}\0"

    def table(self, scan: Scan, columns: Sequence[Column] | None = None) -> str:
        """Return a placeholder for a FROM item with at least the given columns of `scan`."""
        index = self._tables[len(self._writers)] = self.index(scan)
        return self.add(lambda run: scan_relation(run.scans[index], run.shards[index], columns))

    def template(self, sql: str) -> Template:
        """Return the template of `sql`, which can contain the placeholders of this object."""
        pieces = _MARKER.split(sql)
        numbers = [int(number) for number in pieces[1::2]]
        return Template(
            tuple(pieces),
            tuple(self._writers[number] for number in numbers),
            frozenset(self._tables[number] for number in numbers if number in self._tables),
        )
