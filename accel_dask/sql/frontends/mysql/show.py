"""Rewrites SHOW and DESCRIBE as SELECTs on information_schema. The SELECTs use MySQL's dialect."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Final

from accel_dask.errors import InvalidQuery
from accel_dask.model.names import folded
from accel_dask.model.principal import Principal
from accel_dask.model.routing import DatasetRoute
from accel_dask.sql.frontends.mysql.information_schema import column_row
from accel_dask.sql.frontends.mysql.parse import refused
from accel_dask.sql.frontends.mysql.strings import COLLATION
from accel_dask.sql.lexer.rules import MYSQL_QUOTED_NAME

NAME: Final = rf"(?:(?!``(?!`)){MYSQL_QUOTED_NAME}|[\w$]++)"
_LISTS: Final = {
    "CHARACTER SET": "character_sets: Charset=character_set_name, Description, "
    "Default collation=default_collate_name, Maxlen",
    "COLLATION": "collations: Collation=collation_name, Charset=character_set_name, Id, "
    "Default=is_default, Compiled=is_compiled, Sortlen, Pad_attribute",
    "COLUMNS": "columns: Field=column_name, Type=column_type, +Collation=collation_name, "
    "Null=is_nullable, Key=column_key, Default=column_default, Extra, +Privileges, "
    "+Comment=column_comment",
    "DATABASES": "schemata: Database=schema_name",
    "ENGINES": "engines: Engine, Support, Comment, Transactions, XA, Savepoints",
    "EVENTS": "events: Db=event_schema, Name=event_name, Definer, Type=event_type, Status",
    "INDEX": "statistics: Table=table_name, Non_unique, Key_name=index_name, Seq_in_index, "
    "Column_name, Collation, Cardinality, Sub_part, Packed, Null=nullable, Index_type, Comment, "
    "Index_comment, Visible=is_visible, Expression",
    "PLUGINS": "plugins: Name=plugin_name, Status=plugin_status, Type=plugin_type, "
    "Library=plugin_library, License=plugin_license",
    "PROCEDURE STATUS": "routines: Db=routine_schema, Name=routine_name, Type=routine_type, "
    "Definer, Modified=last_altered, Created, Comment=routine_comment",
    "PROCESSLIST": "processlist: Id, User, Host, db, Command, Time, State, Info",
    "STATUS": "session_status: Variable_name, Value=variable_value",
    "TABLE STATUS": "tables: Name=table_name, Engine, Version, Row_format, Rows=table_rows, "
    "Avg_row_length, Data_length, Max_data_length, Index_length, Data_free, Auto_increment, "
    "Create_time, Update_time, Check_time, Collation=table_collation, Checksum, Create_options, "
    "Comment=table_comment",
    "TABLES": "tables: Tables_in_{tenant}=table_name, +Table_type",
    "TRIGGERS": "triggers: Trigger=trigger_name, Event=event_manipulation, "
    "Table=event_object_table, Statement=action_statement, Timing=action_timing, Created, Definer",
    "VARIABLES": "{scope}_variables: Variable_name, Value=variable_value",
}
"""For each SHOW statement, the information_schema table to query and the output columns.

