"""A program that queries a cluster until its standard input closes, and prints each outcome.

It behaves like a connection pool: if a connection is lost, it opens another and runs the query
once more. Any other error, and a second lost connection, count as a failed query.
"""

from __future__ import annotations

import argparse
import itertools
import json
import re
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import psycopg
from adbc_driver_flightsql import DatabaseOptions, dbapi

_PAUSE_SECONDS = 0.05
_printing = threading.Lock()


def _postgres(options: argparse.Namespace) -> Any:
    return psycopg.connect(
        host=options.host, port=15432, user=options.user, password=options.token, dbname="accel",
        sslmode="verify-full", sslrootcert=options.ca_file, connect_timeout=10, autocommit=True,
    )  # fmt: skip


def _flight_sql(options: argparse.Namespace) -> Any:
    settings = {
        "username": options.user,
        "password": options.token,
        DatabaseOptions.TLS_ROOT_CERTS.value: Path(options.ca_file).read_text(encoding="ascii"),
    }
    return dbapi.connect(f"grpc+tls://{options.host}:31337", db_kwargs=settings, autocommit=True)


def _is_connection_lost(error: Exception) -> bool:
    if isinstance(error, psycopg.Error):
        return error.sqlstate in {None, "57P01", "57P03"}
    # The errors of a gateway that received the query contain a code, such as [NOT_RESIDENT].
    return "Unavailable" in str(error) and not re.search(r"\[[A-Z_]+\]", str(error))


def _run(name: str, connect: Callable[[], Any], sql: str, stop: threading.Event) -> None:
    connection = None
    for number in itertools.count(1):
        outcome: dict[str, Any] = {"client": name, "started": time.monotonic()}
        for may_retry in (True, False):
            try:
                connection = connection or connect()
                with connection.cursor() as cursor:
                    cursor.execute(sql.format(number=number))
                    outcome["row"] = cursor.fetchall()[0]
                break
            except (psycopg.Error, dbapi.Error) as error:
                with suppress(Exception):
                    connection.close()
                connection = None
                if not (may_retry and _is_connection_lost(error)):
                    outcome["error"] = str(error)
                    break
        outcome["ended"] = time.monotonic()
        with _printing:
            print(json.dumps(outcome), flush=True)
        if stop.wait(_PAUSE_SECONDS):
            return


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    for name in ("host", "user", "token", "ca_file", "sql"):
        parser.add_argument(name)
    options, stop = parser.parse_args(), threading.Event()
    # The result cache serves the repeated query, so only the others are sure to reach an executor.
    clients = {
        "postgres": (_postgres, f"{options.sql} WHERE value > -{{number}} - {time.time_ns()}"),
        "flight_sql": (_flight_sql, f"{options.sql} WHERE part > -{{number}} - {time.time_ns()}"),
        "repeated": (_postgres, options.sql),
    }
    for name, (connect, sql) in clients.items():
        arguments = (name, partial(connect, options), sql, stop)
        threading.Thread(target=_run, args=arguments, daemon=True).start()
    sys.stdin.read()
    stop.set()


if __name__ == "__main__":
    main()
