"""The dialect for `accel://user:token@host:port/` in SQLAlchemy 1.4 and 2."""

from __future__ import annotations

from typing import Any, Final

import pyarrow as pa
from sqlalchemy import exc, types, util
from sqlalchemy.engine import URL, Connection
from sqlalchemy.engine.default import DefaultDialect

from accel_dask.client.drivers import dbapi as driver_module
from accel_dask.client.drivers.column_types import Interval, TypeCompiler, type_of
from accel_dask.client.drivers.compiler import IdentifierPreparer, StatementCompiler
from accel_dask.config import GatewaySettings
from accel_dask.model.datasets.descriptions import description_in

_OPTIONS: Final[dict[str, Any]] = {
    "tls": util.asbool,
    "tls_ca_file": str,
    "timeout_ms": int,
    "fallback": str,
    "result_cache": util.asbool,
    "rollups": util.asbool,
}
_LEVELS: Final = ("AUTOCOMMIT", "REPEATABLE READ")


class AccelDialect(DefaultDialect):
    """The SQLAlchemy dialect. The user's tenant appears as a schema, and datasets as tables."""

    name = "accel"
    driver = "flightsql"
    default_paramstyle = "qmark"
    preparer = IdentifierPreparer
    statement_compiler = StatementCompiler
    type_compiler = TypeCompiler
    colspecs = {types.Interval: Interval}  # noqa: RUF012

    supports_statement_cache = True
    supports_native_boolean = True
    supports_native_decimal = True
    div_is_floordiv = False

    @classmethod
    def import_dbapi(cls) -> Any:
        return driver_module

    dbapi = import_dbapi  # type: ignore[assignment]  # its name in SQLAlchemy 1.4

    def create_connect_args(self, url: URL) -> Any:
        options = {name: _option(name, text) for name, text in url.query.items()}
        if not url.host or url.database not in {None, "", "accel"}:
            raise exc.ArgumentError(
                "The URL must have the form accel://user:token@host:port/, without a database "
                "name. The tenant is determined by the user name."
            )
        scheme = "grpc+tls" if options.pop("tls", "tls_ca_file" in options) else "grpc"
        host = f"[{url.host}]" if ":" in url.host else url.host
        login = {"user": url.username or "", "token": str(url.password or "")}
        return [f"{scheme}://{host}:{url.port or GatewaySettings().port}"], login | options

    def _get_default_schema_name(self, connection: Connection) -> str:
        return str(connection.exec_driver_sql("SELECT current_schema()").scalar())

    def get_isolation_level_values(self, dbapi_conn: Any) -> Any:
        return _LEVELS

    def get_isolation_level(self, dbapi_connection: Any) -> Any:
        return "AUTOCOMMIT" if dbapi_connection.autocommit else "REPEATABLE READ"

    def set_isolation_level(self, dbapi_connection: Any, level: str) -> None:
        if level not in _LEVELS:
            raise exc.ArgumentError(
                f"Isolation level {level} is not supported. Use {' or '.join(_LEVELS)}."
            )
        # SQLAlchemy 1.4 passes the pool's proxy instead of the connection.
        connection = getattr(dbapi_connection, "dbapi_connection", dbapi_connection)
        connection.autocommit = level == "AUTOCOMMIT"

    # Reflection

    def get_schema_names(self, connection: Connection, **kw: Any) -> list[str]:
        return [str(self.default_schema_name)]

    def get_table_names(
        self, connection: Connection, schema: str | None = None, **kw: Any
    ) -> list[str]:
        return connection.connection.table_names() if self._is_own(schema) else []

    def get_view_names(
        self, connection: Connection, schema: str | None = None, **kw: Any
    ) -> list[str]:
        return connection.connection.view_names() if self._is_own(schema) else []

    def get_view_definition(self, *args: Any, **kw: Any) -> str:
        """Return an empty string, because the gateway does not reveal the definitions of views."""
        return ""

    def has_table(
        self, connection: Connection, table_name: str, schema: str | None = None, **kw: Any
    ) -> bool:
        return self._is_own(schema) and connection.connection.table_schema(table_name) is not None

    def get_columns(
        self, connection: Connection, table_name: str, schema: str | None = None, **kw: Any
    ) -> list[Any]:
        return [
            {
                "name": field.name,
                "type": type_of(field),
                "nullable": field.nullable,
                "default": None,
                "comment": description_in(field.metadata) or None,
            }
            for field in self._fields(connection, table_name, schema)
        ]

    def get_pk_constraint(self, *args: Any, **kw: Any) -> Any:
        return {"name": None, "constrained_columns": []}

    def get_table_comment(
        self, connection: Connection, table_name: str, schema: str | None = None, **kw: Any
    ) -> Any:
        return {
            "text": description_in(self._fields(connection, table_name, schema).metadata) or None
        }

    def _fields(self, connection: Connection, table_name: str, schema: str | None) -> pa.Schema:
        fields: pa.Schema | None = connection.connection.table_schema(table_name)
        if fields is None or not self._is_own(schema):
            raise exc.NoSuchTableError(f"{schema}.{table_name}" if schema else table_name)
        return fields

    def _none(self, *args: Any, **kw: Any) -> list[Any]:
        return []

    get_materialized_view_names = get_sequence_names = _none
    get_temp_table_names = get_temp_view_names = _none
    get_foreign_keys = get_indexes = get_unique_constraints = get_check_constraints = _none

    def _is_own(self, schema: str | None) -> bool:
        return not schema or schema == self.default_schema_name


def _option(name: str, text: str | tuple[str, ...]) -> Any:
    if name not in _OPTIONS or not isinstance(text, str):
        raise exc.ArgumentError(
            f"The URL option {name} is unknown or is given more than once. The valid options "
            f"are {', '.join(_OPTIONS)}."
        )
    try:
        return _OPTIONS[name](text)
    except ValueError as error:
        raise exc.ArgumentError(f"The URL option {name} has the invalid value {text!r}.") from error
