"""Access to a source's object stores."""

from __future__ import annotations

from accel_dask.connectors.registry import connector_of
from accel_dask.connectors.secret_options import resolve_secrets
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.object_stores.objects import Objects, ProgressCallback
from accel_dask.object_stores.options import storage_options


def objects_of(dataset: Dataset, on_progress: ProgressCallback | None = None) -> Objects:
    """Return a reader for the files of `dataset`.

    Credentials come from the dataset's options, this process's environment, or the connector.
    `on_progress` is passed to `Objects`.

    Raises:
        ConfigError: If the connector is unknown, or a referenced secret is missing.
    """
    # Resolve only the storage options: a host might not have the catalog's secrets.
    options = resolve_secrets(str(dataset.dataset_id), storage_options(dataset.source.options))
    return Objects(options, connector_of(dataset).credential_provider(dataset), on_progress)
