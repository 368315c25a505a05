"""Select the cluster for a command: `--config`, then `ACCEL_CONFIG`, then the local cluster."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Final

from accel_dask.cli.terminal import errors
from accel_dask.client.connection_file import find_current
from accel_dask.config import Settings, load_settings
from accel_dask.errors import ConfigError, StoreError
from accel_dask.local.current import require_current

if TYPE_CHECKING:
    from accel_dask.metastore.base import StateStore

DEFAULT_FILE: Final = Path("/etc/accel-dask/accel.toml")
"""The default settings file of `accel-dask serve`.

Other commands read this file only if `--config` or `ACCEL_CONFIG` names it.
"""
CONFIRM_SECONDS: Final = 5.0
"""The longest time that a command waits for the gateways to apply its changes."""


@contextmanager
def cluster_store(config: Path | None) -> Iterator[StateStore]:
    """Open the metastore of the selected cluster.

    If the block changes the configuration, leaving it waits until the gateways have applied the
    change. An unresponsive gateway causes only a warning, because the change is already stored.

    Raises:
        ConfigError: If the local cluster is not running or the settings file cannot be read.
    """
    from accel_dask.metastore.connect import open_store
    from accel_dask.metastore.propagation import propagated

    with (
        open_store(cluster_settings(config).store) as opened,
        propagated(opened, CONFIRM_SECONDS, _warn_unconfirmed) as store,
    ):
        yield store


def _warn_unconfirmed(error: StoreError) -> None:
    errors.print(
        f"warning: The change is stored, but might not be in effect on every gateway yet. {error}",
        style="yellow",
    )


def settings_file(config: Path | None) -> Path | None:
    """Return the settings file that `--config` or `ACCEL_CONFIG` names.

    Return None if neither is set. Commands then use the local cluster.
    """
    named = config or os.environ.get("ACCEL_CONFIG")
    return Path(named) if named else None


def is_local(config: Path | None) -> bool:
    """Return whether the selected cluster is the local one that `accel-dask up` starts."""
    named = settings_file(config)
    if named is None:
        return True
    current = find_current()
    return current is not None and named.resolve() == Path(current.config_file).resolve()


def cluster_settings(config: Path | None) -> Settings:
    """Return the settings of the selected cluster.

    Raises:
        ConfigError: If the local cluster is not running or the settings file cannot be read.
    """
    if named := settings_file(config):
        return load_settings(named)
    try:
        current = require_current()
    except ConfigError as error:
        raise ConfigError(f"{error}{_default_file_hint()}") from None
    return load_settings(current.config_file)


def _default_file_hint() -> str:
    """Return a sentence that suggests `--config`, or '' if this machine is not in a cluster."""
    # Check the directory, because the file may be visible only to its owner.
    if not DEFAULT_FILE.parent.is_dir():
        return ""
    return f" For the cluster that this machine belongs to, pass --config {DEFAULT_FILE}."


def gateway_ca_file(config: Path | None) -> str | None:
    """Return the selected cluster's CA certificate file, which is used to verify gateways.

    Return None if `ACCEL_TLS_CA_FILE` is set, because the variable takes precedence.
    """
    if is_local(config) or os.environ.get("ACCEL_TLS_CA_FILE"):
        return None
    return cluster_settings(config).gateway.tls_ca_file or None


def find_gateway(config: Path | None) -> str:
    """Return the Flight SQL URL of one of the selected cluster's gateways.

    Raises:
        ConfigError: If the cluster has no gateway or the local cluster is not running.
    """
    if is_local(config):
        current = find_current()
        if current is None:
            raise ConfigError(
                "No local cluster is running. Start one with `accel-dask up`. To use a remote "
                "cluster, pass --gateway, --user and --token-file, or set ACCEL_URL, "
                f"ACCEL_USER and ACCEL_TOKEN.{_default_file_hint()}"
            )
        return current.gateways[0]
    if url := cluster_settings(config).gateway.public_url:
        return url
    from accel_dask.metastore.records import read_view
    from accel_dask.model.member import Gateway

    with cluster_store(config) as store:
        addresses = [g.address for g in read_view(store).records(Gateway)]
    if not addresses:
        raise ConfigError("The cluster has no running gateway. Start a gateway or pass --gateway.")
    return addresses[0]
