"""Certificates and private keys that are held in memory, in PEM format."""

from __future__ import annotations

import ctypes
import os
import ssl
from dataclasses import dataclass, field

from accel_dask.errors import ConfigError
from accel_dask.system.syscall import LIBC

_MFD_CLOEXEC = 1


@dataclass(frozen=True, slots=True, kw_only=True)
class Pem:
    """The contents of the CA, certificate and key files.

    A field is empty if its file is not set.
    """

    ca: bytes = field(default=b"", repr=False)
    cert: bytes = field(default=b"", repr=False)
    key: bytes = field(default=b"", repr=False)

    def load_into(self, context: ssl.SSLContext) -> ssl.SSLContext:
        """Load the CA, the certificate and the key into `context`, and return `context`.

        Raises:
            ConfigError: If any of the three is malformed, or the key does not belong to the
                certificate.
        """
        try:
            if self.ca:
                context.load_verify_locations(cadata=self.ca.decode("ascii", "ignore"))
        except (OSError, ValueError) as error:
            raise ConfigError(f"The CA file has no valid PEM certificate: {error}") from error
        try:
            if self.cert or self.key:
                _load_chain(context, self.cert + b"\n" + self.key)
        except OSError as error:
            raise ConfigError(
                f"Cannot load the certificate and its private key: {error}. Both must be "
                "complete, unencrypted PEM files, and they must belong together."
            ) from error
        return context


def _load_chain(context: ssl.SSLContext, content: bytes) -> None:
    """Load a certificate and its key through an anonymous file in memory.

    The `ssl` module reads keys only from files. A sandboxed executor cannot read the original
    files, and cannot create a file on disk.
    """
    descriptor = LIBC.memfd_create(b"pem", _MFD_CLOEXEC)  # Some Python builds lack `os`'s wrapper.
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    with os.fdopen(descriptor, "wb") as file:
        file.write(content)
        file.flush()
        # Without a password, OpenSSL would prompt on the terminal for an encrypted key.
        context.load_cert_chain(f"/proc/self/fd/{descriptor}", password=b"")
