"""Recognizes the datasets that users have uploaded, such as with `session.publish`.

An uploaded dataset is a Parquet dataset whose path ends in `CLUSTER/TENANT/DATASET/UPLOAD`. Each
upload has a new directory, so the files of an epoch never change.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.ids import DatasetId, TenantId

_DIRECTORY: Final = re.compile(r"(\w+)/(\w+)/(\w+)/(\d{1,12})-([0-9a-f]{32})", re.ASCII)


class UploadId(NamedTuple):
    """Identifies an upload. As a string, it is the upload's directory below `upload_dir`."""

    cluster: str
    dataset: DatasetId
    deadline: int
    """The deadline for recording the upload in the metastore, in Unix seconds."""
    nonce: str

    def __str__(self) -> str:
        tenant, name = self.dataset
        return f"{self.cluster}/{tenant}/{name}/{self.deadline}-{self.nonce}"

    @classmethod
    def parse(cls, directory: str) -> UploadId | None:
        """Parse the path of an upload's directory. Return None if the path has another form."""
        if (found := _DIRECTORY.fullmatch(directory)) is None:
            return None
        return cls(found[1], DatasetId(TenantId(found[2]), found[3]), int(found[4]), found[5])


def upload_of(dataset: Dataset) -> UploadId | None:
    """Return the upload that `dataset` reads, or None if it has another kind of source."""
    upload = UploadId.parse("/".join(parquet_path(dataset).split("/")[-4:]))
    return upload if upload and upload.dataset == dataset.dataset_id else None


def parquet_path(dataset: Dataset) -> str:
    """Return the path of a Parquet source, or "" for any other kind of source."""
    return (dataset.source.option("path") or "") if dataset.source.connector == "parquet" else ""
