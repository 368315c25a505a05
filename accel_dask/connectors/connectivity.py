"""Whether a source can be reached from where this runs, step by step: what `source test` shows."""

from __future__ import annotations

import asyncio
import re
import socket
import tempfile
from collections.abc import Callable, Mapping
from contextlib import closing, suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Final, TypeVar
from urllib.parse import SplitResult, urlsplit
from urllib.request import getproxies, proxy_bypass

from accel_dask.connectors.registry import open_source
from accel_dask.connectors.secret_options import with_secrets
from accel_dask.connectors.source_stores import has_own_credentials, objects_of
from accel_dask.errors import (
    AccelError,
    AccessRefused,
    ConfigError,
    NotAcceleratable,
    SourceUnavailable,
)
from accel_dask.model.counted import counted
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.object_stores.copies import Copies, Wanted
from accel_dask.object_stores.options import (
    credentials_from,
    has_credentials,
    is_remote,
    server_of,
    storage_options,
)

_CONNECT_SECONDS: Final = 5.0
_PORTS: Final = {"http": 80, "https": 443, "postgresql": 5432, "mysql": 3306}
_ADDRESS: Final = re.compile(r"[\d.]+|.*:.*")
_PARQUET: Final = b"PAR1"

T = TypeVar("T")


@dataclass(frozen=True, slots=True, kw_only=True)
class Step:
    """Something that a load needs, in the order in which it does."""

    what: str
    told: str
    """What was found; or why it failed, with the way out."""
    is_ok: bool = True


@dataclass(frozen=True, slots=True, kw_only=True)
class Reached:
    """How far one process gets."""

    steps: tuple[Step, ...]
    """The last one alone may have failed."""
    file: Wanted | None = None
    """One of the source's data files, if it was found."""

    @property
    def is_ok(self) -> bool:
        return all(step.is_ok for step in self.steps)


def reach(dataset: Dataset, file: Wanted | None = None) -> Reached:
    """Go the way that the master goes: to the catalog, its table, the store, and into one file.
    With `file`, the way of a host, which reads files alone. What fails is the last step."""
    walk = _Walk(dataset)
    with suppress(_Stopped):
        file = file or walk.find_file()
        if file is not None:
            walk.read(file)
    return Reached(steps=tuple(walk.steps), file=file)


async def reach_there(dataset: Dataset, file: Wanted | None = None) -> Reached:
    """`reach` for schedulers and nannies, whose event loop must go on."""
    return await asyncio.to_thread(reach, dataset, file)


class _Stopped(Exception):
    """A step failed."""


