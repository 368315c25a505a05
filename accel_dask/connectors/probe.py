"""Runs and records the steps of a connectivity check."""

from __future__ import annotations

import re
import socket
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Final, Protocol
from urllib.parse import SplitResult, urlsplit

from accel_dask.connectors.secret_options import with_secrets
from accel_dask.errors import AccelError, AccessRefused, SourceUnavailable
from accel_dask.model.counted import counted
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.object_stores.options import (
    credentials_from,
    has_credentials,
    is_remote,
    server_of,
    storage_options,
)

_CONNECT_SECONDS: Final = 5.0
_DEFAULT_PORTS: Final = {"http": 80, "https": 443, "postgresql": 5432, "mysql": 3306}
_IP_ADDRESS: Final = re.compile(r"[\d.]+|.*:.*")


class SourceFile(Protocol):
    """A data file of a source."""

    @property
    def path(self) -> str: ...

    @property
    def size_bytes(self) -> int: ...


@dataclass(frozen=True, slots=True, kw_only=True)
class Step:
    """The outcome of one step of a connectivity check."""

    what: str
    """The step's label."""
    told: str
    """The result, or the error message if the step failed."""
    is_ok: bool = True


class ProbeStopped(Exception):
    """Raised to end a connectivity check if a step fails or nothing is left to check."""


class Probe:
    """A connectivity check in progress. A step that fails raises `ProbeStopped`."""

    def __init__(self, dataset: Dataset) -> None:
        self.dataset = dataset
        """The dataset being checked. Its secrets are not resolved."""
        self.steps: list[Step] = []
        self.vended_options: Mapping[str, str] = {}
        """The object store options that the catalog returned for the table."""
        self._is_connected = False

    def step[T](
        self, label: str, run: Callable[[], T], describe: Callable[[T], str], credentials: str = ""
    ) -> T:
        """Run one step of the check by calling `run`, and return its result.

        The outcome is recorded under `label`.

        Args:
            describe: Formats the result for the user.
            credentials: A description of where the credentials come from. Pass this argument only
                for the first step that uses the credentials.
        """
        try:
            result = run()
        except AccelError as error:
            message = str(error).removeprefix(f"{self.dataset.dataset_id}: ")
            if isinstance(error, AccessRefused):
                label = "credentials"
                message = f"{credentials}: {message}" if credentials else message
            self.steps.append(Step(what=label, told=message, is_ok=False))
            raise ProbeStopped from error
        if credentials:
            self.steps.append(Step(what="credentials", told=credentials))
        self.steps.append(Step(what=label, told=describe(result)))
        return result

    def select_first_table(
        self, list_tables: Callable[[Dataset], Sequence[str]], credentials: str = ""
    ) -> None:
        """List the tables, and make the remaining steps use the first table."""
        names = self.step(
            "tables", lambda: list_tables(with_secrets(self.dataset)), _describe_tables, credentials
        )
        if not names:
            raise ProbeStopped
        source = self.dataset.source.with_options(table=names[0])
        self.dataset = replace(self.dataset, source=source)

    def connect_store(self, location: str) -> str:
        """Check the connection to the object store of `location`.

        Return a description of where the credentials come from. If `location` is local or the store
        has already been checked, do nothing and return an empty string.
        """
        if self._is_connected or not is_remote(location):
            return ""
        self._is_connected = True
        options = dict(storage_options(self.dataset.source.options)) | dict(self.vended_options)
        self.connect("store", server_of(location, options))
        if has_credentials(self.vended_options, {}):
            return "vended by the catalog"
        return credentials_from(location, options)

    def connect(self, service: str, url: str) -> None:
        """Check that the host name in `url` resolves and that the server accepts connections.

        If `url` lists several servers, only the first is checked.
        """
        from urllib.request import getproxies, proxy_bypass  # slow to import

        address = urlsplit(url.partition(",")[0])
        host = address.hostname
        if not host:
            return
        port = self._port_of(service, address)
        via = ""
        proxy = urlsplit(getproxies().get(address.scheme, ""))
        if proxy.hostname and not proxy_bypass(host):
            host, port, via = proxy.hostname, proxy.port or 80, f" (the proxy for {host})"
        if not _IP_ADDRESS.fullmatch(host):
            resolve = partial(_resolve, host)
            self.step(f"{service}'s name", resolve, lambda ip: f"{host}{via} resolves to {ip}")
        if port:
            connect = partial(_connect, host, port)
            self.step(f"{service}'s server", connect, lambda _: f"connected to port {port}{via}")

    def _port_of(self, service: str, address: SplitResult) -> int | None:
        try:
            return address.port or _DEFAULT_PORTS.get(address.scheme.partition("+")[0])
        except ValueError as error:
            message = f"{address.netloc.rpartition('@')[2]} is not a valid address: {error}."
            self.steps.append(Step(what=f"{service}'s name", told=message, is_ok=False))
            raise ProbeStopped from error


def _resolve(host: str) -> str:
    try:
        addresses = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except OSError as error:
        raise SourceUnavailable(
            f"Cannot resolve {host}: {error.strerror}. Check the address and this machine's DNS "
            "settings."
        ) from error
    return str(addresses[0][4][0])


def _connect(host: str, port: int) -> None:
    try:
        socket.create_connection((host, port), _CONNECT_SECONDS).close()
    except OSError as error:
        raise SourceUnavailable(
            f"Cannot connect to {host}:{port}: {error.strerror or error}. Check that the server is "
            "running and accepts connections from this machine."
        ) from error


def _describe_tables(names: Sequence[str]) -> str:
    return f"{counted(len(names), 'table')}; checking the first" if names else "no tables found"
