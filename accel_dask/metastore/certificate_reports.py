"""Writes a process's certificate warnings to the metastore, so that `status` can show them.

The warnings cover expiring certificates and failed reloads.
"""

from __future__ import annotations

import logging
import secrets
import threading
import time
from typing import Final

from accel_dask.errors import StoreError
from accel_dask.metastore.base import Lease, StateStore
from accel_dask.metastore.records import put_record
from accel_dask.model.certificate_warnings import CertificateWarnings
from accel_dask.system.certificate_expiry import certificates_in_use
from accel_dask.system.reloading import POLL_SECONDS, watched_files

log = logging.getLogger(__name__)

_LEASE_SECONDS: Final = 15.0


class CertificateReporter:
    """Maintains this process's `CertificateWarnings` record.

    The record exists only while there is a problem.
    """

    def __init__(self, store: StateStore, process: str) -> None:
        """Create the reporter. `process` is the name that `status` shows."""
        self._store = store
        self._process = process
        self._report_id = secrets.token_hex(8)
        self._lease: Lease | None = None
        self._written: CertificateWarnings | None = None
        self._closing = threading.Event()

    def start(self) -> None:
        """Report periodically from a background thread."""
        threading.Thread(target=self._run, name="certificates", daemon=True).start()

    def close(self) -> None:
        """Stop reporting. The record is removed later, when the store is closed."""
        self._closing.set()

    def report(self) -> None:
        """Store the warnings if they have changed. Remove the record if there are no warnings.

        Raises:
            StoreError: If the metastore request failed.
        """
        record = CertificateWarnings(
            report_id=self._report_id,
            process=self._process,
            expiring=tuple(
                (purpose, setting, validity.ends_at)
                for (purpose, setting), validity in certificates_in_use().items()
                if validity.ends_soon(time.time())
            ),
            not_reloaded=tuple((one.name, one.failure) for one in watched_files() if one.failure),
        )
        is_needed = bool(record.expiring or record.not_reloaded)
        if self._lease is not None and (self._lease.is_lost() or not is_needed):
            self._lease.close()
            self._lease = self._written = None
        if is_needed and record != self._written:
            if self._lease is None:
                self._lease = self._store.lease(_LEASE_SECONDS)
            put_record(self._store, record, self._lease.lease_id)
            self._written = record

    def _run(self) -> None:
        while not self._closing.wait(POLL_SECONDS):
            try:
                self.report()
            except StoreError as error:
                log.info("Could not report the state of the certificates: %s", error)
            except Exception:  # The next report may succeed.
                log.exception("Could not report the state of the certificates.")
