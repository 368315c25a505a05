"""The record with which a process reports problems with its certificates and tokens."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar

from accel_dask.model.ids import Path


@dataclass(frozen=True, slots=True, kw_only=True)
class CertificateWarnings:
    """The problems of one process. The record has its own lease, and exists only while they do."""

    KIND: ClassVar[str] = "certificate_warnings"

    report_id: str
    """A random ID of the reporting process."""
    process: str
    """The name of the process for operators, such as `host h1`."""
    expiring: tuple[tuple[str, str, int], ...] = ()
    """The purpose, the setting and the Unix expiry time of each certificate that expires soon."""
    not_reloaded: tuple[tuple[str, str], ...] = ()
    """The purpose of each group of changed files that is not in use, and the reason."""

    @property
    def path(self) -> Path:
        return (CertificateWarnings.KIND, self.report_id)
