"""Parses the location of a DuckLake catalog."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from accel_dask.connectors.olap.settings import EngineSettings, kind_at
from accel_dask.errors import ConfigError
from accel_dask.model.datasets.dataset import Dataset

_POSTGRES: Final = ("postgresql://", "postgresql+tls://", "postgres://")
_NOT_A_PATH: Final = re.compile(r"://|(^|/)(ducklake|postgres|sqlite|mysql):|password\s*=")
"""Matches URLs and the arguments of DuckDB's ATTACH, which can contain a password."""


def catalog_location(dataset: Dataset) -> Path | EngineSettings:
    """Return the catalog's file, or the settings of its PostgreSQL server.

    Raises:
        ConfigError: If the location is not supported or contains a password.
    """
    option = dataset.source.option
    catalog = (option("catalog") or "").removeprefix("file://")
    if catalog.startswith(_POSTGRES) and "?" not in catalog:
        return EngineSettings(
            kind=kind_at(catalog, str(dataset.dataset_id)),
            uri=catalog,
            user=option("user") or urlsplit(catalog).username or "",
            secret=option("password") or "",
            tls_ca_file=option("tls_ca_file") or "",
        )
    if not catalog or _NOT_A_PATH.search(catalog):
        raise ConfigError(
            f"{dataset.dataset_id}: The 'catalog' option must be the path of a local DuckDB or "
            "SQLite file, or have the form postgresql://host:port/database. Omit prefixes such as "
            "'ducklake:', and supply a password with the 'password_env' or 'password_file' option."
        )
    return Path(catalog)
