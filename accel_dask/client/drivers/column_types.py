"""The mapping between DuckDB's types and SQLAlchemy's."""

from __future__ import annotations

from typing import Any, Final

import pyarrow as pa
from sqlalchemy import types
from sqlalchemy.sql.compiler import GenericTypeCompiler

from accel_dask.sql.types import Type

_TYPE_NAME: Final = b"ARROW:FLIGHT:SQL:TYPE_NAME"


class OtherInteger(types.Integer):
    """An integer type that SQLAlchemy lacks: TINYINT, HUGEINT or an unsigned type."""

    __visit_name__ = "named"

    def __init__(self, name: str) -> None:
        self.name = name


class OtherType(types.UserDefinedType):  # type: ignore[type-arg]
    """A list, struct, map, JSON or UUID type. Its values are passed through unchanged."""

    __visit_name__ = "named"
    cache_ok = True
    hashable = False

    def __init__(self, name: str) -> None:
        self.name = name


class Double(types.Float):  # type: ignore[type-arg]
    """The DOUBLE type, which SQLAlchemy 1.4 lacks."""

    __visit_name__ = "DOUBLE"


class Interval(types.Interval):
    """An interval type whose values are passed through unchanged.

    SQLAlchemy's default implementation would convert intervals to timestamps.
    """

    cache_ok = True

    def bind_processor(self, dialect: Any) -> Any:
        return None

    def result_processor(self, dialect: Any, coltype: Any) -> Any:
        return None


_PLAIN: Final[dict[str, type[types.TypeEngine[Any]]]] = {
    "BOOLEAN": types.BOOLEAN,
    "SMALLINT": types.SMALLINT,
    "INTEGER": types.INTEGER,
    "BIGINT": types.BIGINT,
    "FLOAT": types.FLOAT,
    "DOUBLE": Double,
    "VARCHAR": types.VARCHAR,
    "BLOB": types.BLOB,
    "DATE": types.DATE,
    "TIME": types.TIME,
    "INTERVAL": Interval,
}


def type_of(field: pa.Field) -> types.TypeEngine[Any]:
    """Return the SQLAlchemy type of a column, given its Arrow field.

    The field comes from the result of Flight SQL's GetTables command.
    """
    name, kind = field.metadata[_TYPE_NAME].decode(), field.type
    if name in _PLAIN:
        return _PLAIN[name]()
    if Type.of(name).labels:
        return types.VARCHAR()
    if pa.types.is_timestamp(kind):
        return types.TIMESTAMP(timezone=kind.tz is not None)
    if pa.types.is_decimal(kind):
        return types.DECIMAL(kind.precision, kind.scale)
    return OtherInteger(name) if pa.types.is_integer(kind) else OtherType(name)


class TypeCompiler(GenericTypeCompiler):
    """Renders the SQL names of types, for example in a CAST expression."""

    def visit_named(self, type_: OtherInteger | OtherType, **kw: Any) -> str:
        return type_.name

    def visit_DOUBLE(self, type_: Any, **kw: Any) -> str:
        return "DOUBLE"

    def visit_float(self, type_: Any, **kw: Any) -> str:
        return "DOUBLE"  # DuckDB's FLOAT has half the precision of Python's float.

    def visit_TIMESTAMP(self, type_: Any, **kw: Any) -> str:
        return "TIMESTAMP WITH TIME ZONE" if type_.timezone else "TIMESTAMP"

    def visit_datetime(self, type_: Any, **kw: Any) -> str:
        return self.visit_TIMESTAMP(type_)

    def visit_type_decorator(self, type_: Any, **kw: Any) -> str:
        if isinstance(type_, types.Interval):
            return "INTERVAL"
        return super().visit_type_decorator(type_, **kw)
