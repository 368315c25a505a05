"""PostgreSQL's types and the DuckDB types that represent them."""

from __future__ import annotations

from functools import lru_cache
from typing import Any, Final, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from accel_dask.sql.frontends.postgres.sqlstate import not_supported
from accel_dask.sql.types import Kind, Type

MAX_DIGITS: Final = 38


class PgType(Struct, frozen=True):
    """A PostgreSQL type and the DuckDB type (`engine`) that represents it.

    Two types are equal if they have the same name, even if their precision or DuckDB type differs.
    """

    name: str
    oid: int
    array_oid: int
    size: int
    """The size in bytes, or -1 for a variable-length type."""
    category: str
    """The category code, as in `pg_type.typcategory`."""
    engine: str
    long_name: str = ""
    scale: int = 0
    precision: int = 0
    """The declared precision of a numeric, or 0 if none was declared."""
    element: PgType | None = None

    def __eq__(self, other: Any) -> bool:
        return other.__class__ is PgType and self.name == other.name

    def __hash__(self) -> int:
        return hash(self.name)

    def __str__(self) -> str:
        return self.long_name or self.name

    @property
    def modifier(self) -> int:
        """The type modifier, as in `pg_attribute.atttypmod`."""
        return (self.precision << 16 | self.scale) + 4 if self.precision else -1


def array_of(element: PgType) -> PgType:
    """Return the array type for `element`.

    Raises:
        UnsupportedQuery: If `element` is itself an array type.
    """
    if element.element:
        raise not_supported(
            "an array of arrays", "use json_agg, or array_to_string for the inner arrays"
        )
    return PgType(
        f"_{element.name}",
        element.array_oid,
        0,
        -1,
        "A",
        f"{element.engine}[]",
        f"{element}[]",
        element=element,
    )


def numeric(scale: int, precision: int = 0) -> PgType:
    """Return the numeric type with the given scale and precision.

    Raises:
        UnsupportedQuery: If DuckDB has no such decimal type.
    """
    if not scale <= (precision or MAX_DIGITS) <= MAX_DIGITS:
        raise not_supported(
            f"a numeric of more than {MAX_DIGITS} digits", "cast to double precision"
        )
    engine = f"DECIMAL({precision or MAX_DIGITS},{scale})"
    return PgType("numeric", 1700, 1231, -1, "N", engine, scale=scale, precision=precision)


BOOL: Final = PgType("bool", 16, 1000, 1, "B", "BOOLEAN", "boolean")
BYTEA: Final = PgType("bytea", 17, 1001, -1, "U", "BLOB")
CHAR: Final = PgType("char", 18, 1002, 1, "S", "VARCHAR", '"char"')
NAME: Final = PgType("name", 19, 1003, 64, "S", "VARCHAR")
INT8: Final = PgType("int8", 20, 1016, 8, "N", "BIGINT", "bigint")
INT2: Final = PgType("int2", 21, 1005, 2, "N", "SMALLINT", "smallint")
INT4: Final = PgType("int4", 23, 1007, 4, "N", "INTEGER", "integer")
REGPROC: Final = PgType("regproc", 24, 1008, 4, "N", "BIGINT")
TEXT: Final = PgType("text", 25, 1009, -1, "S", "VARCHAR")
OID: Final = PgType("oid", 26, 1028, 4, "N", "BIGINT")
JSON: Final = PgType("json", 114, 199, -1, "U", "JSON")
JSONB: Final = PgType("jsonb", 3802, 3807, -1, "U", "JSON")
FLOAT4: Final = PgType("float4", 700, 1021, 4, "N", "FLOAT", "real")
FLOAT8: Final = PgType("float8", 701, 1022, 8, "N", "DOUBLE", "double precision")
UNKNOWN: Final = PgType("unknown", 705, 0, -2, "X", "VARCHAR")
BPCHAR: Final = PgType("bpchar", 1042, 1014, -1, "S", "VARCHAR", "character")
VARCHAR: Final = PgType("varchar", 1043, 1015, -1, "S", "VARCHAR", "character varying")
DATE: Final = PgType("date", 1082, 1182, 4, "D", "DATE")
TIME: Final = PgType("time", 1083, 1183, 8, "D", "TIME", "time without time zone")
TIMESTAMP: Final = PgType(
    "timestamp", 1114, 1115, 8, "D", "TIMESTAMP", "timestamp without time zone"
)
TIMESTAMPTZ: Final = PgType(
    "timestamptz", 1184, 1185, 8, "D", "TIMESTAMPTZ", "timestamp with time zone"
)
INTERVAL: Final = PgType("interval", 1186, 1187, 16, "T", "INTERVAL")
NUMERIC: Final = numeric(0)
REGCLASS: Final = PgType("regclass", 2205, 2210, 4, "N", "BIGINT")
REGTYPE: Final = PgType("regtype", 2206, 2211, 4, "N", "BIGINT")
UUID: Final = PgType("uuid", 2950, 2951, 16, "U", "UUID")
REGNAMESPACE: Final = PgType("regnamespace", 4089, 4090, 4, "N", "BIGINT")
INEXACT: Final = replace(NUMERIC, name="inexact", engine="DOUBLE", long_name="numeric")
"""A numeric whose scale depends on its value, such as a quotient or an average. DuckDB computes it
as a double. Clients receive it as a numeric with the digits of that double.
"""

