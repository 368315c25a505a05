"""Receives an upload, declares its dataset and waits until the new epoch is served."""

from __future__ import annotations

import logging
import threading
import time
import uuid
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Final

import pyarrow as pa

from accel_dask.config import GatewaySettings
from accel_dask.errors import (
    AccelError,
    GatewayShuttingDown,
    LoadError,
    PermissionDenied,
    QueryCancelled,
    ReadOnly,
    ResourceExhausted,
    SnapshotRejected,
    SourceUnavailable,
    Unauthenticated,
    WaitTimedOut,
)
from accel_dask.metastore.audit import audited
from accel_dask.metastore.base import StateStore
from accel_dask.metastore.changes import retry_on_conflict
from accel_dask.metastore.notices import Requested
from accel_dask.metastore.publishing import SWITCH_SECONDS, publish_result, switch_check
from accel_dask.metastore.records import commit_records, new_publish_request, read_view
from accel_dask.model.audit import Actor
from accel_dask.model.cluster import ClusterView
from accel_dask.model.commit import Commit, Put
from accel_dask.model.datasets.checks import REJECTION_REMEDY
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.datasets.epoch import Epoch
from accel_dask.model.datasets.uploads import UploadId, upload_of
from accel_dask.model.ids import DatasetId, Revision
from accel_dask.model.principal import Principal
from accel_dask.model.tenant import tenant_path
from flightsql_gateway.observability.query_log.log import user_id_of
from flightsql_gateway.routing.cache import RoutingCache
from flightsql_gateway.uploads import rules
from flightsql_gateway.uploads.files import UploadFiles
from flightsql_gateway.uploads.rules import Target

log = logging.getLogger(__name__)

