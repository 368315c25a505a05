"""Determines the kind of source at a path or URL, for users who name no connector."""

from __future__ import annotations

import glob
import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final, NoReturn

from accel_dask.connectors.connector import Connector
from accel_dask.connectors.declaration import source_spec
from accel_dask.connectors.discover import DiscoveredTable, discover, identifier
from accel_dask.connectors.file_formats import first_format
from accel_dask.connectors.registry import load_connector, working_connectors
from accel_dask.connectors.secret_options import with_secrets
from accel_dask.errors import ConfigError
from accel_dask.model.datasets.dataset import Dataset, SourceSpec
from accel_dask.model.ids import TenantId
from accel_dask.object_stores.options import is_remote, scheme_of

_SIGNATURES: Final = {
    "iceberg": rb"(?s)SQLite format 3\0.*CREATE TABLE iceberg_tables",
    "sqlite": rb"SQLite format 3\0",
    "duckdb": rb"(?s).{8}DUCK",
    "parquet": rb"PAR1",
}
"""How the files of each connector begin. The first three commonly have the suffix `.db`."""
_SIGNATURE_BYTES: Final = 4096
_ESCAPED: Final = re.compile(r"\[[*?\[]\]")
"""Matches a character that `glob.escape` has made literal."""
_NOT_IN_NAME: Final = re.compile(r"/*[^/]*[*?\[].*|/metadata/[^/]*\.metadata\.json$|/+$")


def detect_tables(
    tenant: TenantId, location: str, options: Mapping[str, str], skipped: Callable[[str], None]
) -> tuple[DiscoveredTable, ...]:
    """Return the tables at `location`, each with its connector and a proposed dataset name.

    A file, a glob pattern or a directory of files is one table. A database, or a directory whose
    subdirectories contain Parquet files, can have several tables.

    Args:
        tenant: The tenant that error messages name.
        location: An absolute path, a glob pattern or a URL.
        options: Additional options for the connector.
        skipped: Called for each table that cannot become a dataset. Its argument is the reason.

    Raises:
        ConfigError: If `location` contains no table in a supported format.
        SourceUnavailable: If `location` cannot be listed.
    """
    label = _NOT_IN_NAME.sub("", _ESCAPED.sub("_", location)).rpartition("/")[2]
    name = identifier(re.sub(r"(?<=.)\.[A-Za-z]\w*(\.gz)?$", "", label))

    def only(source: SourceSpec) -> tuple[DiscoveredTable, ...]:
        return (DiscoveredTable(name=name, label=label, source=source),)

    def at(connector: Connector) -> Dataset:
        source = source_spec(connector.name, {**options, connector.location_option: location})
        return Dataset(tenant=tenant, name=name, source=source)

    if location.endswith(".metadata.json"):
        return only(source_spec("iceberg", {**options, "metadata_location": location}))
    connector = _connector_of_file_or_url(location, options)
    if connector is None:
        files = at(load_connector("parquet"))
        connector = _connector_by_listing(files)
        is_directory = not (glob.has_magic(location) or location.endswith(".parquet"))
        if connector.name == "parquet" and (is_directory or Path(location).is_dir()):
            found = discover(files, skipped) or _nothing_at(label)
            return found if len(found) > 1 else only(found[0].source)
    elif connector.name == "iceberg" and "://" not in location:
        location = f"sqlite:///{location}"
    has_tables = any(option.name == "table" for option in connector.options)
    if has_tables and not options.keys() & {"table", "query"}:
        return discover(at(connector), skipped) or _nothing_at(label)
    name = identifier(options.get("table", name).rpartition(".")[2])
    return only(at(connector).source)


def _connector_of_file_or_url(location: str, options: Mapping[str, str]) -> Connector | None:
    """Return the connector for `location`, or None if only a listing can determine it."""
    start, is_file = b"", Path(location).is_file()
    if is_file:
        with suppress(OSError), Path(location).open("rb") as file:
            start = file.read(_SIGNATURE_BYTES)
    by_content = [load_connector(name) for name, it in _SIGNATURES.items() if re.match(it, start)]
    by_name = [one for one in working_connectors() if one.detects(location, options)]
    if by_content and by_content[0].name == "iceberg":
        return by_content[0]
    if found := by_name or by_content:  # A DuckLake catalog is also a database file.
        return found[0]
    if is_file:
        _nothing_at(location)
    if "://" in location and not is_remote(location):
        _nothing_at(f"the {scheme_of(location)}:// URL")
    return None


def _connector_by_listing(files: Dataset) -> Connector:
    """Return the Parquet connector, unless the location has only CSV or JSON lines files."""
    from accel_dask.connectors.parquet.locations import place_of

    options = dict(with_secrets(files).source.options)
    listing = place_of(options["path"], options).list()
    paths = [file.path for file in listing.files] or listing.others  # A pattern matches any suffix.
    name, _ = first_format(paths) or ("parquet", "")
    return load_connector(name if name in {"csv", "jsonl"} else "parquet")


def _nothing_at(location: str) -> NoReturn:
    raise ConfigError(
        f"No table in a known format was found at {location}. The formats that are detected are "
        "Parquet, CSV, JSON lines, Iceberg, Delta Lake, DuckLake, SQLite and DuckDB. For other "
        "sources and file names, see `accel-dask dataset create --help`."
    )
