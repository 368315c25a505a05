"""Catalogs of Iceberg tables: opened, and asked for their tables."""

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
_NOT_ICEBERG = "is no Iceberg table; name its directory with --parquet or --delta"


class _BoundedRestCatalog(RestCatalog):
    """A REST catalog whose calls end; pyiceberg sets no time limit."""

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
        # Properties of the table itself do not count: who writes to it must not get our login.
        told = {**self.properties, **table_response.config}
        if str(told.get("scan-planning-mode")).lower() == "server":
            raise _restricted("requires server-side scan planning (scan-planning-mode=server)")
        if str(told.get("s3.remote-signing-enabled")).lower() == "true":
            signer = {SIGNER: json.dumps(self._signer(told))}
            table.io = ObjectsFileIO({**table.io.properties, **signer})
        return table

    def _signer(self, told: Mapping[str, Any]) -> Mapping[str, Any]:
        """A `Signer`: the catalog, or who it says."""
        server = told.get("signer.uri") or told.get("s3.signer.uri") or self.uri
        path = told.get("signer.endpoint") or told.get("s3.signer.endpoint") or "v1/aws/s3/sign"
        headers = get_header_properties(self.properties)
        if self._auth_manager is not None and (login := self._auth_manager.auth_header()):
            headers["Authorization"] = login
        return {"url": urljoin(f"{server.rstrip('/')}/", path.lstrip("/")), "headers": headers}


def _refuse_restrictions(response: Response, **_: object) -> None:
    """Raise `NotAcceleratable` for a table with row filters or masks; pyiceberg ignores them."""
    if response.ok and b'"read-restrictions"' in response.content:
        restrictions = response.json().get("read-restrictions") or {}
        required = [name for name, value in restrictions.items() if value not in _UNRESTRICTED]
        if required:
            raise _restricted(f"sends read-restrictions ({', '.join(required)})")


def _restricted(how: str) -> NotAcceleratable:
    return NotAcceleratable(
        f"the catalog {how} for this table. That is not supported, and reading the files directly "
        "would bypass the catalog's row filters and column masks. Use credentials to which no "
        "restrictions apply, or load the table through a query engine that applies them (--engine)"
    )


def _make_parsable(response: Response, **_: object) -> None:
    """A catalog's answer with a table in it, as pyiceberg understands it."""
    if response.ok and b'"schemas"' in response.content:
        known = with_known_types(response.text)
        if known is not None:
            response._content = known.encode()  # noqa: SLF001 - there is no other way in


@contextmanager
def opening(dataset: Dataset) -> Iterator[None]:
    """Errors of catalogs as ours."""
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
        raise ConfigError(f"{where}: the table's metadata is not there: {error}") from error
    except Exception as error:  # drivers of any catalog raise anything
        raise catalog_error(where, error) from error


def open_catalog(dataset: Dataset) -> Catalog:
    """The catalog with the dataset's table."""
    catalog = catalog_of(dataset)
    if isinstance(catalog, SqlCatalog):
        table = dataset.source.option("table") or ""
        catalog.name, _ = row_in_database(dataset, catalog, table)
    return catalog


def catalog_of(dataset: Dataset) -> Catalog:
    """The catalog that the options of `dataset` name, opened."""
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
        told = with_region(nested(properties))
        if not told.keys() & {"auth", "token", "credential"}:
            told["auth"] = {"type": "noop"}  # else pyiceberg shows a token called "None"
        return _BoundedRestCatalog(name, **told, uri=uri)
    if kind == "hive":
        return open_hive(name, properties, uri)
    if kind == "glue":
        return open_glue(name, with_region(properties), uri)
    if kind != "sql":
        return load_catalog(name, type=kind, **properties, uri=uri)
    if "://" not in uri:
        raise ConfigError(
            f"{dataset.dataset_id}: a catalog's address begins with its kind: http:// or https:// "
            "for a REST catalog, thrift:// for Hive, or a database's, such as sqlite:///"
        )
    _check_sqlite_file(dataset, uri)
    # We only read: a wrong URI must not become a new, empty catalog.
    return SqlCatalog(name, **{"init_catalog_tables": "false"} | properties, uri=uri)


def table_names(dataset: Dataset) -> tuple[str, ...]:
    """The tables of the catalog that the options of `dataset` name, sorted.

    Raises:
        ConfigError, SourceUnavailable: as `IcebergSource`.
    """
    with opening(dataset):
        catalog = catalog_of(dataset)
        try:
            return tuple(sorted(_names(catalog)))
        finally:
            catalog.close()


def table_at(dataset: Dataset) -> tuple[str, Mapping[str, str]]:
    """Where the files of the table of `dataset` are, and by which properties they are reached, as
    its catalog says now: the store's address, and often credentials that last for an hour.

    Raises:
        ConfigError, SourceUnavailable: as `IcebergSource`.
    """
    with opening(dataset):
        catalog = open_catalog(dataset)
        try:
            table = catalog.load_table(dataset.source.option("table") or "")
            told = ((name, str(value)) for name, value in table.io.properties.items())
            return table.location(), dict(storage_options(told))
        finally:
            catalog.close()


def _names(catalog: Catalog) -> Iterator[str]:
    if isinstance(catalog, SqlCatalog):  # whatever name it has for itself
        query = select(IcebergTables.table_namespace, IcebergTables.table_name).distinct()
        with catalog.engine.connect() as connection:
            yield from (f"{namespace}.{name}" for namespace, name in connection.execute(query))
        return
    waiting, seen = list(catalog.list_namespaces()), set()
    while waiting:
        namespace = waiting.pop()
        if namespace in seen:  # some catalogs list all of them whichever they are asked for
            continue
        seen.add(namespace)
        yield from (".".join(name) for name in catalog.list_tables(namespace))
        with suppress(NotImplementedError, RESTError):  # not all have namespaces in namespaces
            waiting += catalog.list_namespaces(namespace)


def row_in_database(dataset: Dataset, catalog: SqlCatalog, table: str) -> tuple[str, str | None]:
    """The catalog's name under which its database holds the table, part of the rows' key there and
    nothing that users know; and where the table's metadata is."""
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
            f"{dataset.dataset_id}: the catalog database holds {table} under the names "
            f"{', '.join(sorted(locations))}; set catalog_name to one of them"
        )
    ((name, location),) = locations.items()
    return name, location


def _check_sqlite_file(dataset: Dataset, uri: str) -> None:
    match = _SQLITE_FILE.fullmatch(uri)
    if match and match["path"] != ":memory:" and not Path(match["path"]).is_file():
        raise ConfigError(f"{dataset.dataset_id}: catalog {uri} does not exist")


def _missing(dataset: Dataset) -> str:
    """Which part of the table's name the catalog does not have, and what it has instead."""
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
    return did_you_mean(name, known) or f"; there are {listed}"
