"""Which of a source's columns a dataset holds; shared by the connectors."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Final

from accel_dask.errors import SchemaUnsupported
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.names import did_you_mean, folded

NAMELESS: Final = "has no name, and SQL cannot ask for it; give it one"
"""Why a column called '' is not held."""


def select_columns(
    dataset: Dataset, available: Sequence[str], refused: Mapping[str, str], source: str
) -> tuple[str, ...]:
    """The dataset's columns, else all that can be held.

    Args:
        refused: columns of the source that cannot be held, each with the reason.

    Raises:
        SchemaUnsupported: one is not there or cannot be held, or two differ only in case.
    """
    for name in dataset.columns:
        if name in refused:
            raise SchemaUnsupported(
                f"{dataset.dataset_id}: {source}: column {name!r} {refused[name]}; or list the "
                f"dataset's columns without it{_for_example(available)}"
            )
        if name not in available:
            hint = did_you_mean(name, available) or f"; its columns: {', '.join(available)}"
            raise SchemaUnsupported(f"{dataset.dataset_id}: {source} has no column {name!r}{hint}")
    held = dataset.columns or tuple(available)
    if not held:
        reasons = "".join(f"; {notice}" for notice in left_out_notices(dataset, refused))
        raise SchemaUnsupported(f"{dataset.dataset_id}: {source} has no columns to hold{reasons}")
    twice = [name for name, count in Counter(folded(name) for name in held).items() if count > 1]
    if twice:
        raise SchemaUnsupported(
            f"{dataset.dataset_id}: {source} has columns called {twice[0]!r} that differ only in "
            "case, which SQL cannot tell apart; name the one to hold in the dataset's columns"
        )
    return held


def left_out_notices(dataset: Dataset, refused: Mapping[str, str]) -> tuple[str, ...]:
    """A sentence for each column that the dataset would hold if it could."""
    if dataset.columns:
        return ()
    return tuple(f"column {name!r} is left out: it {why}" for name, why in refused.items())


def left_out_by_default(dataset: Dataset, caveats: Mapping[str, str]) -> Mapping[str, str]:
    """Return the columns that are refused because the dataset does not list them, with reasons.

    Args:
        caveats: for each column that can only be served as stored, the meaning that this loses.
    """
    return {
        name: f"{caveat}. To serve the stored values, list the column in --columns"
        for name, caveat in caveats.items()
        if name not in dataset.columns
    }


def stored_value_notices(columns: Sequence[Column], caveats: Mapping[str, str]) -> tuple[str, ...]:
    """Return a notice for each served column that does not behave as it does at its source."""
    notices = [
        f"column {column.name!r} is served as stored: it {caveats[column.name]}"
        for column in columns
        if column.name in caveats
    ]
    if padded := ", ".join(repr(column.name) for column in columns if column.is_padded):
        notices.append(f"trailing spaces are removed from the char(n) columns {padded}")
    return tuple(notices)


def _for_example(available: Sequence[str]) -> str:
    return f", for example {', '.join(available[:5])}" if available else ""
