"""Samples a table's shards on their executors, so that only the sampled rows are transferred.

For a percentage, each executor keeps each row with that probability. For a row count, each row gets
a random key, and the rows with the lowest keys are selected. Every row is equally likely to be
selected, even if some executors have more rows than others.
"""

from __future__ import annotations

from dataclasses import dataclass

from sqlglot import exp

from accel_dask.model.names import folded
from accel_dask.sql.bind.scans import Scan
from accel_dask.sql.nodes import is_by_chance, own_select
from accel_dask.sql.printers.duckdb import SplicedText
from accel_dask.sql.tree import Edit


@dataclass(frozen=True, slots=True, kw_only=True)
class Sample:
    """A sample of a single table."""

    removal: Edit
    """The edit that removes the sample clause from the query."""
    key: str
    """A unique name, used for the random sort column or as a table alias.

    The name makes the SQL of each sample different. The planner runs identical queries only once,
    so two samples of one table would otherwise return the same rows.
    """
    size: str
    """The sample size as written in the query."""
    is_percent: bool

    def of_part(self, rows: str) -> str:
        """Return the SQL with which one executor samples the result of the query `rows`."""
        if self.is_percent:
            return f"FROM ({rows}) AS {self.key} USING SAMPLE {self.size} PERCENT (bernoulli)"
        return f"FROM ({rows}) SELECT *, random() AS {self.key} {self._lowest}"

    def of_all(self, rows: str) -> str:
        """Return the SQL that draws the final sample from the executors' samples, `rows`."""
        if self.is_percent:
            return rows
        return f"FROM ({rows}) SELECT * EXCLUDE ({self.key}) {self._lowest}"

    @property
    def _lowest(self) -> str:
        return f"ORDER BY {self.key} LIMIT {self.size}"


def sample_of(scan: Scan, text: SplicedText) -> Sample | None:
    """Return the sample clause that applies to `scan`.

    Return None if there is none, or if the executors cannot sample their shards separately.
    """
    clause = _clause_of(scan.reference.node)
    span = text.span(clause) if clause is not None else None
    if clause is None or span is None:
        return None
    is_percent = is_by_chance(clause)
    size = clause.text("percent" if is_percent else "size")
    if not is_percent and not (size.isdigit() and clause.text("method").lower() == "reservoir"):
        return None
    key, taken = f"sample_{span[0]}", {folded(column.name) for column in scan.route.columns}
    while key in taken:
        key += "_"
    removal = Edit(start=span[0], end=span[1], replacement=" ")
    return Sample(removal=removal, key=key, size=size, is_percent=is_percent)


def _clause_of(table: exp.Table) -> exp.Expr | None:
    if table.args.get("pivots"):
        return None
    select = own_select(table)
    if select is None or select.args.get("joins") or table.args.get("joins"):
        return table.args.get("sample")
    return select.args.get("sample")
