"""Opens Iceberg catalogs and looks up their tables."""

from __future__ import annotations

import functools
import json
import re
from collections.abc import Collection, Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Any
from urllib.parse import urljoin

from pyiceberg.catalog import Catalog, load_catalog
from pyiceberg.catalog.rest import RestCatalog, TableResponse
from pyiceberg.catalog.sql import IcebergTables, SqlCatalog
from pyiceberg.exceptions import (
    NoSuchIcebergTableError,
    NoSuchNamespaceError,
    NoSuchPropertyException,
    NoSuchTableError,
    RESTError,
)
from pyiceberg.table import Table
from pyiceberg.utils.properties import get_header_properties
from requests import Response, Session
from sqlalchemy import select

from accel_dask.connectors.base import errors_prefixed
from accel_dask.connectors.iceberg.catalog_errors import catalog_error, without_password
from accel_dask.connectors.iceberg.catalog_types import (
    catalog_type,
    nested,
    open_glue,
    open_hive,
    with_region,
)
from accel_dask.connectors.iceberg.file_io import FILE_IO, ObjectsFileIO
from accel_dask.connectors.iceberg.metadata import with_known_types
from accel_dask.errors import AccelError, ConfigError, NotAcceleratable
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.names import did_you_mean
from accel_dask.object_stores.options import SIGNER, storage_options

_CONNECT_SECONDS, _CALL_SECONDS = 5.0, 30.0
_SQLITE_FILE = re.compile(r"sqlite(\+\w+)?:///(?P<path>[^?]+)")
_LISTED = 10
_UNRESTRICTED: tuple[object, ...] = (None, [], True, {"type": "true"})
_NOT_ICEBERG = "is not an Iceberg table. Specify its directory with --parquet or --delta."


class _BoundedRestCatalog(RestCatalog):
    """A REST catalog that adds request timeouts. PyIceberg sets no timeouts by default."""

    def _create_session(self) -> Session:
        session = super()._create_session()
        session.request = functools.partial(  # type: ignore[method-assign]
            session.request, timeout=(_CONNECT_SECONDS, _CALL_SECONDS)
        )
        session.hooks["response"].extend((_refuse_restrictions, _make_parsable))
        return session

    def _response_to_table(
        self, identifier_tuple: tuple[str, ...], table_response: TableResponse
    ) -> Table:
        table = super()._response_to_table(identifier_tuple, table_response)
        # Ignore the table's own properties. Otherwise anyone who can write to the table could
        # redirect our credentials.
        config = {**self.properties, **table_response.config}
        if str(config.get("scan-planning-mode")).lower() == "server":
            raise _restricted("requires server-side scan planning (scan-planning-mode=server)")
        if str(config.get("s3.remote-signing-enabled")).lower() == "true":
            signer = {SIGNER: json.dumps(self._signer(config))}
            table.io = ObjectsFileIO({**table.io.properties, **signer})
        return table

    def _signer(self, config: Mapping[str, Any]) -> Mapping[str, Any]:
        """Return the URL and headers for calling the S3 request signer.

        The catalog itself is the signer, unless `config` names a separate service.
        """
        server = config.get("signer.uri") or config.get("s3.signer.uri") or self.uri
        path = config.get("signer.endpoint") or config.get("s3.signer.endpoint") or "v1/aws/s3/sign"
        headers = get_header_properties(self.properties)
        if self._auth_manager is not None and (login := self._auth_manager.auth_header()):
            headers["Authorization"] = login
        return {"url": urljoin(f"{server.rstrip('/')}/", path.lstrip("/")), "headers": headers}


def _refuse_restrictions(response: Response, **_: object) -> None:
    """Raise `NotAcceleratable` if the catalog requires row filters or column masks.

    PyIceberg ignores these restrictions, so reading the table would bypass them.
    """
    if response.ok and b'"read-restrictions"' in response.content:
        restrictions = response.json().get("read-restrictions") or {}
        required = [name for name, value in restrictions.items() if value not in _UNRESTRICTED]
        if required:
            raise _restricted(f"sends read-restrictions ({', '.join(required)})")


