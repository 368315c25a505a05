"""Writes the Parquet files of uploads, and removes them when nothing refers to them.

Gateways share the location without locks. An upload starts by writing a *marker* file, which stays
until the dataset has been declared. Until then, the metastore does not refer to the upload's files,
and only the marker keeps other gateways from removing them.
"""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Final

import pyarrow as pa
import pyarrow.parquet as pq

from accel_dask.config import GatewaySettings
from accel_dask.errors import QuotaExceeded, SchemaUnsupported
from accel_dask.model.cluster import ClusterView
from accel_dask.model.datasets.uploads import UploadId
from accel_dask.model.tenant import MIB
from accel_dask.object_stores.options import is_remote
from accel_dask.object_stores.sinks import open_sink
from flightsql_gateway.uploads.rules import cluster_of, is_needed, is_ordered

PART_BYTES: Final = 32 * MIB
"""The amount of Arrow data that an upload buffers before it writes a file."""
_MARKER: Final = ".uploading"
_GRACE_SECONDS: Final = 600
"""How long a marker stays valid after its upload's deadline. This allows for clock differences."""


class UploadFiles:
    """The files below `gateway.upload_dir`. The methods can also raise `OSError`."""

    def __init__(self, settings: GatewaySettings) -> None:
        location = settings.upload_dir.removeprefix("file://")
        self.root: Final = location.rstrip("/") if is_remote(location) else _absolute(location)
        self._settings = settings
        self._sink = open_sink(self.root)

    def write(self, upload: UploadId, schema: pa.Schema, batches: Iterable[pa.RecordBatch]) -> int:
        """Store `batches` and return the number of rows. Call `release` afterwards in any case.

        Raises:
            QuotaExceeded: If the upload or the tenant's files exceed their limit.
            SchemaUnsupported: If Parquet cannot store a column.
        """
        try:
            self._sink.write(f"{upload}{_MARKER}", b"uploading")
        except FileNotFoundError:  # A sweep has just removed an empty parent directory.
            self._sink.write(f"{upload}{_MARKER}", b"uploading")
        rows, limit = 0, self._settings.upload_bytes_per_tenant
        for number, part in enumerate(self._parts(schema, batches)):
            content = _parquet(part)
            files = self._sink.entries(f"{upload.cluster}/{upload.dataset.tenant}")
            if (total := sum(file.size_bytes for file in files) + len(content)) > limit:
                raise QuotaExceeded(
                    f"The uploaded files of tenant {upload.dataset.tenant} would take at least "
                    f"{total:,} bytes, and the limit is {limit:,}. Drop an uploaded dataset, or "
                    "raise gateway.upload_bytes_per_tenant."
                )
            self._sink.write(f"{upload}/{number:06d}.parquet", content)
            rows += part.num_rows
        return rows

    def _parts(self, schema: pa.Schema, batches: Iterable[pa.RecordBatch]) -> Iterator[pa.Table]:
        """Group `batches` into one Arrow table per Parquet file. Yield at least one table."""
        ordered = [field.name for field in schema if is_ordered(field.type)]
        categories: dict[str, pa.Array] = {}
        buffered: list[pa.RecordBatch] = []
        total = written = 0
        for batch in batches:
            # Even a tiny batch takes memory for each column.
            total += max(batch.nbytes, 256 * batch.num_columns)
            if total > self._settings.max_upload_bytes:
                raise QuotaExceeded(
                    f"The upload has at least {total:,} bytes, and the limit is "
                    f"{self._settings.max_upload_bytes:,}. Upload fewer rows or columns, or raise "
                    "gateway.max_upload_bytes."
                )
            for name in ordered:
                if not categories.setdefault(name, batch[name].dictionary).equals(
                    batch[name].dictionary
                ):
                    raise SchemaUnsupported(
                        f"The ordered categories of column {name!r} differ between the partitions "
                        "(record batches) of the upload. Give all partitions the same categories."
                    )
            buffered.append(batch)
            if total - written >= PART_BYTES:
                yield pa.Table.from_batches(buffered, schema)
                buffered, written = [], total
        if buffered or not written:
            yield pa.Table.from_batches(buffered, schema)

    def release(self, upload: UploadId) -> None:
        """Remove the marker of `upload`. Its files stay only if the metastore refers to them."""
        self._sink.remove([f"{upload}{_MARKER}"])

    def listing(self, prefix: str) -> dict[UploadId, list[str]]:
        """Return the files of each upload below the directory `prefix`. Other files are ignored."""
        found = defaultdict(list)
        for name, _, _ in self._sink.entries(prefix):
            if upload := UploadId.parse("/".join(name.split("/")[:4]).partition(".")[0]):
                found[upload].append(name)
        return found

    def sweep(self, cached: ClusterView, read_view: Callable[[], ClusterView]) -> None:
        """Remove the files that are no longer needed.

        The cluster view `cached` might be outdated, so it is used only to find candidates. A
        candidate is kept if it has a valid marker file. After that check, a fresh view is read, and
        a candidate is also kept if that view refers to it. An upload removes its marker only after
        it is recorded in the metastore, so a needed upload always passes one of the two checks.
        """
        unused = {
            upload: names
            for upload, names in self.listing(cluster_of(cached)).items()
            if not is_needed(cached, self.root, upload) and not self._is_running(upload)
        }
        if unused:
            view = read_view()
            for upload, names in unused.items():
                if not (view.is_restoring or is_needed(view, self.root, upload)):
                    self._sink.remove(names)

    def discard(self, upload: UploadId) -> None:
        """Remove the files of an upload that has never been declared."""
        parent = str(upload).rpartition("/")[0]
        self._sink.remove(self.listing(parent).get(upload, []))

    def _is_running(self, upload: UploadId) -> bool:
        if time.time() > upload.deadline + _GRACE_SECONDS:
            return False
        # A marker is written under a temporary name and then renamed, so the order matters.
        names = (f"{upload}{_MARKER}.new", f"{upload}{_MARKER}")
        return any(self._sink.read(name) is not None for name in names)


def _absolute(location: str) -> str:
    return str(Path(location).absolute())


def _parquet(table: pa.Table) -> bytes:
    file = pa.BufferOutputStream()
    try:
        pq.write_table(table, file, compression="zstd")
    except (pa.ArrowException, OSError) as error:
        raise SchemaUnsupported(
            f"The upload cannot be stored as Parquet: {error}. Convert or drop that column."
        ) from error
    content: bytes = file.getvalue().to_pybytes()
    return content
