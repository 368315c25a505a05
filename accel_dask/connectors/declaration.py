"""Builds and validates a dataset's source settings, without connecting to the source."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

from accel_dask.connectors.connector import Connector
from accel_dask.connectors.registry import (
    connector_names,
    connector_of,
    connector_or_default,
    working_connectors,
)
from accel_dask.connectors.secret_options import (
    ENV_SUFFIX,
    FILE_SUFFIX,
    VARIABLE_PREFIX,
    base_name,
    looks_secret,
)
from accel_dask.errors import ConfigError
from accel_dask.model.datasets.dataset import Dataset, SourceSpec


def detect_connector(location: str, options: Mapping[str, str]) -> Connector:
    """Return the connector that recognizes the given location or options.

    Raises:
        ConfigError: If no connector recognizes them, or if several do.
    """
    matches = [one for one in working_connectors() if one.detects(location, options)]
    if len(matches) == 1:
        return matches[0]
    if matches:
        raise ConfigError(
            f"Several connectors can read this source: {', '.join(one.name for one in matches)}. "
            "Choose one with --connector."
        )
    raise ConfigError(
        "Cannot determine the kind of source. Use --parquet, --csv, --jsonl, --sqlite, --duckdb, "
        "--delta, --catalog-uri or --engine, or --connector with --location. Installed "
        f"connectors: {', '.join(connector_names())}."
    )


def check_required(connector: Connector, options: Mapping[str, str]) -> None:
    """Raise `ConfigError` if a required option is missing.

    An option also counts as set if it is given as `NAME_env` or `NAME_file`.
    """
    missing = connector.missing_options({**options, **{base_name(k): options[k] for k in options}})
    if missing:
        raise ConfigError(
            f"The {connector.name} connector requires the option {missing[0]!r}. To list its "
            f"options, run: accel-dask source connectors {connector.name}"
        )


def source_spec(connector: str, options: Mapping[str, str]) -> SourceSpec:
    """Return the `SourceSpec` for a connector and its options.

    Relative paths are made absolute, because the master has a different working directory.
    """
    paths = {option.name for option in connector_or_default(connector).options if option.is_path}
    absolute = {
        name: str(Path(value).absolute())
        for name, value in options.items()
        if name in paths and value and "://" not in value
    }
    return SourceSpec(connector=connector, options=tuple(sorted({**options, **absolute}.items())))


def check_source(dataset: Dataset) -> None:
    """Check that the source of `dataset` is safe to store.

    Raises:
        ConfigError: If the connector is unknown or an option is rejected. Options must not contain
            secrets or name a disallowed environment variable.
    """
    connector = connector_of(dataset)
    for name, value in dataset.source.options:
        if name.endswith(ENV_SUFFIX) and not value.startswith(VARIABLE_PREFIX):
            raise ConfigError(
                f"{dataset.dataset_id}: The {name!r} option must name an environment variable "
                f"whose name begins with {VARIABLE_PREFIX}."
            )
    connector.check_declaration(dataset)
    for name in plain_secrets(dataset):
        raise ConfigError(
            f"{dataset.dataset_id}: The {name!r} option contains a secret, which anyone with "
            "access to the metastore could read. Put the secret in an environment variable of "
            f"the scheduler and set {name}{ENV_SUFFIX}={VARIABLE_PREFIX}... instead. "
            "Alternatively, put it in a file on the scheduler's machine and set "
            f"{name}{FILE_SUFFIX}=/path."
        )


def plain_secrets(dataset: Dataset) -> tuple[str, ...]:
    """Return the names of the options that contain a secret in plain text."""
    options = connector_or_default(dataset.source.connector).options
    declared = {option.name for option in options if option.is_secret}
    return tuple(
        name
        for name, value in dataset.source.options
        if value and (name in declared or looks_secret(name, value))
    )