def _restricted(how: str) -> NotAcceleratable:
    return NotAcceleratable(
        f"The catalog {how} for this table, which is not supported. Reading the files directly "
        "would bypass the catalog's row filters and column masks. Use credentials that have "
        "unrestricted access, or use --engine to load the table through a query engine that "
        "applies the restrictions."
    )


def _make_parsable(response: Response, **_: object) -> None:
    """Replace the unsupported column types in a catalog response with `unknown`.

    A type is unsupported if PyIceberg cannot parse it.
    """
    if response.ok and b'"schemas"' in response.content:
        known = with_known_types(response.text)
        if known is not None:
            response._content = known.encode()  # noqa: SLF001 - no public setter


@contextmanager
def opening(dataset: Dataset) -> Iterator[None]:
    """Translate a catalog's exceptions into `AccelError` subclasses."""
    option = dataset.source.option
    at = option("metadata_location") or f"catalog {without_password(option('catalog_uri') or '')}"
    where = f"{dataset.dataset_id}: {at}"
    try:
        with errors_prefixed(dataset):
            yield
    except AccelError:
        raise
    except NoSuchIcebergTableError as error:
        raise ConfigError(f"{where}: {option('table')} {_NOT_ICEBERG}") from error
    except (NoSuchTableError, NoSuchNamespaceError) as error:
        raise ConfigError(f"{where} has {_missing(dataset)}") from error
    except NoSuchPropertyException as error:
        if "table_type" in str(error):
            raise ConfigError(f"{where}: {option('table')} {_NOT_ICEBERG}") from error
        raise ConfigError(f"{where} cannot be opened: {error}") from error
    except FileNotFoundError as error:
        raise ConfigError(f"{where}: The table's metadata was not found: {error}") from error
    except Exception as error:  # catalog drivers can raise any exception
        raise catalog_error(where, error) from error


def open_catalog(dataset: Dataset) -> Catalog:
    """Open the catalog that contains the dataset's table."""
    catalog = catalog_of(dataset)
    if isinstance(catalog, SqlCatalog):
        table = dataset.source.option("table") or ""
        catalog.name, _ = row_in_database(dataset, catalog, table)
    return catalog


def catalog_of(dataset: Dataset) -> Catalog:
    """Open the catalog that is specified in the dataset's options."""
    options = dict(dataset.source.options)
    properties = {
        name.removeprefix("catalog."): value
        for name, value in options.items()
        if name.startswith("catalog.")
    }
    properties |= dict(storage_options(dataset.source.options)) | FILE_IO
    if "warehouse" in options:
        properties["warehouse"] = options["warehouse"]
    uri = options.get("catalog_uri", "")
    name, kind = options.get("catalog_name", "accel"), catalog_type(options)
    if kind == "rest":
        config = with_region(nested(properties))
        if not config.keys() & {"auth", "token", "credential"}:
            config["auth"] = {"type": "noop"}  # or PyIceberg sends the token "None"
        return _BoundedRestCatalog(name, **config, uri=uri)
    if kind == "hive":
        return open_hive(name, properties, uri)
    if kind == "glue":
        return open_glue(name, with_region(properties), uri)
    if kind != "sql":
        return load_catalog(name, type=kind, **properties, uri=uri)
    if "://" not in uri:
        raise ConfigError(
            f"{dataset.dataset_id}: The catalog URI must begin with a scheme: http:// or "
            "https:// for a REST catalog, thrift:// for Hive, or a database scheme such as "
            "sqlite:///."
        )
    _check_sqlite_file(dataset, uri)
    # Do not create tables: a mistyped URI must not produce a new, empty catalog.
    return SqlCatalog(name, **{"init_catalog_tables": "false"} | properties, uri=uri)


def table_names(dataset: Dataset) -> tuple[str, ...]:
    """Return the sorted names of the tables in the dataset's catalog.

    Raises:
        ConfigError, SourceUnavailable: See `IcebergSource`.
    """
    with opening(dataset):
        catalog = catalog_of(dataset)
        try:
            return tuple(sorted(_names(catalog)))
        finally:
            catalog.close()


