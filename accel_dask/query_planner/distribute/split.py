"""Prints the SQL for an executor that has all shards, by replacing table names with shards.

The rest of the text is preserved, so that DuckDB runs what the user wrote.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import NamedTuple

from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import TenantId
from accel_dask.query_planner.distribute.ranges import range_edits
from accel_dask.query_planner.distribute.ties import first_rows_edits, tie_edits
from accel_dask.query_planner.physical import scan_relation, shard_ids
from accel_dask.query_planner.plan import Series
from accel_dask.query_planner.series import guard_edits
from accel_dask.sql.bind.columns import UsedColumns
from accel_dask.sql.bind.scans import Scan
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.frontends.duckdb.implicit_names import name_preserving_edits
from accel_dask.sql.printers.duckdb import (
    SplicedText,
    numbered_marks,
    restore_parameters,
    table_edit,
)
from accel_dask.sql.templates import SqlTemplate, marker
from accel_dask.sql.tree import Values


class _ShardSql(NamedTuple):
    """A piece of SQL that depends on the shards that one table reads."""

    table: int
    write: Callable[[Scan], str]
    reads_dataset: bool
    """Whether `write` takes the dataset's scan even if the statement reads a rollup."""


class LocalSql(NamedTuple):
    """The SQL of a compiled statement for one executor, without its values and its shards."""

    template: SqlTemplate
    """The first markers stand for the statement's literals, and the others for `pieces`."""
    pieces: tuple[_ShardSql, ...]

    def filled(self, values: Values, scans: Sequence[Scan], of_datasets: Sequence[Scan]) -> str:
        """Return the SQL of one run. `of_datasets` has the `scans` as they were without rollups."""
        pieces = [
            write((of_datasets if reads_dataset else scans)[table])
            for table, write, reads_dataset in self.pieces
        ]
        return self.template.fill([*values, *pieces])


def local_sql(
    names: Names,
    literals: int,
    series: Sequence[Series],
    tenant: TenantId,
    rollups: Mapping[int, Sequence[Column]],
) -> LocalSql:
    """Print the statement `names`, whose fingerprint has `literals` literals.

    `rollups` has the columns to read by the index of each table that is replaced with a rollup.
    """
    parsed, columns = names.parsed, UsedColumns(names)
    pieces: list[_ShardSql] = []

    def piece(scan: Scan, write: Callable[[Scan], str], *, reads_dataset: bool = True) -> str:
        table = list(names.scans).index(id(scan.reference.node))
        pieces.append(_ShardSql(table, write, reads_dataset))
        return marker(literals + len(pieces) - 1)

    def relation(scan: Scan, used: Callable[[], Sequence[Column]]) -> str:
        return piece(scan, partial(_from_item, used()), reads_dataset=False)

    tables = [
        table_edit(
            scan.reference, relation(scan, partial(tuple, rollups.get(n) or columns.of(scan)))
        )
        for n, scan in enumerate(names.scans.values())
    ]
    text = SplicedText(parsed, [*parsed.edits, *tables])
    prefixes = [*names.own_prefixes(text, tenant)]
    text.edits.extend(prefixes)
    if rollups or any(one.refusal for one in series):
        text.edits.extend(numbered_marks(parsed))
    guards = guard_edits(series, text)
    ties = [*tie_edits(text, names)]
    text.edits.extend([*guards, *name_preserving_edits(parsed, [*prefixes, *guards, *ties])])
    text.edits.extend([*range_edits(text, names, piece)])
    if ties:
        text.edits.extend([*ties, *first_rows_edits(parsed.tree, text, names, relation, piece)])
    return LocalSql(SqlTemplate.parse(text.all()), tuple(pieces))


def _from_item(columns: Sequence[Column], scan: Scan) -> str:
    named = columns if len(scan.shards) > 1 or scan.edges else None
    return restore_parameters(scan_relation(scan, shard_ids(scan), named))
