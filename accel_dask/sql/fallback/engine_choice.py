"""Determines the dialect and the table name to use at a dataset's fallback engine."""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType
from typing import Final

from accel_dask.errors import ConfigError, NotPortable
from accel_dask.model.datasets.fallback import FallbackSpec
from accel_dask.model.ids import DatasetId
from accel_dask.sql.fallback.dialects import dialect_named
from accel_dask.sql.fallback.write import EngineTable, Writer

DIALECTS_OF: Final[Mapping[str, tuple[str, ...]]] = MappingProxyType(
    {
        "flightsql": ("spark", "starrocks"),
        "mysql": ("mariadb", "mysql", "starrocks"),
        "postgresql": ("postgres",),
        "trino": ("trino",),
    }
)
"""The dialects of each kind of fallback engine. The first is the default."""


def writer_of(spec: FallbackSpec, dataset: DatasetId) -> type[Writer]:
    """Return the writer for the fallback's dialect.

    Raises:
        ConfigError: If the dialect is unknown, does not match the kind of fallback engine, or is
            unverified and the operator has not opted in.
    """
    known = DIALECTS_OF.get(spec.engine, ())
    dialect = spec.option("dialect") or next(iter(known), "")
    writer = dialect_named(dialect)
    if dialect not in known:
        raise ConfigError(
            f"Dataset {dataset}: a {spec.engine} fallback engine does not support the dialect "
            f"{dialect}. Use one of {', '.join(known)}."
        )
    if not writer.is_verified and spec.option("unverified_dialect") != "accept":
        raise ConfigError(
            f"Dataset {dataset}: the dialect {dialect} is implemented from its documentation "
            "and has not been tested against a running server. Set unverified_dialect=accept "
            "to use it."
        )
    return writer


def uses_time_travel(
    spec: FallbackSpec, dataset: DatasetId, writer: type[Writer], *, has_iceberg_snapshots: bool
) -> bool:
    """Return whether the fallback engine uses time travel to read the snapshot being served.

    Raises:
        ConfigError: If time travel is configured but not possible.
    """
    default = "iceberg" if spec.engine == "trino" and has_iceberg_snapshots else "never"
    travel = spec.option("time_travel", default)
    if travel not in {"iceberg", "never"}:
        raise ConfigError(
            f"Dataset {dataset}: time_travel must be iceberg or never, not {travel!r}."
        )
    if travel == "iceberg" and not (writer.as_of and has_iceberg_snapshots):
        raise ConfigError(
            f"Dataset {dataset}: time_travel=iceberg requires "
            + (
                f"a dialect that can read Iceberg snapshots, which {writer.name} cannot."
                if has_iceberg_snapshots
                else "an Iceberg source."
            )
        )
    return travel == "iceberg"


def engine_table(
    spec: FallbackSpec,
    dataset: DatasetId,
    source_table: str,
    snapshot: str | None,
    renamed: tuple[tuple[str, str | None], ...] = (),
    *,
    pins: bool,
) -> EngineTable:
    """Return the table that holds the dataset at the fallback engine.

    If `pins` is true, the fallback engine reads `snapshot` instead of the table's current state.
    `renamed` then lists the columns that have been renamed since that snapshot.

    Raises:
        NotPortable: If `pins` is true but the snapshot is unknown.
    """
    if pins and snapshot is None:
        raise NotPortable(
            f"The fallback engine must read a specific snapshot of dataset {dataset}, but no "
            "snapshot is known yet. Retry after the dataset has been published."
        )
    name = spec.option("table") or source_table or dataset.name
    if not pins:
        return EngineTable(tuple(name.split(".")))
    return EngineTable(tuple(name.split(".")), snapshot, renamed)
