"""Writes a backup of a running cluster."""

from __future__ import annotations

import time
import zipfile
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import IO, Final

from accel_dask import __version__
from accel_dask.backup.archive import ArchiveWriter, Contents, UploadedFile, is_backed_up
from accel_dask.config import GatewaySettings
from accel_dask.errors import AccelError, ConcurrentChange, ConfigError
from accel_dask.metastore.base import DeleteOp, Listing, StateStore, Transaction
from accel_dask.metastore.kept_copies import kept_copies_ops
from accel_dask.metastore.keys import KEPT_COPIES
from accel_dask.metastore.records import read_view, view_of
from accel_dask.metastore.transactions import batches
from accel_dask.model.cluster import ClusterView
from accel_dask.model.compatibility import check_restored
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.datasets.uploads import UploadId, parquet_path, upload_of
from accel_dask.model.tenant import Tenant
from accel_dask.object_stores.options import is_remote
from accel_dask.object_stores.sinks import open_sink
from flightsql_gateway.uploads.files import UploadFiles
from flightsql_gateway.uploads.rules import is_needed

_ATTEMPTS: Final = 20


def write_backup(
    store: StateStore,
    output: IO[bytes],
    *,
    has_uploads: bool = True,
    saved_tokens: Mapping[str, str] | None = None,
    report: Callable[[str], None] = lambda _: None,
) -> Contents:
    """Write the metastore at one revision, with the files that its records refer to, to `output`.

    Raises:
        ConfigError: If the cluster has no tenants, or the files of an upload cannot be read.
        ConcurrentChange: If uploaded datasets are replaced faster than their files can be copied.
        StoreError: If the metastore is unavailable or is being restored.
        OSError: If `output` cannot be written.
    """
    with zipfile.ZipFile(output, "w") as archive:
        writer = ArchiveWriter(archive, __version__)
        copied: dict[UploadId, tuple[UploadedFile, ...]] = {}
        for _ in range(_ATTEMPTS):
            report("Reading the metastore")
            created_ms, listing = time.time_ns() // 1_000_000, _read_metastore(store)
            view = _checked_view(listing)
            uploads = dict(_uploads(view)) if has_uploads else {}
            for upload in sorted(uploads.keys() - copied.keys()):
                report(f"Copying the uploaded files of {upload.dataset}")
                copied[upload] = tuple(_copy(writer, uploads[upload], upload))
            # Gateways remove an upload's files only after the metastore has stopped referring to
            # them. If it still refers to all of them, every copy is therefore complete.
            later = read_view(store) if uploads else view
            if all(is_needed(later, root, upload) for upload, root in uploads.items()):
                break
        else:
            raise ConcurrentChange(
                f"Uploaded datasets were replaced during each of {_ATTEMPTS} attempts to back them "
                "up. Try again when there are fewer uploads, or pass --no-uploads."
            )
        for upload, root in uploads.items():
            if not copied[upload]:
                raise _unreadable(root, upload, "there are no files")
        contents = Contents(
            created_ms=created_ms,
            metastore=listing,
            files=tuple(file for upload in uploads for file in copied[upload]),
            saved_tokens=dict(saved_tokens or {}),
        )
        writer.finish(contents)
    return contents


def keep_copies(store: StateStore, backup: ClusterView) -> None:
    """Keep the shard store's copies that `backup` needs, instead of those of the previous backup.

    Call this only after the backup has been stored.
    """
    puts = {put.key: put for put in kept_copies_ops(backup, time.time_ns() // 1_000_000)}
    existing = (item.key for item in store.read(KEPT_COPIES, keys_only=True).items)
    for batch in batches((*puts.values(), *(DeleteOp(key) for key in existing if key not in puts))):
        store.commit(Transaction(ops=batch, idempotent=True))


def upload_root(dataset: Dataset) -> str:
    """Return the `gateway.upload_dir` that an uploaded dataset reads from."""
    return parquet_path(dataset).removesuffix(f"/{upload_of(dataset)}")


def _read_metastore(store: StateStore) -> Listing:
    listing = store.read()
    return Listing(listing.revision, tuple(filter(is_backed_up, listing.items)))


def _checked_view(listing: Listing) -> ClusterView:
    view = view_of(listing)
    check_restored(view)
    # After etcd has lost its data, a scheduled backup must not replace the last good one.
    if view.meta is None or not view.of(Tenant):
        raise ConfigError(
            "The cluster has no tenants, so there is nothing to back up. If it has lost its data, "
            "run `accel-dask restore` with an earlier backup."
        )
    return view


def _uploads(view: ClusterView) -> Iterator[tuple[UploadId, str]]:
    """Yield each upload that a dataset or one of its epochs reads, with its root directory."""
    for dataset in view.records(Dataset):
        if current := upload_of(dataset):
            root = upload_root(dataset)
            yield current, root
            for upload in _listing(root, current):
                if is_needed(view, root, upload):
                    yield upload, root


def _listing(root: str, upload: UploadId) -> dict[UploadId, list[str]]:
    """Return the files of all uploads of the dataset that `upload` belongs to."""
    try:
        files = UploadFiles(GatewaySettings(upload_dir=root))
        return files.listing(str(upload).rpartition("/")[0])
    except (OSError, AccelError) as error:
        raise _unreadable(root, upload, error) from error


def _copy(writer: ArchiveWriter, root: str, upload: UploadId) -> Iterator[UploadedFile]:
    sink = open_sink(root)
    for name in sorted(_listing(root, upload).get(upload, ())):
        if UploadedFile(name=name, sha256="").upload is None:
            continue  # This is a marker or a temporary file.
        try:
            modified_ns = 0 if is_remote(root) else Path(root, name).stat().st_mtime_ns
            content = sink.read(name)
        except FileNotFoundError:
            continue
        except (OSError, AccelError) as error:
            raise _unreadable(root, upload, error) from error
        if content is not None:
            yield writer.add_upload(name, content, modified_ns)


def _unreadable(root: str, upload: UploadId, cause: object) -> ConfigError:
    return ConfigError(
        f"Cannot read the uploaded dataset {upload.dataset} from {root}: {str(cause).strip('.')}. "
        "Run the command on a machine and as a user that can read gateway.upload_dir, or pass "
        "--no-uploads."
    )
