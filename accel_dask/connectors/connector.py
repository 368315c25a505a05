"""The `Connector` base class, which defines the options and behavior of one kind of source.

See docs/how-to/write-a-connector.md.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass
from typing import ClassVar, Final

from accel_dask.connectors.base import SnapshotSource
from accel_dask.connectors.probe import Probe, SourceFile
from accel_dask.connectors.secret_options import ENV_SUFFIX, FILE_SUFFIX, with_secrets
from accel_dask.errors import ConfigError, MissingPart, install_advice
from accel_dask.model.counted import counted
from accel_dask.model.datasets.dataset import Dataset, SourceSpec
from accel_dask.model.names import did_you_mean
from accel_dask.object_stores.options import STORAGE_OPTIONS, scheme_of

EXTRACT_DIR: Final = "extract_dir"
"""The name of the option that says where to store extracted files.

Extracted files contain the rows that a connector has copied from a database.
"""

CredentialProvider = Callable[[], Mapping[str, str]]
"""The type of a function that returns current object store options, including credentials."""


@dataclass(frozen=True, slots=True)
class Option:
    """An option that users set with `--option NAME=VALUE`."""

    name: str
    help: str
    is_required: bool = False
    is_path: bool = False
    """Whether the value is a path. The CLI makes relative paths absolute, but does not change
    URLs.
    """
    is_secret: bool = False
    """Whether the value is a secret. Users must supply a secret through an environment variable
    (`NAME_env`) or a file (`NAME_file`).
    """

    @property
    def spellings(self) -> tuple[str, ...]:
        """The names under which users can set the option."""
        suffixes = (ENV_SUFFIX, FILE_SUFFIX) if self.is_secret else ("",)
        return tuple(self.name + suffix for suffix in suffixes)


@dataclass(frozen=True, slots=True, kw_only=True)
class Capabilities:
    """Properties of a connector that change how the cluster treats its datasets."""

    extracts: bool = False
    """Whether the connector copies the source's rows to Parquet files under `extract_dir`.

    For such a connector, the master always calls `SnapshotSource.pin` to keep these files. The
    master also sets no timeout for planning, so the connector must enforce its own.
    """
    has_iceberg_snapshots: bool = False
    """Whether the snapshot IDs are Iceberg snapshot IDs. If so, a fallback engine can read the same
    snapshot.
    """


@dataclass(frozen=True, slots=True, kw_only=True)
class SourceTable:
    """A table that a connector has discovered."""

    label: str
    """The table's name at the source."""
    source: SourceSpec
    files: int | None = None
    """The number of data files, or None if unknown."""
    size_bytes: int | None = None
    """The total size of the data files, or None if unknown."""