The notation `Heading=column` gives a column a different heading. Columns marked `+` appear only
with FULL.
"""
_SYNONYMS: Final = {
    "CHARSET": "CHARACTER SET", "FIELDS": "COLUMNS", "SCHEMAS": "DATABASES", "INDEXES": "INDEX",
    "KEYS": "INDEX", "FUNCTION STATUS": "PROCEDURE STATUS", "ERRORS": "WARNINGS",
}  # fmt: skip
_SUBJECTS: Final = (*_LISTS, *_SYNONYMS, "CREATE TABLE", "GRANTS", "WARNINGS")
_SHOW: Final = re.compile(
    rf"SHOW (?:(?P<mode>FULL|GLOBAL|SESSION|STORAGE) )?(?P<what>{'|'.join(_SUBJECTS)})\b"
    r"(?: FOR CURRENT_USER(?:\(\))?)?"
    rf"(?:(?: FROM| IN|(?<=TABLE)) (?:(?P<before>{NAME})\.)?(?P<name>{NAME})"
    rf"(?: (?:FROM|IN) (?P<behind>{NAME}))?)?"
    r"(?: (?P<filter>LIKE|WHERE)\b(?P<test>.*))?".replace(" ", r"\s++"),
    re.IGNORECASE | re.DOTALL,
)


def unquoted(name: str) -> str:
    return name[1:-1].replace("``", "`") if name.startswith("`") else name


def check_database(name: str, principal: Principal) -> None:
    """Raise InvalidQuery unless `name` is the database of the principal's tenant.

    Another tenant's database gives the same error as a database that does not exist.
    """
    if folded(name) != folded(principal.tenant):
        raise InvalidQuery(
            f"Unknown database {name[:64]!r}. The database of user {principal.user} is "
            f"{principal.tenant}."
        )


def as_select(
    statement: str, principal: Principal, route_of: Callable[[str, str], DatasetRoute]
) -> str:
    """Return the SELECT equivalent of a SHOW statement.

    `route_of` looks up a table by database and name.

    Raises:
        QueryError: If the statement is not supported or names an unknown database or table.
    """
    show = _SHOW.fullmatch(statement)
    what = " ".join(show["what"].upper().split()) if show else ""
    if show is None or what not in _SUBJECTS:
        raise refused("this SHOW statement", f"use SHOW with one of {', '.join(sorted(_SUBJECTS))}")
    what, name = _SYNONYMS.get(what, what), unquoted(show["name"] or "")
    if what == "WARNINGS":  # Queries fail where MySQL would warn, so there are no warnings.
        return "SELECT '' AS Level, 0 AS Code, '' AS Message LIMIT 0"
    if what == "GRANTS":
        grant = f"GRANT SELECT ON {_name(principal.tenant)}.* TO {_name(principal.user)}@`%`"
        return f"SELECT {_text(grant)} AS {_name(f'Grants for {principal.user}@%')}"
    where = ""
    if what in {"COLUMNS", "INDEX", "CREATE TABLE"}:
        route = route_of(unquoted(show["behind"] or show["before"] or ""), name)
        if what == "CREATE TABLE":
            return _create_table(route)
        where = f"WHERE table_name = {_text(route.dataset_id.name)}"
    elif name:
        check_database(name, principal)
    return _listing(what, show, principal, where)


def _listing(what: str, show: re.Match[str], principal: Principal, where: str) -> str:
    mode = (show["mode"] or "").lower()
    form = _LISTS[what].format(
        tenant=principal.tenant, scope=mode if mode == "global" else "session"
    )
    table, _, listed = form.partition(": ")
    pairs = [
        item.removeprefix("+").split("=")
        for item in listed.split(", ")
        if mode == "full" or not item.startswith("+")
    ]
    headings = [_name(pair[0]) for pair in pairs]
    items = ", ".join(f"{_name(pair[-1])} AS {_name(pair[0])}" for pair in pairs)
    place = "ordinal_position" if what == "COLUMNS" else _name(pairs[0][-1])
    test = show["test"] or "TRUE"
    if (show["filter"] or "").upper() == "LIKE":
        test = f"{headings[0]} LIKE {test}"
    rows = f"SELECT {items}, {place} AS place FROM information_schema.{_name(table)} {where}"
    return f"SELECT {', '.join(headings)} FROM ({rows}) AS shown WHERE {test} ORDER BY place"


def _create_table(route: DatasetRoute) -> str:
    name, lines = route.dataset_id.name, []
    for column in route.columns:
        row = column_row(column)
        null = "DEFAULT NULL" if row["is_nullable"] == "YES" else "NOT NULL"
        lines.append(f"  {_name(column.name)} {row['column_type']!s} {null}")
    options = f"ENGINE=MEMORY DEFAULT CHARSET=utf8mb4 COLLATE={COLLATION}"
    text = f"CREATE TABLE {_name(name)} (\n" + ",\n".join(lines) + f"\n) {options}"
    return f"SELECT {_text(name)} AS `Table`, {_text(text)} AS `Create Table`"


def _name(name: str) -> str:
    return "`" + name.replace("`", "``") + "`"


def _text(text: str) -> str:
    return "'" + text.replace("\\", "\\\\").replace("'", "''") + "'"
