"""What drivers and servers report, as errors that say what to do."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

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

_LOGIN: Final = "the engine refuses the login; look at user, password_env or password_file"
_RIGHTS: Final = "the user may not read it; GRANT SELECT on it"
_MISSING: Final = "there is no such table"
_CHANGED: Final = "its columns changed while it was read; publish again"
_COLUMN: Final = "a column is not there"
_SQL: Final = "the engine does not accept the query"
_TIME: Final = "it was not read in time; filter it in a --query, or give it more: option.seconds"

# SQLSTATE of PostgreSQL, or its class, or number of MySQL's protocol: (our error, what to say).
_KNOWN: Final[dict[str | int, tuple[type[AccelError], str]]] = {
    "28000": (AccessRefused, _LOGIN),
    "28P01": (AccessRefused, _LOGIN),
    "3D000": (ConfigError, "there is no such database"),
    "42501": (AccessRefused, _RIGHTS),
    "42P01": (ConfigError, _MISSING),
    "3F000": (ConfigError, _MISSING),
    "42703": (SchemaUnsupported, _COLUMN),
    "42": (ConfigError, _SQL),
    "57014": (SourceUnavailable, _TIME),
    1044: (AccessRefused, _RIGHTS),
    1045: (AccessRefused, _LOGIN),
    1049: (ConfigError, "there is no such database"),
    1054: (SchemaUnsupported, _COLUMN),
    1060: (ConfigError, _SQL),
    1064: (ConfigError, _SQL),
    1142: (AccessRefused, _RIGHTS),
    1146: (ConfigError, _MISSING),
    1412: (SourceUnavailable, _CHANGED),
    1969: (SourceUnavailable, _TIME),
    3024: (SourceUnavailable, _TIME),
}


@contextmanager
def translated(where: str) -> Iterator[None]:
    """Errors of `LoadError`'s family or `ConfigError`, which name the table as `where`."""
    try:
        yield
    except (LoadError, ConfigError) as error:
        if isinstance(error, MissingPart) or where.split(" ", 1)[0] in str(error):
            raise
        raise type(error)(f"{where}: {error}") from error
    except Exception as error:
        raise _load_error(where, error) from error


def _load_error(where: str, error: Exception) -> AccelError:
    driver = error.__cause__ if isinstance(error, FallbackError) and error.__cause__ else error
    told = describe_error(driver)
    number = driver.args[0] if driver.args else None
    state = getattr(driver, "sqlstate", None) or ""
    codes = (state, number if isinstance(number, int) else state[:2])
    known = next(filter(None, map(_KNOWN.get, codes)), None)
    if known is None and "statement timeout" in told:
        known = (SourceUnavailable, _TIME)
    if known is None and LOGIN_REFUSED.search(told):
        known = (AccessRefused, _LOGIN)
    kind, what = known or (SourceUnavailable, "it could not be read")
    return kind(f"{where}: {what}: {told}")
