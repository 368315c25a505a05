"""SQL that is compiled once, with placeholders for the pieces that vary between runs."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from types import MappingProxyType
from typing import Final, NamedTuple, Protocol

from msgspec import Struct

from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import ShardId
from accel_dask.model.routing import DatasetRoute
from accel_dask.model.serving.ticket import EpochToken
from accel_dask.query_planner.physical import joined_reads, scan_relation, tokens_of
from accel_dask.sql.bind.scans import Scan
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.nodes import own_select
from accel_dask.sql.templates import SqlTemplate, marker
from accel_dask.sql.tree import Values

_FIRST: Final = 1_000_000
"""The number of the first placeholder. Lower markers stand for the statement's literals."""


class Transfers(Protocol):
    """Plans the transfers of one distributed run when its SQL first refers to them."""

    max_keys: int
    """The largest number of join keys that are sent to the executors of the other table."""

    def exchange(self, index: int) -> str:
        """Return a query for the rows of an `Exchange` from all shards."""

    def step(self, index: int) -> str:
        """Return the name of the table that has the result of a `Computed` query."""

    def is_large(self, table: int) -> bool:
        """Return whether other executors have enough rows of a scan to justify another round."""


class Run(Struct, frozen=True):
    """The inputs of one executor's SQL in one run of a statement."""

    values: Values
    scans: Sequence[Scan]
    """The scan of each table of the statement."""
    datasets: Sequence[Scan]
    """The `scans` as they were before rollups were chosen."""
    shards: Sequence[Sequence[ShardId]]
    """For each scan, the shards that the executor reads."""
    filtered: Mapping[int, Sequence[str]] = MappingProxyType({})
    """The columns that separately compiled filters read, by the index of their scan."""
    transfers: Transfers | None = None
    candidates: str = ""
    """In the last round of a threshold algorithm, the name of `Tables.candidates`."""

    def columns(self, table: int, compiled: Sequence[Column]) -> Sequence[Column]:
        """Return the `compiled` columns of a scan together with those that its filters read."""
        if table not in self.filtered:
            return compiled
        names = {*self.filtered[table], *[column.name for column in compiled]}
        return [column for column in self.scans[table].route.columns if column.name in names]

    def tokens(self, tables: Iterable[int]) -> tuple[EpochToken, ...]:
        """Return the tokens that let the executor read its shards of the given scans."""
        reads: list[tuple[DatasetRoute, Sequence[ShardId]]] = []
        for table in tables:
            scan, shards = self.scans[table], self.shards[table]
            reads += [(scan.route, shards), *joined_reads(scan, shards)]
        return tokens_of(reads)


class Template(NamedTuple):
    """SQL text with placeholders, each of which is a function of the run."""

    sql: SqlTemplate
    """The SQL, whose slots index the run's values followed by the results of `writers`."""
    writers: tuple[Callable[[Run], str], ...]
    tables: frozenset[int]
    """The indexes of the scans that the SQL reads."""

    def fill(self, run: Run) -> str:
        """Return the SQL for `run`."""
        return self.sql.fill([*run.values, *[write(run) for write in self.writers]])


class Placeholders:
    """Creates the placeholders of one statement, and the templates that contain them."""

    def __init__(self, names: Names) -> None:
        self._indexes = {id(scan): index for index, scan in enumerate(names.scans.values())}
        self._has_definitions = names.has_definitions
        self._writers: dict[int, Callable[[Run], str]] = {}
        self._tables: dict[int, int] = {}
        """Maps the number of each placeholder for a table to the index of its scan."""

    def index(self, scan: Scan) -> int:
        """Return the index in `Run.scans` that corresponds to the compiled `scan`."""
        return self._indexes[id(scan)]

    def add(self, write: Callable[[Run], str]) -> str:
        """Return a placeholder for the SQL that `write` returns."""
        number = _FIRST + len(self._writers)
        self._writers[number] = write
        return marker(number)

    def table(self, scan: Scan, columns: Sequence[Column] | None = None) -> str:
        """Return a placeholder for a FROM item with at least the given columns of `scan`.

        If a view or grant was applied, the other columns might be hidden. The item then omits them,
        so that no construct can read them without naming them.
        """
        index = self._tables[_FIRST + len(self._writers)] = self.index(scan)
        # Nothing is merged into a SELECT with a sample, which is faster on the shard itself.
        select = own_select(scan.reference.node)
        may_be_merged = select is not None and not select.args.get("sample")
        return self.add(partial(_table, index, columns, self._has_definitions and may_be_merged))

    def no_rows(self, scan: Scan, columns: Sequence[Column]) -> str:
        """Return a placeholder for a FROM item that has the given columns of `scan` but no rows."""
        index = self.index(scan)
        return self.add(lambda run: scan_relation(run.scans[index], (), columns))

    def transfer(self, write: Callable[[Transfers, Run], str]) -> str:
        """Return a placeholder for SQL that depends on the transfers of a distributed run."""

        def written(run: Run) -> str:
            assert run.transfers is not None
            return write(run.transfers, run)

        return self.add(written)

    def from_statistics(self, scan: Scan, write: Callable[[Scan], str]) -> str:
        """Return a placeholder for SQL that depends on the statistics of the shards of `scan`.

        `write` receives the scan of the dataset, because a rollup has no statistics.
        """
        index = self.index(scan)
        return self.add(lambda run: write(run.datasets[index]))

    def template(self, sql: str) -> Template:
        """Return the template of `sql`, which can contain placeholders and literals' markers."""
        parsed = SqlTemplate.parse(sql)
        numbers = [n for n in dict.fromkeys(parsed.slots) if n >= _FIRST]
        from_end = {number: at - len(numbers) for at, number in enumerate(numbers)}
        return Template(
            SqlTemplate(parsed.pieces, tuple([from_end.get(n, n) for n in parsed.slots])),
            tuple([self._writers[number] for number in numbers]),
            frozenset(self._tables[n] for n in numbers if n in self._tables),
        )


def _table(index: int, columns: Sequence[Column] | None, hides_others: bool, run: Run) -> str:
    columns = columns and run.columns(index, columns)
    return scan_relation(run.scans[index], run.shards[index], columns, hides_others=hides_others)
