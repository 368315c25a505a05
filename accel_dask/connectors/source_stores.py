"""A source's object stores, with the credentials that there are for them."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial

from accel_dask.connectors.secret_options import resolved, with_secrets
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.object_stores.objects import Objects, Tell
from accel_dask.object_stores.options import has_credentials, storage_options


def objects_of(dataset: Dataset, tell: Tell | None = None) -> Objects:
    """Reads the files of the source of `dataset`: with the credentials that its options or this
    process's environment have, else with those that its Iceberg catalog hands out with the table.
    `tell`: as `Objects` has it.

    Raises:
        ConfigError: a secret is not where an option says.
    """
    # The secrets of its catalog need not be known here.
    options = resolved(str(dataset.dataset_id), storage_options(dataset.source.options))
    if has_own_credentials(dataset):
        return Objects(options, tell=tell)
    return Objects(options, partial(_handed_out, with_secrets(dataset)), tell)


def has_own_credentials(dataset: Dataset) -> bool:
    """Whether no catalog is asked for those of the store."""
    uri = dataset.source.option("catalog_uri") or ""
    options = (name for name, _ in storage_options(dataset.source.options))
    named = (name.removesuffix("_env").removesuffix("_file") for name in options)
    return not uri.startswith(("http://", "https://")) or has_credentials(named)


def _handed_out(dataset: Dataset) -> Mapping[str, str]:
    from accel_dask.connectors.iceberg.catalog import table_at

    return table_at(dataset)[1]
