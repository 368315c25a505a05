"""What could be a dataset: the tables of a catalog, or those in the directories below a place."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from pathlib import PurePath

from accel_dask.connectors.secret_options import with_secrets
from accel_dask.errors import ConfigError
from accel_dask.model.datasets.dataset import Dataset, SourceSpec

_NOT_IN_NAMES = re.compile(r"[^A-Za-z0-9]+")

_Table = tuple[str, SourceSpec, int | None, int | None]
"""What its source calls it, the source, and its files' number and bytes."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Found:
    """A table that can be declared."""

    name: str
    """For the dataset: letters, digits and underscores."""
    label: str
    """What its source calls it."""
    source: SourceSpec
    files: int | None = None
    size_bytes: int | None = None
    """Of its Parquet files; None: its catalog was not asked."""


def discover(dataset: Dataset) -> tuple[Found, ...]:
    """All tables where the source of `dataset` is, sorted by their labels. Its name counts for
    messages alone.

    Raises:
        ConfigError, SourceUnavailable: the catalog, directory or bucket cannot be looked at.
    """
    if dataset.source.connector == "iceberg":
        from accel_dask.connectors.iceberg.catalog import table_names

        tables: list[_Table] = [
            (name, dataset.source.with_options(table=name), None, None)
            for name in table_names(with_secrets(dataset))
        ]
    elif dataset.source.is_engine:
        from accel_dask.connectors.engine.list_tables import list_tables

        tables = [
            (name, dataset.source.with_options(table=name), None, None)
            for name in list_tables(with_secrets(dataset))
        ]
    else:
        tables = list(_directories(dataset))
    names = _names([label for label, *_ in tables])
    return tuple(
        Found(name=name, label=label, source=source, files=files, size_bytes=size)
        for name, (label, source, files, size) in zip(names, tables, strict=True)
    )


def _directories(dataset: Dataset) -> Iterable[_Table]:
    """Directories with Parquet files, where those named like `month=7` belong to the one above."""
    from accel_dask.connectors.parquet.places import place_of
    from accel_dask.connectors.parquet.table_formats import DELTA, ICEBERG, table_format

    base = (dataset.source.option("path") or "").rstrip("/")
    options = dict(with_secrets(dataset).source.options)
    place = place_of(base, options)
    sizes: dict[tuple[str, ...], list[int]] = {}
    for file in place.list().files:
        above = PurePath(file.path).relative_to(place.root).parts[:-1]
        keys = next((n for n, part in enumerate(above) if "=" in part), len(above))
        sizes.setdefault(above[:keys], []).append(file.size_bytes)
    for parts, found in sorted(sizes.items()):
        path = "/".join((base, *parts))
        kind = table_format(place_of(path, options))
        if kind == ICEBERG:
            table = path.removesuffix("/data")
            source = SourceSpec(connector="iceberg", options=_metadata_at(dataset.source, table))
        else:
            connector = "delta" if kind == DELTA else "parquet"
            source = replace(dataset.source.with_options(path=path), connector=connector)
        label = "/".join(parts).removesuffix("/data" if kind == ICEBERG else "")
        yield label or PurePath(base).name, source, len(found), sum(found)


def _metadata_at(source: SourceSpec, table: str) -> tuple[tuple[str, str], ...]:
    options = {name: value for name, value in source.options if name != "path"}
    return tuple(sorted((options | {"metadata_location": table}).items()))


def _names(labels: Sequence[str]) -> list[str]:
    """Names for datasets: the last part of each label, or all of it where others end alike."""
    last = [_identifier(re.split(r"[./]", label)[-1]) for label in labels]
    counts = Counter(last)
    return [
        short if counts[short] == 1 else _identifier(label)
        for short, label in zip(last, labels, strict=True)
    ]


def _identifier(text: str) -> str:
    name = _NOT_IN_NAMES.sub("_", text).strip("_").lower() or "table"
    return name if name[0].isalpha() else f"t_{name}"


def pick(found: Sequence[Found], wanted: Iterable[str]) -> tuple[Found, ...]:
    """Those that are `wanted`, by name or label.

    Raises:
        ConfigError: one is not there.
    """
    picked = []
    for text in wanted:
        match = next((one for one in found if text in {one.name, one.label}), None)
        if match is None:
            raise ConfigError(
                f"there is no table {text!r}; there are {', '.join(one.label for one in found)}"
            )
        picked.append(match)
    return tuple(picked)
