"""Reads ordered categorical columns from Parquet files, so that they can be served as ENUM columns.

This covers pandas ordered categoricals, Arrow ordered dictionaries and Polars enums. The footer
records only that a column is ordered. The categories themselves are in the dictionary page of each
row group.
"""

from __future__ import annotations

import io
from collections.abc import Collection, Iterable, Iterator, Mapping
from graphlib import CycleError, TopologicalSorter
from itertools import pairwise
from typing import IO, Final

import pyarrow as pa
import pyarrow.parquet as pq

from accel_dask.sql.types import enum_of, enum_refusal

Categories = tuple[str, ...]
"""The categories of an ordered categorical column, in ascending order.

An empty tuple means that the order is unknown: the column contains values, but the file does not
store their order.
"""

_BUFFER_BYTES: Final = 64 * 1024
_POLARS_KEYS: Final = (b"_PL_ENUM_VALUES2", b"_PL_ENUM_VALUES")


def read_categories(
    file: IO[bytes] | io.RawIOBase, names: Collection[str]
) -> dict[str, frozenset[Categories]]:
    """Read the categories of the string columns `names` from a Parquet file.

    Each column maps to a set of category lists, because row groups can have different categories.
    """
    try:
        reader = pq.ParquetFile(
            file, read_dictionary=list(names), buffer_size=_BUFFER_BYTES, pre_buffer=False
        )
        return {name: frozenset(_dictionaries(reader, name)) for name in names}
    except pa.ArrowException, KeyError, ValueError:  # a schema that only DuckDB can read
        return dict.fromkeys(names, frozenset([()]))


def _dictionaries(reader: pq.ParquetFile, name: str) -> Iterator[Categories]:
    metadata = reader.schema_arrow.field(name).metadata or {}
    if encoded := next(filter(None, map(metadata.get, _POLARS_KEYS)), None):
        yield tuple(_polars_labels(encoded))
        return
    leaf = [column.path for column in reader.schema].index(name)
    for number in range(reader.num_row_groups):
        group = reader.metadata.row_group(number)
        if not group.num_rows:
            continue
        batch = next(reader.iter_batches(1, row_groups=[number], columns=[name], use_threads=False))
        if not group.column(leaf).has_dictionary_page:
            yield ()
        elif labels := tuple(batch.column(name).dictionary.to_pylist()):
            yield labels


def _polars_labels(encoded: bytes) -> Iterator[str]:
    """Yield the labels of a Polars enum. Each label has a length prefix, as in `3;low4;high`."""
    while encoded:
        length, _, rest = encoded.partition(b";")
        yield rest[: int(length)].decode()
        encoded = rest[int(length) :]


def ordered_type(found: Mapping[Categories, str]) -> tuple[str, str]:
    """Return a column type that preserves the category order of every file.

    The result is `(type, "")` if there is such a type, and `("", reason)` if there is not.

    Args:
        found: Each distinct category list, with the path of one file that uses the list.
    """
    if () in found:
        return "", f"is an ordered category, but {found[()]} does not store the order"
    is_alphabetical = all(list(labels) == sorted(labels) for labels in found)
    labels = sorted(set[str]().union(*found)) if is_alphabetical else _merged(found)
    if labels is None:
        first, second, *_ = sorted(found.items(), key=lambda item: item[1])
        return "", (
            "has ordered categories that do not determine one order, such as "
            f"{list(first[0][:8])} in {first[1]} and {list(second[0][:8])} in {second[1]}"
        )
    if why := enum_refusal(labels):
        return ("VARCHAR", "") if is_alphabetical else ("", why)
    return enum_of(labels).name, ""


def order_remedy(name: str, kind: str) -> str:
    """Return advice for a column whose category order is unknown.

    The advice is to declare the order, or else to ignore it by declaring the column with the plain
    type `kind`.
    """
    return (
        f"declare the order with the option schema=\"{name} ENUM('low', 'high')\", or ignore it "
        f'with schema="{name} {kind}"'
    )


def _merged(lists: Iterable[Categories]) -> list[str] | None:
    """Merge several ordered lists of categories into one list.

    Return None if the lists contradict each other, or if they allow more than one order.
    """
    sorter = TopologicalSorter[str]()
    for labels in lists:
        sorter.add(labels[0])
        for lower, higher in pairwise(labels):
            sorter.add(higher, lower)
    try:
        sorter.prepare()
    except CycleError:
        return None
    merged: list[str] = []
    while ready := sorter.get_ready():
        if len(ready) > 1:
            return None
        merged += ready
        sorter.done(*ready)
    return merged
