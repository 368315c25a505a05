"""Connects to a database through any installed ADBC driver.

A driver is native code. A dataset can therefore only select an installed driver by its name, and
can never give the path of a library.
"""

from __future__ import annotations

import importlib
import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any, Final
from urllib.parse import unquote

from accel_dask.connectors.secret_options import DRIVER_PREFIX, base_name, secrets_in
from accel_dask.errors import AccelError, ConfigError, MissingPart
from accel_dask.model.datasets.dataset import Dataset

TESTED: Final = frozenset({"duckdb", "flightsql", "postgresql", "sqlite"})
_NAME: Final = re.compile(r"[a-z][a-z0-9_]*")
_OPTION: Final = re.compile(r"[\w.:-]+")
_LOADER_OPTION: Final = re.compile(
    r"driver|entrypoint|init_func|load_flags|profile|additional_\w+_search_path_list"
)
"""Matches the options with which ADBC's driver manager could be made to load another library."""
_STANDARD_OPTIONS: Final = {"uri": "uri", "user": "username", "password": "password"}
"""Maps the connector's options to those that ADBC defines for all drivers."""
_BACKTICKS: Final = frozenset({"bigquery", "databricks", "mysql", "spark"})
_MIN_HIDDEN_CHARACTERS: Final = 8
"""Option values of this length are removed from errors, even if they do not look like secrets."""


@dataclass(frozen=True, slots=True)
class Driver:
    """An ADBC driver, and the options of its database."""

    name: str
    quote: str
    """The character that quotes identifiers."""
    options: Mapping[str, str] = field(repr=False)

    def __str__(self) -> str:
        return f"ADBC driver {self.name}"

    @contextmanager
    def connection(self) -> Iterator[Any]:
        """Load the driver and connect. Secrets are removed from the errors of the driver.

        Raises:
            MissingPart: If the driver is not installed.
        """
        from adbc_driver_manager import dbapi

        try:
            options = {**self.options, **self._library()}
            with dbapi.connect(db_kwargs=options, autocommit=True) as connection:
                yield connection
        except AccelError, ImportError:
            raise
        except Exception as error:
            if "[Driver Manager] Could not load" in str(error):
                raise self._missing(str(error).splitlines()[0]) from None
            error.args = (self._redacted(str(error)),)
            raise error from None

    def _library(self) -> dict[str, str]:
        """Return the options that load the driver from its Python package, or else by its name."""
        module = f"adbc_driver_{self.name}"
        try:
            package = importlib.import_module(module)
            if self.name == "duckdb":
                return {"driver": package.driver_path(), "entrypoint": "duckdb_adbc_init"}
            # The packages' public `connect` functions do not all accept options.
            return {"driver": getattr(package, "_driver_path", lambda: self.name)()}
        except ImportError as error:
            if error.name != module:
                raise self._missing(str(error)) from None
            return {"driver": self.name}

    def _missing(self, cause: str) -> MissingPart:
        return MissingPart(
            f"The {self} cannot be loaded. Install it for this command and on every master, either "
            f"as a Python package (such as adbc-driver-{self.name}) or with a driver manifest. "
            f"Cause: {cause}"
        )

    def _redacted(self, message: str) -> str:
        hidden: dict[str, str] = {}
        for name, value in self.options.items():
            secrets = [*secrets_in(name, value), *[value] * (len(value) >= _MIN_HIDDEN_CHARACTERS)]
            hidden |= {text: f"<{name}>" for one in secrets for text in (one, unquote(one)) if text}
        pattern = "|".join(map(re.escape, sorted(hidden, key=len, reverse=True)))
        return re.sub(pattern, lambda found: hidden[found[0]], message) if hidden else message


def driver_of(dataset: Dataset) -> Driver | None:
    """Return the ADBC driver that the dataset's options select, or None if they select none.

    Raises:
        ConfigError: If an option is invalid, or could load a library that is not installed.
    """
    given, where = dict(dataset.source.options), dataset.dataset_id
    own = {
        k.removeprefix(DRIVER_PREFIX): v for k, v in given.items() if k.startswith(DRIVER_PREFIX)
    }
    if not (name := given.get("driver")):
        if own or "quote" in given:
            raise ConfigError(
                f"{where}: The options 'quote' and '{DRIVER_PREFIX}*' require the option 'driver'."
            )
        return None
    if not _NAME.fullmatch(name):
        raise ConfigError(
            f"{where}: The 'driver' option must be the name of an installed ADBC driver, such as "
            "snowflake. Paths are not accepted."
        )
    for key in own:
        if _LOADER_OPTION.fullmatch(base_name(key)) or not _OPTION.fullmatch(key):
            raise ConfigError(
                f"{where}: The option {DRIVER_PREFIX + key!r} is not accepted. Only the 'driver' "
                "option can select the library to load."
            )
    for key in sorted(given.keys() & {"dialect", "tls_ca_file"}):
        raise ConfigError(
            f"{where}: The {key!r} option does not apply to an ADBC driver. Set the driver's own "
            f"option, as {DRIVER_PREFIX}NAME."
        )
    options = {to: given[key] for key, to in _STANDARD_OPTIONS.items() if key in given} | own
    if options.get("uri", "").lower().startswith("profile:"):
        raise ConfigError(
            f"{where}: Connection profiles are not supported, because they can select another "
            "library. Give the database's own URI."
        )
    quote = given.get("quote") or ("`" if name in _BACKTICKS else '"')
    if quote not in {'"', "`"}:
        raise ConfigError(f"{where}: The 'quote' option must be \" or `, not {quote!r}.")
    return Driver(name, quote, options)
