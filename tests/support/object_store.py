"""A real S3 server with an Iceberg REST catalog, and helpers that write objects to it."""

from __future__ import annotations

import io
from collections.abc import Mapping
from typing import Any

import obstore
import pyarrow as pa
import pyarrow.parquet as pq
from obstore.store import S3Store

from accel_dask.demo.servers.seaweed import BUCKET, SeaweedServer

ACCESS_KEY, SECRET_KEY = "tests", "not-a-secret"


class ObjectStore(SeaweedServer):
    """A running server with the bucket `lake` and the table bucket `warehouse`."""

    def __init__(self) -> None:
        super().__init__(ACCESS_KEY, SECRET_KEY)
        self.start()
        self.bucket = S3Store(
            BUCKET,
            endpoint=self.endpoint,
            access_key_id=ACCESS_KEY,
            secret_access_key=SECRET_KEY,
            client_options={"allow_http": True},
        )

    @property
    def catalog(self) -> Mapping[str, str]:
        """The properties with which pyiceberg opens the catalog."""
        login = {"credential": self.credential} if self.credential else {}
        return {"uri": self.catalog_uri, "warehouse": self.warehouse} | login

    def put(self, key: str, table: pa.Table, **options: Any) -> int:
        """Write a Parquet file and return its size in bytes."""
        buffer = io.BytesIO()
        pq.write_table(table, buffer, **options)
        self.put_bytes(key, buffer.getvalue())
        return len(buffer.getvalue())

    def put_bytes(self, key: str, content: bytes) -> None:
        obstore.put(self.bucket, key, content)

    def delete(self, key: str) -> None:
        obstore.delete(self.bucket, key)
