"""Test certificates from a private CA, generated with openssl."""

from __future__ import annotations

import subprocess
from dataclasses import dataclass
from pathlib import Path

KEY = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes")
CA_USAGE = "keyUsage=critical,keyCertSign"
"""Python 3.13 and later reject a CA certificate without this extension."""


@dataclass(frozen=True)
class Certificates:
    """A server certificate for 127.0.0.1, the CA that signed it, and an unrelated CA."""

    directory: Path

    def __post_init__(self) -> None:
        (self.directory / "names").write_text("subjectAltName=IP:127.0.0.1\n")
        for name in ("ca", "other"):
            self._make("req", "-x509", *KEY, "-keyout", f"{name}.key", "-out", f"{name}.pem",
                       "-subj", f"/CN={name}", "-addext", CA_USAGE)  # fmt: skip
        self._make(
            "req", *KEY, "-keyout", "server.key", "-out", "server.csr", "-subj", "/CN=server"
        )
        self._make("x509", "-req", "-in", "server.csr", "-CA", "ca.pem", "-CAkey", "ca.key",
                   "-CAcreateserial", "-extfile", "names", "-out", "server.pem")  # fmt: skip

    def _make(self, *arguments: str) -> None:
        subprocess.run(["openssl", *arguments], cwd=self.directory, check=True, capture_output=True)

    def path(self, name: str) -> str:
        return str(self.directory / name)