class _Walk:
    def __init__(self, dataset: Dataset) -> None:
        self.steps: list[Step] = []
        self._dataset = dataset
        self._handed_out: Mapping[str, str] = {}
        """How the catalog says that its table's store is reached."""
        self._is_connected = False

    def find_file(self) -> Wanted | None:
        option = self._dataset.source.option
        if self._dataset.source.is_engine:
            self._look_at_database(option("uri") or "")
            return None
        location = option("path") or option("metadata_location") or self._find_table()
        credentials = self._connect_store(location)
        found = self._do(
            "files", self._list_files, lambda files: counted(len(files), "file"), credentials
        )
        return found[0] if found else None

    def read(self, file: Wanted) -> None:
        """Read the end of a file, which says what is in it."""
        credentials = self._connect_store(file.location)
        read = partial(_read_footer, self._dataset, file)
        self._do("footer", read, lambda _: f"that of {file.location} can be read", credentials)

    def _look_at_database(self, uri: str) -> None:
        from accel_dask.connectors.database.list_tables import list_tables

        self._connect("database", uri)
        if not any(map(self._dataset.source.option, ("table", "query"))):
            self._take_first_table(list_tables)

        def look() -> int:
            with closing(open_source(self._dataset)) as source:
                return len(source.look(None).columns)

        self._do("table", look, lambda count: f"{counted(count, 'column')} can be read")

    def _find_table(self) -> str:
        """Where the files of the catalog's table are; of its first one, if none is named."""
        from accel_dask.connectors.iceberg.catalog import table_at, table_names

        option = self._dataset.source.option
        self._connect("catalog", option("catalog_uri") or "")
        credentials = _catalog_credentials(self._dataset)
        if not option("table"):
            self._take_first_table(table_names, credentials)
            credentials = ""
        location, told = self._do(
            "table",
            lambda: table_at(with_secrets(self._dataset)),
            lambda found: f"{self._dataset.source.option('table')} is at {found[0]}",
            credentials,
        )
        if not has_own_credentials(self._dataset):
            self._handed_out = told
        return location

    def _take_first_table(
        self, list_tables: Callable[[Dataset], tuple[str, ...]], credentials: str = ""
    ) -> None:
        names = self._do(
            "tables", lambda: list_tables(with_secrets(self._dataset)), _list_names, credentials
        )
        if not names:
            raise _Stopped
        source = self._dataset.source.with_options(table=names[0])
        self._dataset = replace(self._dataset, source=source)

    def _list_files(self) -> tuple[Wanted, ...]:
        if self._dataset.source.connector == "parquet":
            from accel_dask.connectors.parquet.locations import place_of

            open_source(self._dataset).close()  # it checks the options
            options = dict(with_secrets(self._dataset).source.options)
            listed = place_of(options["path"], options).list().files
            if not listed:
                raise ConfigError(f"there are no Parquet files at {options['path']}; is it right?")
            return tuple(Wanted(location=f.path, size_bytes=f.size_bytes) for f in listed)
        with closing(open_source(self._dataset)) as source:
            planned = source.plan(None).files
        return tuple(Wanted(location=f.path, size_bytes=f.size_bytes) for f in planned)

    def _connect_store(self, location: str) -> str:
        """Connect to the object store, once; where its credentials come from."""
        if self._is_connected or not is_remote(location):
            return ""
        self._is_connected = True
        options = dict(storage_options(self._dataset.source.options))
        self._connect("store", server_of(location, options | dict(self._handed_out)))
        if has_credentials(self._handed_out, {}):
            return "handed out by the catalog"
        return credentials_from(location, options | dict(self._handed_out))

    def _connect(self, part: str, url: str) -> None:
        """Find and connect to the server of `url`, if it has one; to the first of several."""
        address = urlsplit(url.partition(",")[0])
        host = address.hostname
        if not host:
            return
        port = self._port_of(part, address)
        by = ""
        proxy = urlsplit(getproxies().get(address.scheme, ""))
        if proxy.hostname and not proxy_bypass(host):
            host, port, by = proxy.hostname, proxy.port or 80, f" (the proxy to {host})"
        if not _ADDRESS.fullmatch(host):
            resolve = partial(_resolve, host)
            self._do(f"{part}'s name", resolve, lambda found: f"{host}{by} is {found}")
        if port:
            connect = partial(_reach_port, host, port)
            self._do(f"{part}'s server", connect, lambda _: f"answers on port {port}{by}")

    def _port_of(self, part: str, address: SplitResult) -> int | None:
        try:
            return address.port or _PORTS.get(address.scheme.partition("+")[0])
        except ValueError as error:
            told = f"{address.netloc.rpartition('@')[2]} is no address: {error}"
            self.steps.append(Step(what=f"{part}'s name", told=told, is_ok=False))
            raise _Stopped from error

    def _do(
        self, what: str, work: Callable[[], T], tell: Callable[[T], str], credentials: str = ""
    ) -> T:
        """Take a step. `credentials`: where those come from that it is the first to need."""
        try:
            found = work()
        except AccelError as error:
            told = str(error).removeprefix(f"{self._dataset.dataset_id}: ")
            if isinstance(error, AccessRefused):
                what, told = "credentials", f"{credentials}: {told}" if credentials else told
            self.steps.append(Step(what=what, told=told, is_ok=False))
            raise _Stopped from error
        if credentials:
            self.steps.append(Step(what="credentials", told=credentials))
        self.steps.append(Step(what=what, told=tell(found)))
        return found


def _catalog_credentials(dataset: Dataset) -> str:
    """Where those for the catalog come from."""
    from accel_dask.connectors.iceberg.catalog_types import catalog_type

    options = dict(dataset.source.options)
    is_signed = options.get("catalog.rest.sigv4-enabled", "").lower() == "true"
    named = [
        f"option {name}={value}"
        for name, value in dataset.source.options
        if name.startswith("catalog.") and name.endswith(("_env", "_file"))
    ]
    if is_signed or catalog_type(options) == "glue":
        named.append("requests are signed with AWS credentials")
    return ", ".join(named) or "none are given, and none are asked for"


def _resolve(host: str) -> str:
    """
    Raises SourceUnavailable: nobody knows the name.
    """
    try:
        found = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except OSError as error:
        raise SourceUnavailable(
            f"{host} is no known name here: {error.strerror}; correct the address, or this "
            "machine's name server"
        ) from error
    return str(found[0][4][0])


def _reach_port(host: str, port: int) -> None:
    """
    Raises SourceUnavailable: nobody answers.
    """
    try:
        socket.create_connection((host, port), _CONNECT_SECONDS).close()
    except OSError as error:
        raise SourceUnavailable(
            f"nobody answers at {host}:{port}: {error.strerror or error}; is it started, and may "
            "this machine connect to it?"
        ) from error


def _read_footer(dataset: Dataset, file: Wanted) -> None:
    """
    Raises:
        AccelError: the file cannot be read here, or is no Parquet.
    """
    if is_remote(file.location):
        with tempfile.TemporaryDirectory(prefix="accel-footer-") as directory:
            Copies(objects_of(dataset), Path(directory), only_footers=True).footers([file])
        return
    path = file.location.removeprefix("file://")
    try:
        with Path(path).open("rb") as opened:
            opened.seek(-len(_PARQUET), 2)
            end = opened.read()
    except OSError as error:
        raise SourceUnavailable(
            f"{path} cannot be read here: {error.strerror}; every machine of the cluster must have "
            "the files under the same path"
        ) from error
    if end != _PARQUET:
        raise NotAcceleratable(f"{path} is not Parquet")


def _list_names(names: tuple[str, ...]) -> str:
    return f"{counted(len(names), 'table')}; the first is looked at" if names else "there are none"
