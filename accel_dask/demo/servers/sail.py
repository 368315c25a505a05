"""Runs Sail (PyPI `pysail`), a Spark SQL engine that reads Iceberg and serves Flight SQL.

The server has a single session. Use `register` to add a named Iceberg table to the session.
"""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Any

from accel_dask.connectors.olap.adbc import FlightSqlEngine
from accel_dask.connectors.olap.settings import EngineSettings
from accel_dask.demo.servers.processes import ServerProcess, program


class SailServer:
    """A running `sail flight server`."""

    kind = "flightsql"
    dialect = "spark"

    def __init__(self) -> None:
        """Start the server.

        Raises:
            NotInstalled: If pysail is not installed.
            EngineUnavailable: If the server does not start.
        """
        bin_directory = str(Path(sys.executable).parent)
        sail = program("sail", bin_directory, how="pip install pysail")
        self.process = ServerProcess("sail")
        self.uri = f"grpc://127.0.0.1:{self.process.port}"
        self._engine = FlightSqlEngine(EngineSettings(kind=self.kind, uri=self.uri))
        argv = [sail, "flight", "server", "--ip", "127.0.0.1", "--port", str(self.process.port)]
        self.process.start(argv, self._is_ready)

    def _is_ready(self) -> bool:
        self._engine.ping()
        return True

    def execute(self, sql: str) -> Any:
        """Run `sql` and return the result as an Arrow table."""
        with self._engine.cursor(30.0) as cursor:
            cursor.execute(sql)
            return cursor.fetch_arrow_table()

    def register(self, name: str, location: str) -> None:
        """Register the Iceberg table at `location` as `name`."""
        where = location.replace("'", "\\'")
        self.execute(f"CREATE TABLE `{name}` USING iceberg LOCATION '{where}'")

    def close(self) -> None:
        self._engine.close()
        self.process.stop()
