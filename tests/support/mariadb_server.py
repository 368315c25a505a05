"""MariaDB (Debian package `mariadb-server-core`) and MySQL, with case-insensitive collations."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any

from database_process import DatabaseProcess

from accel_dask.demo.servers.processes import NotInstalled, program

_HOW = "apt-get install --no-install-recommends mariadb-server-core mariadb-client-core"


class MariaDbServer:
    """A running MariaDB with an empty database `accel`, whose user `root` has no password."""

    kind = "mysql"
    dialect = "mariadb"

    def __init__(self, *options: str) -> None:
        """Start the server.

        Raises:
            NotInstalled: If MariaDB is not installed.
            EngineUnavailable: If the server does not start.
        """
        server = program("mariadbd", how=_HOW)
        install = program("mariadb-install-db", how=_HOW)
        self.process = process = DatabaseProcess("mariadb")
        data = process.directory / "data"
        user = ["--user=root"] if os.geteuid() == 0 else []
        process.initialise(
            [
                install,
                "--no-defaults",
                *user,
                f"--datadir={data}",
                "--auth-root-authentication-method=normal",
                "--skip-test-db",
            ]
        )
        self.uri = f"mysql://127.0.0.1:{process.port}/accel"
        argv = [
            server,
            "--no-defaults",
            *user,
            f"--datadir={data}",
            "--bind-address=127.0.0.1",
            f"--port={process.port}",
            f"--socket={process.directory}/socket",
            "--skip-name-resolve",
            # The collation differs from the one that queries need, so they must request theirs
            # explicitly.
            "--character-set-server=utf8mb4",
            "--collation-server=utf8mb4_general_ci",
            "--innodb-buffer-pool-size=32M",
            "--innodb-flush-log-at-trx-commit=0",
            "--max-connections=50",
            *options,
        ]
        process.start(argv, self._is_ready)

    def connect(self, database: str | None = "accel") -> Any:
        import pymysql

        return pymysql.connect(
            host="127.0.0.1", port=self.process.port, user="root", database=database,
            charset="utf8mb4", autocommit=True, connect_timeout=5,
        )  # fmt: skip

    def _is_ready(self) -> bool:
        with self.connect(None) as connection, connection.cursor() as cursor:
            cursor.execute("CREATE DATABASE IF NOT EXISTS accel")
        return True

    def load(
        self, table: str, columns: Sequence[tuple[str, str]], rows: Iterable[Sequence[Any]]
    ) -> None:
        """Create a table and fill it."""
        names = ", ".join(f"`{name}` {kind}" for name, kind in columns)
        marks = ", ".join(["%s"] * len(columns))
        with self.connect() as connection, connection.cursor() as cursor:
            cursor.execute(f"DROP TABLE IF EXISTS `{table}`")
            cursor.execute(f"CREATE TABLE `{table}` ({names})")
            cursor.executemany(f"INSERT INTO `{table}` VALUES ({marks})", list(rows))

    def close(self) -> None:
        self.process.stop()


class MySqlServer(MariaDbServer):
    """A running MySQL 8 with the same database and user. `scripts/engines.sh` installs it."""

    dialect = "mysql"

    def __init__(self) -> None:
        server = Path(sys.prefix) / "engines/mysql/bin/mysqld"
        if not server.exists():
            raise NotInstalled("MySQL is not installed. To install it: make engines")
        self.process = process = DatabaseProcess("mysql")
        self.uri = f"mysql://127.0.0.1:{process.port}/accel"
        argv = [
            str(server),
            "--no-defaults",
            *(["--user=root"] if os.geteuid() == 0 else []),
            f"--datadir={process.directory}/data",
            "--character-set-server=utf8mb4",
            "--performance-schema=0",
            "--innodb-buffer-pool-size=32M",
            "--innodb-flush-log-at-trx-commit=0",
            "--skip-log-bin",
        ]
        process.initialise([*argv, "--initialize-insecure"])
        listen = ["--bind-address=127.0.0.1", f"--port={process.port}", "--mysqlx=0"]
        process.start([*argv, *listen, f"--socket={process.directory}/socket"], self._is_ready)
