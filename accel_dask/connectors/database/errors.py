"""Translates errors from database drivers and servers into errors that suggest a fix."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from accel_dask.connectors.database.tables import SampleMisleading
from accel_dask.connectors.olap.dbapi import LOGIN_REFUSED, describe_error
from accel_dask.errors import (
    AccelError,
    AccessRefused,
    ConfigError,
    FallbackError,
    LoadError,
    MissingPart,
    SchemaUnsupported,
    SourceUnavailable,
)

_LOGIN: Final = (
    "The database rejected the login. Check the 'user', 'password_env' and 'password_file' options."
)
_RIGHTS: Final = "The user lacks permission to read the table. Use GRANT SELECT to allow it."
_MISSING: Final = "The table does not exist. Check its name and schema."
_CATALOG: Final = "The catalog does not exist. Name it in the URI, as in trino://host:port/catalog."
_CHANGED: Final = "The table's columns changed while it was being read. Publish again."
_COLUMN: Final = "A column does not exist."
_SQL: Final = "The database rejected the query."
_TIME: Final = (
    "Reading the table timed out. Filter the table with --query, or increase the timeout with "
    "option.seconds."
)

# Maps a database error code to an error and its message. The code is a PostgreSQL SQLSTATE, a
# SQLSTATE class, a MySQL error number, the name or type of a Trino error, or an ADBC status.
_KNOWN: Final[dict[str | int, tuple[type[AccelError], str]]] = {
    "28000": (AccessRefused, _LOGIN),
    "28P01": (AccessRefused, _LOGIN),
    "3D000": (ConfigError, "The database does not exist. Check the database name in the URI."),
    "42501": (AccessRefused, _RIGHTS),
    "42P01": (ConfigError, _MISSING),
    "3F000": (ConfigError, _MISSING),
    "42703": (SchemaUnsupported, _COLUMN),
    "42": (ConfigError, _SQL),
    "57014": (SourceUnavailable, _TIME),
    1044: (AccessRefused, _RIGHTS),
    1045: (AccessRefused, _LOGIN),
    1049: (ConfigError, "The database does not exist. Check the database name in the URI."),
    1054: (SchemaUnsupported, _COLUMN),
    1060: (ConfigError, _SQL),
    1064: (ConfigError, _SQL),
    1142: (AccessRefused, _RIGHTS),
    1146: (ConfigError, _MISSING),
    1412: (SourceUnavailable, _CHANGED),
    1969: (SourceUnavailable, _TIME),
    3024: (SourceUnavailable, _TIME),
    "CATALOG_NOT_FOUND": (ConfigError, _CATALOG),
    "MISSING_CATALOG_NAME": (ConfigError, _CATALOG),
    "COLUMN_NOT_FOUND": (SchemaUnsupported, _COLUMN),
    "EXCEEDED_TIME_LIMIT": (SourceUnavailable, _TIME),
    "PERMISSION_DENIED": (AccessRefused, _RIGHTS),
    "SCHEMA_NOT_FOUND": (ConfigError, _MISSING),
    "TABLE_NOT_FOUND": (ConfigError, _MISSING),
    "UNAUTHENTICATED": (AccessRefused, _LOGIN),
    "UNAUTHORIZED": (AccessRefused, _RIGHTS),
    "USER_ERROR": (ConfigError, _SQL),
}


@contextmanager
def translated(where: str) -> Iterator[None]:
    """Convert any exception to a `LoadError` or `ConfigError` whose message starts with `where`.

    `where` has the form `dataset (source)`. A source is omitted if it is a path that the message
    already contains.
    """
    try:
        yield
    except SampleMisleading:
        raise
    except (LoadError, ConfigError) as error:
        dataset, _, source = where.partition(" ")
        if isinstance(error, MissingPart) or dataset in str(error):
            raise
        is_repeated = "/" in source and source[1:-1] in str(error)
        raise type(error)(f"{dataset if is_repeated else where}: {error}") from error
    except Exception as error:
        raise _load_error(where, error) from error


def _load_error(where: str, error: Exception) -> AccelError:
    driver = error.__cause__ if isinstance(error, FallbackError) and error.__cause__ else error
    cause = describe_error(driver)
    number = driver.args[0] if driver.args else None
    state = getattr(driver, "sqlstate", None) or ""
    names = (getattr(driver, name, None) or "" for name in ("error_name", "error_type"))
    status = getattr(getattr(driver, "status_code", None), "name", "")
    codes = (state, number if isinstance(number, int) else state[:2], *names, status)
    known = next(filter(None, map(_KNOWN.get, codes)), None)
    if known is None and "statement timeout" in cause:
        known = (SourceUnavailable, _TIME)
    if known is None and LOGIN_REFUSED.search(cause):
        known = (AccessRefused, _LOGIN)
    kind, summary = known or (SourceUnavailable, "The table could not be read.")
    return kind(f"{where}: {summary} Cause: {cause}")
