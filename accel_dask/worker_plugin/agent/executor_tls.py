"""Loads the certificate in `[executor_tls]`, so that the host can pass it to its executors."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

from accel_dask.config import TlsFiles, read_file_bytes
from accel_dask.errors import ConfigError
from accel_dask.system.pem import Pem
from accel_dask.wire.tls import ExecutorTls, watch_executor_tls


class HostTls:
    """The current TLS certificate of a host's executors.

    Calling the object returns the certificate, or None if the executors do not use TLS. Executors
    cannot read the certificate files, so the host reads the files and sends their contents.
    """

    def __init__(self, files: TlsFiles, other_ca_files: Iterable[str]) -> None:
        """Load `files` and watch them until `close`.

        `other_ca_files` names the CAs that Dask and etcd trust. Empty names are ignored.

        Raises:
            ConfigError: If the files are invalid, or Dask or etcd would trust the certificate.
        """
        self._pem: Pem | None = None
        self._other_ca_files = {file for file in other_ca_files if file and "\n" not in file}
        self._watched = watch_executor_tls(files, self._use)

    def __call__(self) -> Pem | None:
        return self._pem

    def close(self) -> None:
        self._watched.close()

    def _use(self, tls: ExecutorTls) -> None:
        for file in self._other_ca_files:
            other = replace(tls.pem, ca=read_file_bytes(file, "the CA of Dask or etcd"))
            if not ExecutorTls(other).why_untrusted():
                raise ConfigError(
                    f"The executors' certificate is trusted by {file}, the CA of Dask or etcd, so "
                    "executors could connect to those services. They must not have that access, "
                    "because they run tenants' SQL. Issue the executors' certificate from a "
                    "separate CA."
                )
        self._pem = tls.pem
