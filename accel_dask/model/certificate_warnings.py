"""A record that reports problems with a process's certificates and tokens."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar

from accel_dask.model.ids import Path


@dataclass(frozen=True, slots=True, kw_only=True)
class CertificateWarnings:
    """The certificate and token problems of one process.

    The record has its own lease. It exists only while the process has a problem.
    """

    KIND: ClassVar[str] = "certificate_warnings"

    report_id: str
    """A random ID of the reporting process."""
    process: str
    """The process name that operators see, such as `host h1`."""
    expiring: tuple[tuple[str, str, int], ...] = ()
    """A (purpose, setting, Unix expiry time) tuple for each certificate that expires soon."""
    not_reloaded: tuple[tuple[str, str], ...] = ()
    """A (purpose, reason) pair for each group of files that changed but could not be reloaded."""

    @property
    def path(self) -> Path:
        return (CertificateWarnings.KIND, self.report_id)