_POLL_SECONDS: Final = 0.02
_SWEEP_SECONDS: Final = 600.0
"""The interval between periodic sweeps, which remove the uploaded files that are not needed.

A change in the metastore also triggers a sweep. The periodic sweeps find the files that killed
gateways have left behind.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Caller:
    """The client of an upload or a drop."""

    principal: Callable[[], Principal]
    """Returns the user with the current roles. Raises an error if the login has been revoked."""
    is_cancelled: Callable[[], bool]
    protocol: str
    peer: str


class Uploads:
    """The uploads of one gateway. This class is thread-safe."""

    def __init__(self, settings: GatewaySettings, store: StateStore, routing: RoutingCache) -> None:
        self._settings = settings
        self._store = store
        self._routing = routing
        self._files = UploadFiles(settings)
        self._lock = threading.Lock()
        self._running: set[UploadId] = set()
        self._followed = ClusterView(0, {})
        self._sweep_is_due = threading.Event()
        self._stopping = threading.Event()

    @property
    def is_enabled(self) -> bool:
        return bool(self._settings.upload_dir)

    def start(self) -> None:
        """Start removing unneeded files in the background."""
        if self.is_enabled:
            self._sweep_is_due.set()
            threading.Thread(target=self._sweep_forever, name="upload-sweeper", daemon=True).start()

    def stop(self) -> None:
        """End the sweeps and all waits, because the gateway is shutting down."""
        self._stopping.set()
        self._sweep_is_due.set()

    def check_allowed(self, caller: Caller) -> None:
        """Raise an error unless uploads are enabled and `caller` has the right to upload."""
        if not self.is_enabled:
            raise ReadOnly(
                "Uploads are disabled. Ask an operator to set gateway.upload_dir, or write the "
                "rows to a source, such as a Parquet directory, and publish a dataset from it."
            )
        rules.check_right(caller.principal())

    def publish(
        self, caller: Caller, target: Target, schema: pa.Schema, batches: Iterable[pa.RecordBatch]
    ) -> int:
        """Publish `batches` as the dataset of `target`. Return the row count once it is served.

        An error from `batches` publishes nothing. After the last batch has been stored and the
        dataset has been declared, the publish continues even if the caller stops waiting.
        """
        self.check_allowed(caller)
        began = self._routing.view
        rules.check_target(began, target, self._settings.max_uploaded_datasets)
        rules.check_schema(schema)
        deadline = int(time.time() + self._settings.upload_seconds) + 1
        upload = UploadId(rules.cluster_of(began), target.dataset, deadline, uuid.uuid4().hex)
        with self._slot(upload), _storage_errors():
            try:
                rows = self._files.write(upload, schema, self._watched(caller, upload, batches))
            except BaseException:
                self._files.discard(upload)
                raise
            try:
                requested = self._declare(caller, target, upload, schema.names, began.revision)
            finally:
                # A failed commit might have been applied, so only a sweep can remove the files.
                with suppress(OSError, AccelError):  # The marker expires.
                    self._files.release(upload)
                self._sweep_is_due.set()
            self._wait_until_served(caller, upload, requested)
        return rows

    def drop(self, caller: Caller, dataset: DatasetId) -> None:
        """Delete an uploaded dataset. Its files are removed when its epochs have been retired."""
        self.check_allowed(caller)
        revision = retry_on_conflict(
            self._store, lambda view: self._commit(caller, view, rules.deletion(view, dataset))
        )
        self._wait_briefly(lambda view: view.revision >= revision and not view.serving(dataset))

    @contextmanager
    def _slot(self, upload: UploadId) -> Iterator[None]:
        tenant, settings = upload.dataset.tenant, self._settings
        with self._lock:
            # A read from a silent client cannot be interrupted, so its slot expires instead.
            running = [one for one in self._running if one.deadline > time.time()]
            own = sum(one.dataset.tenant == tenant for one in running)
            for count, limit, setting in (
                (own, settings.max_tenant_uploads, "max_tenant_uploads"),
                (len(running), settings.max_uploads, "max_uploads"),
            ):
                if count >= limit:
                    raise ResourceExhausted(
                        f"The limit of {limit} concurrent uploads has been reached. Raise "
                        f"gateway.{setting}, or retry after 1000 ms."
                    )
            self._running.add(upload)
        try:
            yield
        finally:
            with self._lock:
                self._running.remove(upload)

    def _watched(
        self, caller: Caller, upload: UploadId, batches: Iterable[pa.RecordBatch]
    ) -> Iterator[pa.RecordBatch]:
        for batch in batches:
            self._check_wanted(caller, upload, "Nothing was published.")
            if batch.num_rows:
                yield batch

    def _check_wanted(self, caller: Caller, upload: UploadId, outcome: str) -> None:
        """Raise an error if the call was canceled, has timed out or cannot continue.

        `outcome` is a sentence for the error message. It says what has happened to the upload.
        """
        if caller.is_cancelled():
            raise QueryCancelled(f"The upload of {upload.dataset} was canceled. {outcome}")
        if self._stopping.is_set():
            raise GatewayShuttingDown(f"The gateway is shutting down. {outcome}")
        if time.time() > upload.deadline:
            raise WaitTimedOut(
                f"The upload of {upload.dataset} has exceeded gateway.upload_seconds "
                f"({self._settings.upload_seconds:g} s). {outcome}"
            )
        rules.check_right(caller.principal())

    def _declare(
        self, caller: Caller, target: Target, upload: UploadId, columns: list[str], began: int
    ) -> Requested:
        """Point the dataset at `upload` and request a publish, in one transaction.

        If an earlier publish of the dataset is in progress, wait for it to end. Otherwise, that
        publish would load this upload's files instead of its own.
        """
        dataset = target.dataset

        def attempt(view: ClusterView) -> Requested | None:
            self._check_wanted(caller, upload, "Nothing was published.")
            tenant = view.get(tenant_path(dataset.tenant))
            if tenant is None or tenant.create_revision > began:
                raise Unauthenticated(f"Tenant {dataset.tenant} was deleted during the upload.")
            rules.check_target(view, target, self._settings.max_uploaded_datasets)
            if rules.is_publishing(view, dataset):
                return None
            declared = rules.declaration(view, self._files.root, upload, columns)
            request = new_publish_request(dataset, f"user {caller.principal().user}")
            commit = rules.guarded(view, dataset, f"upload {dataset}", Put(declared), Put(request))
            return Requested(dataset, request.nonce, self._commit(caller, view, commit))

        while (requested := retry_on_conflict(self._store, attempt)) is None:
            self._stopping.wait(_POLL_SECONDS)
            while rules.is_publishing(self._routing.view, dataset):
                self._check_wanted(caller, upload, "Another publish was still in progress.")
                self._stopping.wait(_POLL_SECONDS)
        return requested

    def _wait_until_served(self, caller: Caller, upload: UploadId, requested: Requested) -> None:
        while (published := publish_result(view := self._routing.view, requested)) is None:
            self._check_wanted(caller, upload, "The publish continues in the background.")
            self._stopping.wait(_POLL_SECONDS)
        try:
            epoch = published.checked().epoch
        except LoadError as error:
            retry_on_conflict(self._store, lambda latest: self._undo(caller, latest, upload))
            if published.epoch.is_rejected:  # The usual remedy does not fit an undone upload.
                raise SnapshotRejected(
                    f"{published.epoch.reason.rpartition(REJECTION_REMEDY)[0]}Correct the rows and "
                    "upload them again, or ask an operator to change the dataset's checks."
                ) from None
            raise LoadError(rules.without_location(str(error), self._files.root, upload)) from None
        if not rules.reads(epoch, self._files.root, upload):
            raise LoadError(
                f"Dataset {upload.dataset} was changed by another request at the same time, so it "
                "does not contain the rows of this upload. To overwrite that change, upload the "
                "rows again."
            )
        self._wait_briefly(switch_check(view, upload.dataset.tenant))
        self._routing.catch_up(upload.dataset.tenant, [(upload.dataset.name, epoch.number)])

    def _undo(self, caller: Caller, view: ClusterView, failed: UploadId) -> None:
        """Revert the dataset to the upload being served. If there is none, delete the dataset."""
        dataset, root = failed.dataset, self._files.root
        declared, serving = view.dataset(dataset), view.serving_epoch(dataset)
        if declared is None or upload_of(declared) != failed:
            return
        if serving is None:
            with suppress(PermissionDenied):  # An operator has already granted the dataset.
                self._commit(caller, view, rules.deletion(view, dataset))
            return
        for upload in self._files.listing(str(failed).rpartition("/")[0]):
            if rules.reads(serving, root, upload):
                restored = rules.declaration(view, root, upload, (c.name for c in serving.columns))
                because = f"discard a failed upload of {dataset}"
                self._commit(caller, view, rules.guarded(view, dataset, because, Put(restored)))

    def _commit(self, caller: Caller, view: ClusterView, commit: Commit) -> Revision:
        tenant, user = caller.principal().owner
        actor = Actor(
            user=user,
            user_id=user_id_of(view, tenant, user),
            protocol=caller.protocol,
            peer=caller.peer,
        )
        return commit_records(audited(self._store, commit.because, actor), commit, idempotent=True)

    def _wait_briefly(self, is_done: Callable[[ClusterView], bool]) -> None:
        """Wait for a change to reach the gateways. Give up soon, in case a gateway is down."""
        deadline = time.monotonic() + SWITCH_SECONDS
        while not is_done(self._routing.view) and time.monotonic() < deadline:
            if self._stopping.wait(_POLL_SECONDS):
                return

    def follow(self, view: ClusterView) -> None:
        """Schedule a sweep if the changes in `view` might have made uploaded files unnecessary."""
        if not self.is_enabled:
            return
        before, self._followed = self._followed, view
        for _, was, _ in view.changes_since(before, Dataset):
            if was is not None and upload_of(was.record):
                self._sweep_is_due.set()
        for _, retired, now in view.changes_since(before, Epoch):
            if retired is not None and now is None:
                declared = view.dataset(retired.record.dataset_id)
                if declared is None or upload_of(declared):
                    self._sweep_is_due.set()

    def _sweep_forever(self) -> None:
        while True:
            self._sweep_is_due.wait(_SWEEP_SECONDS)
            self._sweep_is_due.clear()
            if self._stopping.is_set():
                return
            try:
                # `follow` can receive a view before the routing cache shows it.
                cached = max(self._followed, self._routing.view, key=lambda view: view.revision)
                self._files.sweep(cached, lambda: read_view(self._store))
            except (OSError, AccelError) as error:
                log.warning("Cannot remove the unused files in gateway.upload_dir: %s", error)


@contextmanager
def _storage_errors() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        log.warning("Cannot store an upload in gateway.upload_dir: %s", error)
        raise SourceUnavailable(
            "The gateway cannot store the upload. Ask an operator to check that gateway.upload_dir "
            "is writable and has free space."
        ) from error