def table_at(dataset: Dataset) -> tuple[str, Mapping[str, str]]:
    """Fetch the table's location and storage options from the catalog.

    The options include the object store's address, and often temporary credentials.

    Raises:
        ConfigError, SourceUnavailable: See `IcebergSource`.
    """
    with opening(dataset):
        catalog = open_catalog(dataset)
        try:
            table = catalog.load_table(dataset.source.option("table") or "")
            config = ((name, str(value)) for name, value in table.io.properties.items())
            return table.location(), dict(storage_options(config))
        finally:
            catalog.close()


def _names(catalog: Catalog) -> Iterator[str]:
    if isinstance(catalog, SqlCatalog):  # list the tables of every catalog name
        query = select(IcebergTables.table_namespace, IcebergTables.table_name).distinct()
        with catalog.engine.connect() as connection:
            yield from (f"{namespace}.{name}" for namespace, name in connection.execute(query))
        return
    pending, seen = list(catalog.list_namespaces()), set()
    while pending:
        namespace = pending.pop()
        if namespace in seen:  # some catalogs ignore the parent and list all namespaces
            continue
        seen.add(namespace)
        yield from (".".join(name) for name in catalog.list_tables(namespace))
        with suppress(NotImplementedError, RESTError):  # no nested namespaces
            pending += catalog.list_namespaces(namespace)


def row_in_database(dataset: Dataset, catalog: SqlCatalog, table: str) -> tuple[str, str | None]:
    """Return the name of the SQL catalog that contains `table`, and the table's metadata location.

    One database can contain several named catalogs. Users rarely know the catalog name, so all
    catalogs are searched unless `catalog_name` is set.
    """
    wanted = dataset.source.option("catalog_name")
    namespace, _, table_name = table.rpartition(".")
    query = select(IcebergTables.catalog_name, IcebergTables.metadata_location).where(
        IcebergTables.table_namespace == namespace, IcebergTables.table_name == table_name
    )
    with catalog.engine.connect() as connection:
        rows = connection.execute(query).all()
    locations = {name: location for name, location in rows if wanted in {None, name}}
    if not locations:
        raise NoSuchTableError(table)
    if len(locations) > 1:
        raise ConfigError(
            f"{dataset.dataset_id}: The catalog database lists {table} under several catalog "
            f"names: {', '.join(sorted(locations))}. Set catalog_name to one of them."
        )
    ((name, location),) = locations.items()
    return name, location


def _check_sqlite_file(dataset: Dataset, uri: str) -> None:
    match = _SQLITE_FILE.fullmatch(uri)
    if match and match["path"] != ":memory:" and not Path(match["path"]).is_file():
        raise ConfigError(
            f"{dataset.dataset_id}: Catalog {uri} does not exist. Check the path of the SQLite "
            "file."
        )


def _missing(dataset: Dataset) -> str:
    """Return text for an error message about a missing namespace or table.

    The text names the missing object and suggests existing names.
    """
    table = dataset.source.option("table") or ""
    namespace, _, name = table.rpartition(".")
    with suppress(Exception), closing(catalog_of(dataset)) as catalog:
        if isinstance(catalog, SqlCatalog):
            found = tuple(_names(catalog))
            namespaces = {known.rpartition(".")[0] for known in found}
        else:
            namespaces = {".".join(known) for known in catalog.list_namespaces()}
            found = ()
            with suppress(NoSuchNamespaceError):
                found = tuple(map(".".join, catalog.list_tables(namespace)))
                namespaces |= {namespace} if found or "." in namespace else set()
        if namespaces and namespace not in namespaces:
            return f"no namespace {namespace!r}{_hint(namespace, namespaces)}"
        others = [known.rpartition(".")[2] for known in found if known.startswith(f"{namespace}.")]
        return f"no table {table!r}{_hint(name, others)}"
    return f"no table {table!r}"


def _hint(name: str, known: Collection[str]) -> str:
    listed = ", ".join(sorted(known)[:_LISTED]) or "none"
    return did_you_mean(name, known) or f". Available: {listed}."
