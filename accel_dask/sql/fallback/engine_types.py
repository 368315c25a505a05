"""Checks that a fallback engine's column types are compatible with the dataset's types."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from types import MappingProxyType
from typing import Final

from accel_dask.errors import EngineDisagrees
from accel_dask.sql.fallback.tree import Scan
from accel_dask.sql.types import TIMESTAMPTZ, Kind, Type

_NUMBER: Final = re.compile(r"(?:decimal\d*|numeric)\((\d+), ?(\d+)\)")
_INTS: Final = frozenset({"smallint", "integer", "bigint"})
_MYSQL_INT: Final = re.compile(r"(?:tinyint|smallint|mediumint|int|bigint)(?:\(\d+\))?")
_MYSQL_TEXT: Final = re.compile(r"varchar\(\d+\)|(?:tiny|medium|long)?text|string")
_ARROW_INT: Final = re.compile(r"u?int(?:8|16|32)|int64")


def _decimal(kind: Type, name: str) -> bool:
    """Return whether the fallback engine's type `name` is compatible with the decimal `kind`.

    `name` must be a decimal type with no more decimal places than `kind`. If it had more, the
    results could differ: the values in memory were rounded to `kind`, but the fallback engine's
    values were not.
    """
    match = _NUMBER.fullmatch(name)
    return match is not None and int(match[2]) <= kind.scale


def _postgres(kind: Type, name: str) -> bool:
    fits = {
        Kind.INTEGER: name in _INTS,
        Kind.FLOAT: name == "double precision",
        Kind.TEXT: name == "text" or name.startswith("character varying"),
        Kind.BOOLEAN: name == "boolean",
        Kind.DATE: name == "date",
        Kind.TIMESTAMP: name == "timestamp without time zone",
    }
    return fits.get(kind.kind, False) or (kind.kind is Kind.DECIMAL and _decimal(kind, name))


def _mysql(kind: Type, name: str) -> bool:
    fits = {
        Kind.INTEGER: bool(_MYSQL_INT.fullmatch(name)),
        Kind.FLOAT: name == "double",
        Kind.TEXT: bool(_MYSQL_TEXT.fullmatch(name)),
        Kind.BOOLEAN: name in {"tinyint(1)", "boolean"},
        Kind.DATE: name == "date",
        Kind.TIMESTAMP: name == "datetime(6)",
    }
    return fits.get(kind.kind, False) or (kind.kind is Kind.DECIMAL and _decimal(kind, name))


def _starrocks(kind: Type, name: str) -> bool:
    return _mysql(kind, name) or (kind.kind is Kind.TIMESTAMP and name == "datetime")


def _arrow(kind: Type, name: str) -> bool:
    fits = {
        Kind.INTEGER: bool(_ARROW_INT.fullmatch(name)),
        Kind.FLOAT: name == "double",
        Kind.TEXT: name in {"string", "large_string", "string_view"},
        Kind.BOOLEAN: name == "bool",
        Kind.DATE: name == "date32[day]",
        Kind.TIMESTAMP: name in {"timestamp[us]", "timestamp[ms]", "timestamp[s]"},
    }
    if kind == TIMESTAMPTZ:
        return name == "timestamp[us, tz=utc]"
    is_decimal = kind.kind is Kind.DECIMAL
    return fits.get(kind.kind, False) or (is_decimal and _decimal(kind, name))


_ACCEPTS: Final[Mapping[str, Callable[[Type, str], bool]]] = MappingProxyType(
    {
        "postgres": _postgres,
        "mariadb": _mysql,
        "mysql": _mysql,
        "starrocks": _starrocks,
        "spark": _arrow,
        "trino": _arrow,
    }
)


def check_columns(
    scan: Scan,
    listed: Sequence[tuple[str, str]],
    dialect: str,
    table: str,
    *,
    by_arrow: bool,
    is_pinned: bool = False,
    renamed: Mapping[str, str | None] = MappingProxyType({}),
) -> None:
    """Check that the fallback engine has each column of `scan`, with a compatible type.

    Args:
        scan: The scan whose columns are required.
        listed: The column names and types that the fallback engine reports.
        dialect: The name of the fallback engine's dialect.
        table: The table name for error messages.
        by_arrow: Whether `listed` uses Arrow's type names.
        is_pinned: Whether the fallback engine reads the served snapshot.
        renamed: See `EngineTable.renamed`.

    Raises:
        EngineDisagrees: If a column is missing or has an incompatible type.
    """
    accepts = _arrow if by_arrow else _ACCEPTS[dialect]
    types = dict(listed)
    for column in scan.columns:
        remote_name = renamed.get(column.name, column.name)
        if remote_name is None:
            continue
        name = types.get(remote_name.lower() if dialect == "trino" else remote_name)
        if name is None:
            raise EngineDisagrees(
                f"Dataset {scan.dataset}: the fallback engine's table {table} has no column "
                f"{remote_name!r}. Its columns are: {', '.join(sorted(types)[:20]) or 'none'}."
            )
        # In an older snapshot, a DOUBLE column may still be a FLOAT, because Iceberg allows
        # widening the type. The values are the same.
        is_promoted = is_pinned and column.type.kind is Kind.FLOAT and name.lower() == "float"
        if not (is_promoted or accepts(column.type, name.lower())):
            raise EngineDisagrees(
                f"Dataset {scan.dataset}: column {column.name} is {column.type} in memory but "
                f"{name} in the fallback engine's table {table}, so the results could differ. "
                "Give the column the same type in both places."
            )
