"""Checks for certificates that expire soon, and for credential files that failed to reload."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC, datetime

from accel_dask.model.certificate_warnings import CertificateWarnings
from accel_dask.model.cluster import ClusterView
from accel_dask.scheduler_plugin.status.conditions import Condition
from accel_dask.scheduler_plugin.status_records import Problem


def check_certificates(view: ClusterView) -> Iterator[Problem]:
    """Yield the certificate and token problems that processes have reported."""
    for report in view.records(CertificateWarnings):
        for purpose, setting, expires_at in report.expiring:
            until = datetime.fromtimestamp(expires_at, UTC).strftime("%Y-%m-%d %H:%M UTC")
            yield Condition.CERTIFICATE_EXPIRING.problem(
                report.process,
                f"uses a certificate for {purpose} that is valid only until {until}",
                f"replace the file that {setting} names",
            )
        for purpose, reason in report.not_reloaded:
            yield Condition.RELOAD_FAILED.problem(
                report.process,
                f"still uses the previous files for {purpose}: {reason.rstrip('.')}",
                "fix the cause, or put the previous files back",
            )
