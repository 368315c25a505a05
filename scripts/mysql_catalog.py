"""Derive the system relations and variables of MySQL 8 from a real server.

    python scripts/mysql_catalog.py .venv/tools/mysql/server/bin/mysqld

`scripts/tools/mysql.sh` installs that server. This script starts it in a temporary directory and
rewrites accel_dask/sql/frontends/mysql/mysql8.tsv. Each line of that file is one of:

    relation  SCHEMA.NAME  COLUMN ...
    variable  NAME  DEFAULT

After a column's name, `#` marks a number and `@` marks a datetime.
"""

from __future__ import annotations

import getpass
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

ROOT: Final = Path(__file__).resolve().parent.parent
sys.path.append(str(ROOT / "tests" / "support"))

# ruff: noqa: E402
import pymysql
from database_process import DatabaseProcess

TARGET: Final = ROOT / "accel_dask/sql/frontends/mysql/mysql8.tsv"
_RELATIONS: Final = """
SELECT LOWER(CONCAT(table_schema, '.', table_name)), GROUP_CONCAT(
    column_name,
    IF(data_type REGEXP '^(tiny|small|medium|big)?int$|^decimal|^double|^float', '#', ''),
    IF(data_type IN ('datetime', 'timestamp'), '@', '')
    ORDER BY ordinal_position SEPARATOR ' ')
FROM information_schema.columns GROUP BY 1 ORDER BY 1
"""
_VARIABLES: Final = "SELECT variable_name FROM performance_schema.session_variables ORDER BY 1"
_OF_THE_MACHINE: Final = re.compile(
    r"hostname|build_id|.*_uuid|version_compile_.*|relay_log|skip_networking|timestamp|pseudo_thread_id|rand_seed."
    r"|statement_id|open_files_limit|temptable_max_ram|ssl_.*|innodb_.*|ft_boolean_syntax"
)
"""The variables that describe the machine or its storage. Their values, and paths, are omitted."""


def _lines(cursor: Any) -> Iterator[str]:
    cursor.execute("SET group_concat_max_len = 100000")
    cursor.execute(_RELATIONS)
    for name, columns in cursor.fetchall():
        yield f"relation\t{name}\t{columns}\n"
    cursor.execute("SET group_concat_max_len = DEFAULT")
    cursor.execute(_VARIABLES)
    for (name,) in cursor.fetchall():
        cursor.execute(f"SELECT @@{name}")
        (value,) = cursor.fetchone()
        if _OF_THE_MACHINE.fullmatch(name) or "/" in str(value):
            value = 0 if isinstance(value, int | float) else None
        yield f"variable\t{name}\t{'' if value is None else value}".rstrip() + "\n"


def main(mysqld: str) -> None:
    process = DatabaseProcess("mysql")
    socket = f"{process.directory}/socket"
    argv = [str(Path(mysqld).resolve()), "--no-defaults", f"--user={getpass.getuser()}"]
    argv += [f"--datadir={process.directory}/data", f"--socket={socket}", "--skip-networking"]
    try:
        process.initialise([*argv, "--initialize-insecure"])
        process.start([*argv, "--mysqlx=0", "--skip-log-bin"], Path(socket).exists)
        with pymysql.connect(unix_socket=socket, user="root") as connection:
            TARGET.write_text("".join(_lines(connection.cursor())))
    finally:
        process.stop()


if __name__ == "__main__":
    main(sys.argv[1])
