"""The entry point of the Iceberg connector."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial

from accel_dask.connectors.base import SnapshotSource
from accel_dask.connectors.connector import (
    Capabilities,
    Connector,
    CredentialProvider,
    Option,
    SourceTable,
)
from accel_dask.connectors.probe import Probe, SourceFile
from accel_dask.connectors.secret_options import ENV_SUFFIX, FILE_SUFFIX, base_name, with_secrets
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.object_stores.options import OPTION_PREFIXES, has_credentials, storage_options


class IcebergConnector(Connector):
    """Reads an Iceberg table from a catalog or from a metadata file.

    Set either `catalog_uri` and `table`, or `metadata_location`. Options of the form
    `catalog.PROPERTY` are passed to PyIceberg as catalog properties.
    """

    requirement = "accel-dask[server]"
    capabilities = Capabilities(has_iceberg_snapshots=True)
    location_option = "catalog_uri"
    schemes = ("thrift",)
    option_prefixes = ("catalog.", *OPTION_PREFIXES)
    options = (
        Option(
            "catalog_uri",
            "The catalog's address: `https://...` (REST), `thrift://...` (Hive), `glue`, or the "
            "URI of a SQL catalog's database.",
            is_required=True,
        ),
        Option("table", "The table's name, as NAMESPACE.NAME.", is_required=True),
        Option("catalog_type", "The type of catalog. By default it is inferred from the address."),
        Option(
            "catalog_name",
            "The name of a SQL catalog. It is needed only if the database lists the table under "
            "more than one catalog name.",
        ),
        Option("warehouse", "The catalog's warehouse."),
        Option(
            "metadata_location",
            "A metadata file, or the directory of a table that has no catalog, as Spark and Sail "
            "can write. For a directory, the latest metadata file is used.",
        ),
        Option("ref", "A branch or tag to follow instead of the main branch."),
    )

    def open(self, dataset: Dataset) -> SnapshotSource:
        from accel_dask.connectors.iceberg.source import IcebergSource

        return IcebergSource(dataset)

    def detects(self, location: str, options: Mapping[str, str]) -> bool:
        if location:
            return super().detects(location, options)
        return bool(options.keys() & {"catalog_uri", "table", "metadata_location"})

    def claim_directory(self, table_format: str, directory: str) -> Mapping[str, str] | None:
        return {"metadata_location": directory} if table_format == "iceberg" else None

    def missing_options(self, options: Mapping[str, str]) -> Sequence[str]:
        return () if "metadata_location" in options else super().missing_options(options)

    def discover(self, dataset: Dataset, on_skip: Callable[[str], None]) -> Iterable[SourceTable]:  # noqa: ARG002
        from accel_dask.connectors.iceberg.catalog import table_names

        return [
            SourceTable(label=name, source=dataset.source.with_options(table=name))
            for name in table_names(with_secrets(dataset))
        ]

    def check_connectivity(self, probe: Probe) -> SourceFile | None:
        location = probe.dataset.source.option("metadata_location") or _check_catalog(probe)
        return self.check_files(probe, location)

    def credential_provider(self, dataset: Dataset) -> CredentialProvider | None:
        if not _uses_vended_credentials(dataset):
            return None
        return partial(_vended_options, with_secrets(dataset))


def _uses_vended_credentials(dataset: Dataset) -> bool:
    """Return whether to use the storage credentials that the catalog issues.

    They are used if the catalog is a REST catalog and the dataset has no storage credentials.
    """
    uri = dataset.source.option("catalog_uri") or ""
    names = (base_name(name) for name, _ in storage_options(dataset.source.options))
    return uri.startswith(("http://", "https://")) and not has_credentials(names)


def _vended_options(dataset: Dataset) -> Mapping[str, str]:
    from accel_dask.connectors.iceberg.catalog import table_at

    return table_at(dataset)[1]


def _check_catalog(probe: Probe) -> str:
    """Run the connectivity checks for the catalog, and return the location of the table.

    If the dataset does not name a table, the catalog's first table is used.
    """
    from accel_dask.connectors.iceberg.catalog import table_at, table_names

    probe.connect("catalog", probe.dataset.source.option("catalog_uri") or "")
    credentials = _describe_credentials(probe.dataset)
    if not probe.dataset.source.option("table"):
        probe.select_first_table(table_names, credentials)
        credentials = ""
    location, vended = probe.step(
        "table",
        lambda: table_at(with_secrets(probe.dataset)),
        lambda found: f"{probe.dataset.source.option('table')} is at {found[0]}",
        credentials,
    )
    if _uses_vended_credentials(probe.dataset):
        probe.vended_options = vended
    return location


def _describe_credentials(dataset: Dataset) -> str:
    """Describe the origin of the catalog's login credentials."""
    from accel_dask.connectors.iceberg.catalog_types import catalog_type

    options = dict(dataset.source.options)
    is_signed = options.get("catalog.rest.sigv4-enabled", "").lower() == "true"
    origins = [
        f"option {name}={value}"
        for name, value in dataset.source.options
        if name.startswith("catalog.") and name.endswith((ENV_SUFFIX, FILE_SUFFIX))
    ]
    if is_signed or catalog_type(options) == "glue":
        origins.append("requests are signed with AWS credentials")
    return ", ".join(origins) or "none configured"