INTEGERS: Final = (INT2, INT4, INT8)
FLOATS: Final = (FLOAT4, FLOAT8, INEXACT)
"""The numeric types that can be NaN or infinite."""
OIDS: Final = (OID, REGPROC, REGCLASS, REGTYPE, REGNAMESPACE)
_SCALARS: Final = (
    BOOL, BYTEA, CHAR, NAME, *INTEGERS, *OIDS, TEXT, JSON, FLOAT4, FLOAT8, BPCHAR, VARCHAR, DATE,
    TIME, TIMESTAMP, TIMESTAMPTZ, INTERVAL, NUMERIC, UUID, JSONB,
)  # fmt: skip
BY_OID: Final = {kind.oid: kind for kind in (*_SCALARS, *map(array_of, _SCALARS), UNKNOWN)}
BY_NAME: Final = {
    **{name: kind for kind in BY_OID.values() for name in (kind.name, str(kind))},
    "int": INT4,
    "float": FLOAT8,
    "decimal": NUMERIC,
}
_BY_ENGINE: Final = {
    kind.engine: kind
    for kind in (
        BOOL,
        BYTEA,
        *INTEGERS,
        TEXT,
        JSON,
        FLOAT4,
        FLOAT8,
        DATE,
        TIME,
        TIMESTAMP,
        INTERVAL,
        UUID,
    )
} | {"TIMESTAMP WITH TIME ZONE": TIMESTAMPTZ, "TIMESTAMPTZ": TIMESTAMPTZ}
_NEAREST: Final = {
    "TINYINT": INT2, "UTINYINT": INT2, "USMALLINT": INT4, "UINTEGER": INT8, "UBIGINT": NUMERIC,
    "HUGEINT": NUMERIC, "TIMESTAMP_S": TIMESTAMP, "TIMESTAMP_MS": TIMESTAMP,
    "TIMESTAMP_NS": TIMESTAMP, "TIME_NS": TIME, "TIMESTAMPTZ_NS": TIMESTAMPTZ,
}  # fmt: skip


@lru_cache(maxsize=1024)
def of_engine(name: str) -> PgType:
    """Return the PostgreSQL type for a column of the DuckDB type `name`.

    Structs, maps and lists of nested types are mapped to json.
    """
    if name in _BY_ENGINE:
        return _BY_ENGINE[name]
    if (found := Type.of(name)).kind is Kind.DECIMAL:
        return numeric(found.scale, found.precision)
    if name.endswith("[]"):
        element = of_engine(name[:-2])
        if element != JSON and not element.element:
            return array_of(element)
    is_nested = bool(found.parts)
    return replace(_NEAREST.get(name, JSON if is_nested else TEXT), engine=name)


def widened(kind: PgType) -> PgType:
    """Widen the DuckDB type of `kind`, so that it can hold every value of the PostgreSQL type.

    For example, a smallint that is stored as TINYINT becomes a SMALLINT.
    """
    if kind.element:
        return array_of(widened(kind.element))
    return numeric(kind.scale) if kind.name == "numeric" else BY_NAME.get(kind.name, kind)


class Field(NamedTuple):
    """A column of a query result."""

    name: str
    type: PgType
    is_binary: bool = False