class Connector:
    """A kind of source, registered as an entry point in the group `accel_dask.connectors`.

    A subclass must implement `open`; everything else has a default. The subclass's docstring is
    shown to users as help. Import drivers inside the methods, because the CLI and the gateway load
    the module but might not have the drivers.
    """

    options: ClassVar[tuple[Option, ...]] = ()
    """The connector's options. The object store options are always accepted as well."""
    option_prefixes: ClassVar[tuple[str, ...]] = ()
    """An option that starts with one of these prefixes is accepted even if it is not in
    `options`.
    """
    location_option: ClassVar[str] = "path"
    """The name of the connector option that receives the value of `--location`."""
    schemes: ClassVar[tuple[str, ...]] = ()
    """URI schemes that select this connector when `--connector` is omitted."""
    requirement: ClassVar[str] = ""
    """The package that users are told to install with pip if a driver cannot be imported."""
    capabilities: ClassVar[Capabilities] = Capabilities()

    def __init__(self, name: str) -> None:
        self.name = name
        """The name of the connector's entry point. Datasets refer to the connector by this name."""

    def open(self, dataset: Dataset) -> SnapshotSource:
        """Open the source of `dataset`.

        The caller has already resolved the dataset's secrets and validated its option names.

        Raises:
            ConfigError: If an option has an invalid value.
            SourceUnavailable: If the source does not respond.
        """
        raise NotImplementedError

    def detects(self, location: str, options: Mapping[str, str]) -> bool:  # noqa: ARG002
        """Return whether this connector can read `location`.

        This is used to choose a connector when the user does not specify one.
        """
        return scheme_of(location) in self.schemes

    def claim_directory(
        self,
        table_format: str,  # noqa: ARG002
        directory: str,  # noqa: ARG002
    ) -> Mapping[str, str] | None:
        """Return the connector options that are needed to read the table in `directory`.

        Return None if the connector does not support the table's format.

        Args:
            table_format: The lower-case name of the detected format, such as `delta` or `hudi`.
        """
        return None

    def missing_options(self, options: Mapping[str, str]) -> Sequence[str]:
        """Return the names of the required options that are not set in `options`."""
        return [one.name for one in self.options if one.is_required and not options.get(one.name)]

    def check_declaration(self, dataset: Dataset) -> None:  # noqa: ARG002
        """Validate the options of `dataset` before they are stored, without performing I/O.

        Raises:
            ConfigError: If an option must not be stored, such as a URI that contains a password.
        """
        return

    def discover(
        self,
        dataset: Dataset,  # noqa: ARG002
        on_skip: Callable[[str], None],  # noqa: ARG002
    ) -> Iterable[SourceTable]:
        """Return the tables at the location of `dataset`, sorted by label.

        `dataset` contains only references to its secrets. Before connecting, call `with_secrets` to
        get a copy that contains their values. The `source` of each returned table is saved in the
        metastore, so it must not contain these values.

        Args:
            on_skip: Called for each table that cannot become a dataset. Its argument is the reason.
        """
        raise ConfigError(
            f"The {self.name} connector cannot list tables. Declare each table with `accel-dask "
            "dataset create`."
        )

    def check_connectivity(self, probe: Probe) -> SourceFile | None:
        """Run the steps of `accel-dask source test`.

        Return one of the source's data files, which each host then tries to read.
        """
        return self.check_files(probe, probe.dataset.source.option(self.location_option) or "")

    def list_files(self, dataset: Dataset) -> Sequence[SourceFile]:
        """Return the data files of the latest snapshot."""
        with closing(self.open_source(dataset)) as source:
            return source.preview(None).files

    def credential_provider(self, dataset: Dataset) -> CredentialProvider | None:  # noqa: ARG002
        """Return a function that fetches object store credentials from the source.

        Return None if the source does not issue credentials.
        """
        return None

    # Subclasses call the methods below but do not override them.

    def open_source(self, dataset: Dataset) -> SnapshotSource:
        """Resolve secrets, validate the option names and call `open`."""
        dataset = with_secrets(dataset)
        self.check_option_names(dict(dataset.source.options), f"{dataset.dataset_id}: ")
        with self.reporting_missing_packages(dataset):
            return self.open(dataset)

    def check_option_names(self, names: Iterable[str], prefix: str = "") -> None:
        """Raise `ConfigError` if `names` contains an option that this connector does not accept.

        The error message starts with `prefix`.
        """
        known = STORAGE_OPTIONS | {option.name for option in self.options}
        for name in names:
            if name not in known and not name.startswith(self.option_prefixes):
                raise ConfigError(
                    f"{prefix}The {self.name} connector has no option {name!r}"
                    f"{did_you_mean(name, known) or '.'} To list its options, run: "
                    f"accel-dask source connectors {self.name}"
                )

    def check_files(self, probe: Probe, location: str) -> SourceFile | None:
        """Connect to the object store, list the files at `location` and return the first file."""
        credentials = probe.connect_store(location)
        files = probe.step(
            "files",
            lambda: self.list_files(probe.dataset),
            lambda files: counted(len(files), "file"),
            credentials,
        )
        return files[0] if files else None

    @contextmanager
    def reporting_missing_packages(self, dataset: Dataset) -> Iterator[None]:
        """Convert an `ImportError` to a `MissingPart` error that names the package to install."""
        try:
            yield
        except MissingPart:
            raise
        except ImportError as error:
            raise MissingPart(
                f"{dataset.dataset_id}: The {self.name} connector cannot import {error.name}. "
                + install_advice(self.requirement or str(error.name))
            ) from error
