"""Render the tables of the status summary for a terminal."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from rich import box
from rich.table import Table
from rich.text import Text

from accel_dask.scheduler_plugin.status import tables
from accel_dask.scheduler_plugin.status.tables import Cell, StatusTable
from accel_dask.scheduler_plugin.status_records import (
    DatasetRow,
    Summary,
)

_STYLES: Final = {tables.WARNING: "yellow", tables.ERROR: "red"}


def status_tables(state: Summary, *, is_all: bool = False) -> tuple[Table, ...]:
    """Return the tables of hosts, gateways and fallback engines.

    With `is_all`, also return the detail tables, such as epochs, executors and slots.
    """
    return tuple(
        status_table(table, table.rows(state))
        for table in tables.TABLES
        if table is not tables.DATASETS and table.rows(state) and (is_all or not table.is_detail)
    )


def dataset_table(datasets: Iterable[DatasetRow]) -> Table:
    """Return a table that shows each dataset's snapshot, age and polling status."""
    return status_table(tables.DATASETS, datasets)


def dataset_notes(datasets: Iterable[DatasetRow]) -> tuple[str, ...]:
    """Return one line for each dataset that has a note."""
    return tuple(
        f"{row.qualified_name}: {note}" for row in datasets if (note := tables.dataset_note(row))
    )


def status_table[R](described: StatusTable[R], rows: Iterable[R]) -> Table:
    table = Table(title=described.title, title_justify="left", box=box.SIMPLE_HEAD, show_edge=False)
    columns = [column for column in described.columns if not column.is_extra]
    for column in columns:
        table.add_column(column.heading, no_wrap=column.kind == tables.NAME)
    for row in rows:
        table.add_row(*(_text(column.cell(row)) for column in columns))
    return table


def _text(cell: Cell | str) -> Text:
    """Convert a table cell to a rich `Text`, so that brackets in it are not treated as markup."""
    return Text(cell) if isinstance(cell, str) else Text(cell.text, _STYLES.get(cell.tone, ""))
