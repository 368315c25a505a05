"""Runs the statements and meta commands (such as `\\d`) of `accel-dask sql`."""

from __future__ import annotations

import re
import sys
import uuid
from collections.abc import Mapping
from concurrent.futures import Future, wait
from contextlib import suppress
from typing import Final

from accel_dask.cli.queries import print_result
from accel_dask.cli.sql.statements import split
from accel_dask.cli.terminal import console
from accel_dask.client.transport import FlightTransport
from accel_dask.errors import AccelError, InvalidQuery
from accel_dask.system.interruptible import begin

META_COMMANDS: Final = {
    r"\d": "List the tables and views.",
    r"\d TABLE": "Show the columns of a table or view.",
    r"\format table|csv": "Set the output format.",
    r"\limit ROWS": "Set the maximum number of rows that the table format prints.",
    r"\?": "Show this help.",
    r"\q": "Quit. Ctrl-D also quits.",
}
_SESSION_COMMAND: Final = re.compile(
    r"(?:begin|start|commit|end|rollback|abort|use|set|reset)\b", re.IGNORECASE
)
_POLL_SECONDS: Final = 0.2


class Shell:
    """A connection to a gateway and the output settings."""

    def __init__(
        self, transport: FlightTransport, headers: Mapping[str, str], *, limit: int, csv: bool
    ) -> None:
        self.transport: Final = transport
        self._headers = headers
        self._limit = limit
        self._csv = csv

    def run(self, text: str) -> None:
        """Run the statements and meta commands in `text`, and stop at the first error.

        Raises:
            AccelError: If a statement fails.
            KeyboardInterrupt: If the user pressed Ctrl-C. The query has been canceled.
            EOFError: If `text` contains the command to quit.
        """
        for statement in split(text).statements:
            if statement.startswith("\\"):
                self._run_meta_command(statement)
            else:
                self._run_statement(statement)

    def _run_meta_command(self, command: str) -> None:
        match command[1:].split(maxsplit=1):
            case ["d" | "dt"]:
                self._run_statement("SHOW TABLES")
            case ["d", table]:
                self._run_statement(f"DESCRIBE {table}")
            case ["format", "table" | "csv" as name]:
                self._csv = name == "csv"
            case ["limit", rows] if re.fullmatch(r"[0-9]{1,15}", rows):
                self._limit = int(rows)
            case ["?" | "h" | "help"]:
                for usage, purpose in META_COMMANDS.items():
                    console.print(f"{usage:<20}{purpose}")
            case ["q" | "quit"]:
                raise EOFError
            case _:
                raise InvalidQuery(
                    f"{command[:60]} is not a valid meta command. Use one of: "
                    f"{', '.join(META_COMMANDS)}"
                )

    def _run_statement(self, sql: str) -> None:
        """Run `sql` on another thread, because Ctrl-C cannot interrupt a Flight call."""
        name = uuid.uuid4().hex
        call: Future[None] = Future()
        try:
            begin(lambda: self._print(sql, name), "accel-sql", call)
            while not wait({call}, _POLL_SECONDS).done:
                pass
        except KeyboardInterrupt:
            # The request is repeated, because it can reach the gateway before the query does. A
            # second Ctrl-C ends the wait.
            while call.running():
                with suppress(AccelError):
                    self.transport.cancel(name)
                wait({call}, _POLL_SECONDS)
            raise
        call.result()

    def _print(self, sql: str, name: str) -> None:
        if _SESSION_COMMAND.match(sql):  # It has no result to print.
            list(self.transport.query(sql, timeout_ms=30_000, headers={}, name=name).batches())
            return
        headers = {**self._headers, "x-accel-request": name}
        print_result(self.transport, headers, sql, self._limit, csv=self._csv)
        sys.stdout.flush()
