"""A Trino server with an Iceberg catalog on the local disk. `scripts/engines.sh` installs it.

Trino starts slowly. To use one server for several test runs, run this file in another terminal and
export the variable that it prints.
"""

from __future__ import annotations

import hashlib
import json
import os
import signal
import subprocess
import sys
import uuid
from contextlib import closing
from pathlib import Path
from typing import Any, Final

from waiting import wait_until

from accel_dask.connectors.olap.registry import open_engine
from accel_dask.connectors.olap.settings import EngineSettings
from accel_dask.demo.servers.processes import NotInstalled, ServerProcess
from accel_dask.errors import FallbackError
from accel_dask.model.names import quoted_text
from accel_dask.system.reserved_port import ReservedPort

USER: Final = "accel"
PASSWORD: Final = "open sesame"
"""The password of `USER` on the TLS port. The plain port needs no password."""
_PLACE: Final = Path(sys.prefix) / "engines" / "trino"
_RUNNING: Final = "ACCEL_TRINO"
_START_SECONDS: Final = 400.0
_JAVA_OPTIONS: Final = (
    "-Xmx1G", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:ReservedCodeCacheSize=256M",
    "-Djdk.attach.allowAttachSelf=true", "-Dfile.encoding=UTF-8", "-Dnode.environment=test",
    "-Dnode.internal-address=127.0.0.1", "-Dnode.bind-ip=127.0.0.1",
    "-Duser.timezone=Asia/Kathmandu",  # results must not depend on the server's time zone
    "-Dconfig=etc/config.properties",
)  # fmt: skip


def _configure(directory: Path, port: int, tls_port: int) -> None:
    (directory / "etc/catalog").mkdir(parents=True)
    (directory / "plugin").mkdir()
    for name in ("iceberg", "password-authenticators"):
        (directory / "plugin" / name).symlink_to(_PLACE / "opt/trino-server/plugin" / name)
    command = (
        "openssl req -x509 -newkey rsa:2048 -nodes -days 2 -subj /CN=trino -keyout key.pem "
        "-out ca.pem -addext subjectAltName=IP:127.0.0.1"
    )
    subprocess.run(command.split(), cwd=directory, check=True, capture_output=True)
    hashed = hashlib.pbkdf2_hmac("sha1", PASSWORD.encode(), b"salt", 1000).hex()
    files = {
        "server.pem": [(directory / name).read_text() for name in ("key.pem", "ca.pem")],
        "passwords": [f"{USER}:1000:{b'salt'.hex()}:{hashed}"],
        "etc/password-authenticator.properties": [
            "password-authenticator.name=file",
            "file.password-file=passwords",
        ],
        "etc/catalog/lake.properties": [
            "connector.name=iceberg",
            "iceberg.catalog.type=TESTING_FILE_METASTORE",
            "iceberg.register-table-procedure.enabled=true",
            f"hive.metastore.catalog.dir=file://{directory}/lake",
        ],
        "etc/config.properties": [
            f"http-server.http.port={port}",
            f"discovery.uri=http://127.0.0.1:{port}",
            "http-server.log.enabled=false",
            "http-server.https.enabled=true",
            f"http-server.https.port={tls_port}",
            "http-server.https.keystore.path=server.pem",
            "http-server.authentication.type=PASSWORD",
            "http-server.authentication.allow-insecure-over-http=true",
            "internal-communication.shared-secret=test",
            "query.min-expire-age=30s",
            "query.max-history=20",
            "task.concurrency=2",
        ],
    }
    for name, lines in files.items():
        (directory / name).write_text("\n".join(lines) + "\n")


class TrinoServer:
    """A running Trino with a new, empty schema in its catalog `lake`."""

    kind = "trino"
    dialect = "trino"

    def __init__(self) -> None:
        """Start the server, unless ACCEL_TRINO describes one that is already running.

        Raises:
            NotInstalled: If Trino is not installed.
        """
        self._process: ServerProcess | None = None
        self.address = os.environ.get(_RUNNING) or self._start()
        self.pid, port, tls_port, self.ca_file = json.loads(self.address)
        self.schema = f"s{uuid.uuid4().hex[:8]}"
        self.uri = f"trino://127.0.0.1:{port}/lake/{self.schema}"
        self.tls_uri = f"trino+tls://127.0.0.1:{tls_port}/lake/{self.schema}"
        wait_until(self._is_ready, _START_SECONDS)
        self.execute("DROP TABLE probe")

    def _start(self) -> str:
        java = _PLACE / "lib/jvm/bin/java"
        if not java.exists():
            raise NotInstalled("Trino is not installed. To install it: make engines")
        self._process = process = ServerProcess("trino")
        with closing(ReservedPort()) as tls:
            _configure(process.directory, process.port, tls.port)
        jars = f"{_PLACE}/opt/trino-server/lib/*"
        argv = [str(java), *_JAVA_OPTIONS, "-cp", jars, "io.trino.server.TrinoServer"]
        process.start(argv, lambda: True)
        return json.dumps([process.pid, process.port, tls.port, f"{process.directory}/ca.pem"])

    def _is_ready(self) -> bool:
        """Return whether a node can scan the catalog. Trino accepts other queries before that."""
        try:
            self.execute(f"CREATE SCHEMA IF NOT EXISTS {self.schema}")
            self.execute("CREATE TABLE IF NOT EXISTS probe AS SELECT 1 AS n")
            return bool(self.execute("SELECT n FROM probe"))
        except FallbackError:
            return False

    def execute(self, sql: str) -> list[Any]:
        """Run `sql`, and return the rows with the values as Trino's protocol represents them."""
        settings = EngineSettings(kind=self.kind, uri=self.uri, user=USER)
        with closing(open_engine(settings, self.dialect)) as engine, engine.cursor(120) as cursor:
            cursor.execute(sql)
            return list(cursor.fetchall())

    def register(self, name: str, location: str) -> None:
        """Register the latest version of the Iceberg table at `location` as `name`."""
        arguments = ", ".join(map(quoted_text, (self.schema, name, location)))
        self.execute(f"CALL system.register_table({arguments})")

    def close(self) -> None:
        if self._process is not None:
            self._process.stop()


if __name__ == "__main__":
    with closing(TrinoServer()) as server:
        print(f"export {_RUNNING}='{server.address}'", flush=True)
        signal.pause()
