"""The system relations of PostgreSQL 15, and the catalog functions that return tables.

Unsupported types, such as aclitem and int2vector, are replaced by the closest supported type.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple

from accel_dask.sql.frontends.postgres import types
from accel_dask.sql.frontends.postgres.reference import records
from accel_dask.sql.frontends.postgres.types import PgType

_CLOSEST: Final = {"xid": "oid", "int2vector": "_int2", "oidvector": "_oid", "anyarray": "_text"}


class SystemRelation(NamedTuple):
    oid: int
    is_view: bool
    columns: Mapping[str, PgType]


def _columns(definition: str) -> dict[str, PgType]:
    pairs = (column.split(":") for column in definition.split())
    return {
        name: types.BY_NAME.get(_CLOSEST.get(kind, kind))
        or types.BY_NAME["_text" if kind.startswith("_") else "text"]
        for name, kind in pairs
    }


RELATIONS: Final = {
    name: SystemRelation(int(oid), kind == "v", _columns(columns))
    for name, oid, kind, columns in records("relation")
}
"""The relations by `schema.name`."""
KEYWORDS: Final = _columns("word:text catcode:char")
"""The columns of `pg_get_keywords()`."""
EXPANDING_FUNCTIONS: Final = {
    "aclexplode": _columns("grantor:oid grantee:oid privilege_type:text is_grantable:bool"),
    "pg_options_to_table": _columns("option_name:text option_value:text"),
}
"""The columns of the functions that expand a list of privileges or options into rows.

Every such list in the catalog is NULL, so these functions return no rows.
"""
