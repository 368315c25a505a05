"""Finds installed connectors by entry point, and loads each one on first use."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import cache
from importlib import metadata
from typing import Final

from accel_dask.connectors.base import SnapshotSource
from accel_dask.connectors.connector import EXTRACT_DIR, Capabilities, Connector
from accel_dask.errors import ConfigError
from accel_dask.model.datasets.dataset import Dataset

ENTRY_POINT_GROUP: Final = "accel_dask.connectors"


@cache
def _entry_points() -> Mapping[str, frozenset[metadata.EntryPoint]]:
    found = metadata.entry_points(group=ENTRY_POINT_GROUP)
    return {name: frozenset(found.select(name=name)) for name in sorted(found.names)}


def connector_names() -> tuple[str, ...]:
    """Return the sorted names of the installed connectors, without loading them."""
    return tuple(_entry_points())


@cache
def load_connector(name: str) -> Connector:
    """Return the installed connector called `name`.

    Raises:
        ConfigError: If it is not installed, is registered twice, or fails to load.
    """
    installed = f"Installed connectors: {', '.join(connector_names()) or 'none'}."
    if name not in _entry_points():
        raise ConfigError(
            f"Connector {name!r} is not installed. {installed} Correct the name, or install the "
            "connector's package on every machine and restart the cluster."
        )
    entry_point, *others = candidates = _entry_points()[name]
    if others:
        values = " and ".join(sorted(candidate.value for candidate in candidates))
        raise ConfigError(
            f"Connector {name!r} is registered more than once, as {values}. Uninstall all but "
            f"one of these packages. {installed}"
        )
    try:
        connector = entry_point.load()(name)
    except Exception as error:  # Third-party code can raise anything on import.
        raise ConfigError(
            f"Connector {name!r} failed to load from {entry_point.value} "
            f"({type(error).__name__}: {error}). Reinstall its package. {installed}"
        ) from error
    if not isinstance(connector, Connector):
        raise ConfigError(
            f"Connector {name!r} is invalid: {entry_point.value} is not a subclass of "
            f"{Connector.__module__}.Connector. {installed}"
        )
    return connector


def working_connectors() -> Iterator[Connector]:
    """Yield every installed connector, skipping any that fail to load."""
    for name in connector_names():
        with suppress(ConfigError):
            yield load_connector(name)


@cache
def connector_or_default(name: str) -> Connector:
    """Return the connector called `name`, or a default `Connector` if it cannot be loaded.

    Use this where an error must not be raised, such as in the master's loop. The load error is
    reported later, when the source is opened.
    """
    try:
        return load_connector(name)
    except ConfigError:
        return Connector(name)


def capabilities_of(name: str) -> Capabilities:
    """Return the capabilities of the connector `name`, or the defaults if it cannot be loaded."""
    return connector_or_default(name).capabilities


def connector_of(dataset: Dataset) -> Connector:
    """Return the connector that reads the source of `dataset`. See `load_connector` for errors."""
    try:
        return load_connector(dataset.source.connector)
    except ConfigError as error:
        raise ConfigError(f"{dataset.dataset_id}: {error}") from error


def open_source(dataset: Dataset, extract_dir: str = "") -> SnapshotSource:
    """Open the source of `dataset`. The caller must close it.

    Args:
        extract_dir: The default directory for connectors that copy rows to Parquet files. The
            dataset's own `extract_dir` option takes precedence.

    Raises:
        ConfigError: If the connector is unknown or an option is invalid.
        MissingPart: If a required package is not installed.
        SourceUnavailable: If the source does not respond.
    """
    connector, source = connector_of(dataset), dataset.source
    if connector.capabilities.extracts and extract_dir and not source.option(EXTRACT_DIR):
        dataset = replace(dataset, source=source.with_options(**{EXTRACT_DIR: extract_dir}))
    return connector.open_source(dataset)
