"""A file system that lets a cold executor read from object stores with signed URLs.

An executor has no credentials. Instead, its host gives it a short-lived signed URL for each file of
its shards, and renews the URLs on request. No other files are accessible through this file system.
"""

from __future__ import annotations

import re
import threading
import time
from collections.abc import Callable, Iterable, Mapping
from datetime import UTC, datetime
from functools import partial
from typing import Any, Final
from urllib.parse import urlsplit

import urllib3
from fsspec import AbstractFileSystem

from accel_dask.model.datasets.snapshot import DataFile
from accel_dask.object_stores.options import is_remote, scheme_of
from accel_dask.object_stores.ranged import RangedFile
from accel_dask.readers.source_files import NOT_RESPONDING, REPLACED
from accel_dask.system.retry import Backoff, retry

_BUSY_SECONDS: Final = 30.0
"""How long to keep retrying while an object store reports that it is busy."""
_REFUSED_SECONDS: Final = 1.0
"""How long to keep retrying a refused connection, in case the object store is restarting."""
_READ_TIMEOUT_SECONDS: Final = 4.0
"""The read timeout. After a timeout, the request is retried once on a new connection."""
_MIN_READ_TIMEOUT_SECONDS: Final = 0.5
_BACKOFF: Final = Backoff(0.1, 0.1)
_RENEWAL_SECONDS: Final = 10.0
_CONNECTIONS: Final = 16
_EXPIRED_STATUSES: Final = frozenset({400, 401, 403})
"""The status codes with which object stores reject an expired URL."""
_MISSING_STATUSES: Final = frozenset({404, 412})
_ESCAPED: Final = re.compile(r"\[([*?\[])\]")
_LONG_AGO: Final = datetime(2000, 1, 1, tzinfo=UTC)


class Links:
    """A thread-safe map from each file's location to its signed URL."""

    def __init__(self, urls: Mapping[str, str]) -> None:
        self._urls = dict(urls)
        self._updated = threading.Condition()
        self.request_renewal: Callable[[str], None] = lambda _: None
        """Requests a new URL for a location. The host delivers the URL by calling `update`."""

    def __contains__(self, location: str) -> bool:
        return location in self._urls

    def url(self, location: str) -> str:
        with self._updated:
            return self._urls[location]

    def update(self, location: str, url: str) -> None:
        with self._updated:
            self._urls[location] = url
            self._updated.notify_all()

    def renewed(self, location: str, expired: str) -> str:
        """Request a replacement for an expired URL. Return the old URL if none arrives in time."""
        self.request_renewal(location)
        with self._updated:
            self._updated.wait_for(lambda: self._urls[location] != expired, _RENEWAL_SECONDS)
            return self._urls[location]


class LinkedFiles(AbstractFileSystem):  # type: ignore[misc]
    """The fsspec file system that is registered with DuckDB."""

    cachable = False

    def __init__(
        self, urls: Mapping[str, str], files: Iterable[DataFile], query_seconds: float
    ) -> None:
        """Create the file system.

        Args:
            urls: The signed URL of every file to be read, by location.
            files: The data files that DuckDB reads, including their delete files.
            query_seconds: The query timeout. Request timeouts are set lower, so that an
                unresponsive object store is reported before the query times out.
        """
        super().__init__()
        known = tuple(files)
        sizes = {file.path: file.size_bytes for file in known}
        sizes |= {delete.path: delete.size_bytes for file in known for delete in file.deletes}
        self.links = Links(urls)
        self._sizes = {path: size for path, size in sizes.items() if is_remote(path)}
        self._versions = {file.path: file.version for file in known}
        self.protocol = tuple(sorted(set(map(scheme_of, self._sizes))))
        self._busy_seconds = min(_BUSY_SECONDS, 0.8 * query_seconds)
        self._read_timeout_seconds = max(
            _MIN_READ_TIMEOUT_SECONDS, min(_READ_TIMEOUT_SECONDS, 0.4 * query_seconds)
        )
        self._pool = urllib3.PoolManager(
            num_pools=4,
            maxsize=_CONNECTIONS,
            timeout=self._read_timeout_seconds,
            retries=urllib3.Retry(
                total=5,
                connect=0,
                read=0,
                redirect=0,
                backoff_factor=0.1,
                status_forcelist=(429, 500, 502, 503, 504),
            ),
        )

    def open(self, path: str, *_: Any, **__: Any) -> RangedFile:
        self.info(path)
        return RangedFile(partial(self.read, path), self._sizes[path])

    def info(self, path: str, **_: Any) -> dict[str, Any]:
        if path not in self._sizes:
            raise FileNotFoundError(path)
        return {"name": path, "size": self._sizes[path], "type": "file"}

    def exists(self, path: str, **_: Any) -> bool:
        return path in self._sizes

    def glob(self, path: str, **_: Any) -> list[str]:
        plain = _ESCAPED.sub(r"\1", path)
        return [plain] if plain in self._sizes else []

    def modified(self, path: str) -> datetime:  # noqa: ARG002 - required by the interface
        return _LONG_AGO

    def read(self, location: str, start: int, end: int) -> bytes:
        """Read the bytes from `start` to `end` of an object.

        Raises:
            OSError: If the read fails or the object's version has changed.
        """
        headers = {"Range": f"bytes={start}-{end - 1}", "Accept-Encoding": "identity"}
        if version := self._versions.get(location):
            headers["If-Match"] = version
        url = self.links.url(location)
        response = self._request(location, url, headers)
        if response.status in _EXPIRED_STATUSES:
            response = self._request(location, self.links.renewed(location, url), headers)
        if response.status in _MISSING_STATUSES:
            raise OSError(f"{location} {REPLACED}")
        if response.status != 206 or len(response.data) != end - start:
            raise OSError(
                f"the object store returned status {response.status} and {len(response.data)} of "
                f"{end - start} bytes for {location}"
            )
        return response.data

    def _request(
        self, location: str, url: str, headers: Mapping[str, str]
    ) -> urllib3.BaseHTTPResponse:
        since = time.monotonic()
        try:
            return retry(
                lambda: self._pool.request("GET", url, headers=headers),
                on=urllib3.exceptions.HTTPError,
                should_retry=lambda error: time.monotonic() - since <= self._retry_seconds(error),
                backoff=_BACKOFF,
            )
        except urllib3.exceptions.HTTPError:
            # The original error is dropped because its message contains the signed URL.
            host = urlsplit(url).netloc
            raise OSError(f"the object store of {location} {NOT_RESPONDING} {host}") from None

    def _retry_seconds(self, error: urllib3.exceptions.HTTPError) -> float:
        """Return how many seconds to keep retrying a request that fails with `error`."""
        reason = getattr(error, "reason", error)
        if isinstance(reason, urllib3.exceptions.NewConnectionError):
            return _REFUSED_SECONDS
        if isinstance(reason, urllib3.exceptions.TimeoutError):
            return self._read_timeout_seconds * 1.5
        return self._busy_seconds
