"""From a dataset's declaration to the connector that reads its source."""

from __future__ import annotations

import importlib
from collections.abc import Mapping
from dataclasses import replace
from types import MappingProxyType
from typing import Final, cast

from accel_dask.connectors.base import SnapshotSource
from accel_dask.connectors.secret_options import with_secrets
from accel_dask.errors import ConfigError, MissingPart
from accel_dask.model.datasets.dataset import Dataset

# Connector: (module, class). Imported when first used.
_CONNECTORS: Final[Mapping[str, tuple[str, str]]] = MappingProxyType(
    {
        "delta": ("accel_dask.connectors.delta.source", "DeltaSource"),
        "engine": ("accel_dask.connectors.database.source", "EngineSource"),
        "iceberg": ("accel_dask.connectors.iceberg.source", "IcebergSource"),
        "parquet": ("accel_dask.connectors.parquet.source", "ParquetSource"),
    }
)

_EXTRAS: Final = MappingProxyType({"delta": "delta", "engine": "olap"})
"""Extras of the package that connectors need besides `server`."""


def open_source(dataset: Dataset, extract_dir: str = "") -> SnapshotSource:
    """The source of `dataset`, opened. Close it.

    `extract_dir`: where data of databases is put, unless the dataset names a directory itself.

    Raises:
        ConfigError: unknown connector, or wrong options.
        MissingPart: a package is not installed.
        SourceUnavailable: the source did not answer.
    """
    connector = dataset.source.connector
    if connector not in _CONNECTORS:
        raise ConfigError(
            f"{dataset.dataset_id}: unknown connector {connector!r}; "
            f"known connectors: {', '.join(sorted(_CONNECTORS))}"
        )
    module_name, class_name = _CONNECTORS[connector]
    try:
        module = importlib.import_module(module_name)
    except ImportError as error:
        raise MissingPart(
            f"{dataset.dataset_id}: the {connector} connector needs {error.name}: "
            f'pip install "accel-dask[{_EXTRAS.get(connector, "server")}]"'
        ) from error
    dataset = with_secrets(dataset)
    if connector == "engine" and extract_dir and not dataset.source.option("extract_dir"):
        source = dataset.source.with_options(extract_dir=extract_dir)
        dataset = replace(dataset, source=source)
    return cast("SnapshotSource", getattr(module, class_name)(dataset))
