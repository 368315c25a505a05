"""Files in object stores, as a cold executor's DuckDB reads them: by links.

An executor has no credentials. Its host signs a URL for each file of its shards, which opens just
that for a while, and signs another one when it is asked. Only this module's names are served.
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
from accel_dask.readers.source_files import REPLACED, SILENT
from accel_dask.system.retry import Backoff, retry

_BUSY_SECONDS: Final = 30.0
"""A store that answers, if only that it is busy, is asked for so long at most."""
_REFUSED_SECONDS: Final = 1.0
"""A store that takes no connections may be starting again."""
_SILENT_SECONDS: Final = 4.0
"""For the next bytes. A store that is silent is asked once more, on another connection."""
_LEAST_SILENT_SECONDS: Final = 0.5
_BACKOFF: Final = Backoff(0.1, 0.1)
_RENEWAL_SECONDS: Final = 10.0
_CONNECTIONS: Final = 16
_OVER: Final = frozenset({400, 401, 403})
"""What stores answer when a link is over."""
_GONE: Final = frozenset({404, 412})
_ESCAPED: Final = re.compile(r"\[([*?\[])\]")
_LONG_AGO: Final = datetime(2000, 1, 1, tzinfo=UTC)


class Links:
    """The URL of each file, by its location. Safe to use from several threads."""

    def __init__(self, urls: Mapping[str, str]) -> None:
        self._urls = dict(urls)
        self._came = threading.Condition()
        self.ask: Callable[[str], None] = lambda _: None
        """Tells the host that a file's link is over; `take` is called with another one."""

    def __contains__(self, location: str) -> bool:
        return location in self._urls

    def url(self, location: str) -> str:
        with self._came:
            return self._urls[location]

    def take(self, location: str, url: str) -> None:
        with self._came:
            self._urls[location] = url
            self._came.notify_all()

    def renewed(self, location: str, over: str) -> str:
        """Another URL than `over`, if one comes in time; else the same."""
        self.ask(location)
        with self._came:
            self._came.wait_for(lambda: self._urls[location] != over, _RENEWAL_SECONDS)
            return self._urls[location]


class LinkedFiles(AbstractFileSystem):  # type: ignore[misc]
    """The file system that DuckDB is given."""

    cachable = False

    def __init__(
        self, urls: Mapping[str, str], files: Iterable[DataFile], query_seconds: float
    ) -> None:
        """
        Args:
            urls: of all that is read, by location.
            files: whose objects, and those of whose deletes, the engine reads.
            query_seconds: the most that a query may take. That its store is silent is known before.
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
        self._silent_seconds = max(_LEAST_SILENT_SECONDS, min(_SILENT_SECONDS, 0.4 * query_seconds))
        self._pool = urllib3.PoolManager(
            num_pools=4,
            maxsize=_CONNECTIONS,
            timeout=self._silent_seconds,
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

    def modified(self, path: str) -> datetime:  # noqa: ARG002 - nothing is kept by it
        return _LONG_AGO

    def read(self, location: str, start: int, end: int) -> bytes:
        """
        Raises:
            OSError: the store does not give them, or not of the version that is wanted.
        """
        headers = {"Range": f"bytes={start}-{end - 1}", "Accept-Encoding": "identity"}
        if version := self._versions.get(location):
            headers["If-Match"] = version
        url = self.links.url(location)
        answer = self._request(location, url, headers)
        if answer.status in _OVER:
            answer = self._request(location, self.links.renewed(location, url), headers)
        if answer.status in _GONE:
            raise OSError(f"{location} {REPLACED}")
        if answer.status != 206 or len(answer.data) != end - start:
            raise OSError(
                f"the store answers {answer.status} with {len(answer.data)} bytes of "
                f"{end - start} for {location}"
            )
        return answer.data

    def _request(
        self, location: str, url: str, headers: Mapping[str, str]
    ) -> urllib3.BaseHTTPResponse:
        since = time.monotonic()
        try:
            return retry(
                lambda: self._pool.request("GET", url, headers=headers),
                on=urllib3.exceptions.HTTPError,
                should_retry=lambda error: time.monotonic() - since <= self._patience(error),
                backoff=_BACKOFF,
            )
        except urllib3.exceptions.HTTPError:
            # The original error is dropped because its message contains the signed URL.
            raise OSError(f"the store of {location} {SILENT} {urlsplit(url).netloc}") from None

    def _patience(self, error: urllib3.exceptions.HTTPError) -> float:
        """For how long, in seconds, a request is tried again that fails so."""
        reason = getattr(error, "reason", error)
        if isinstance(reason, urllib3.exceptions.NewConnectionError):
            return _REFUSED_SECONDS
        if isinstance(reason, urllib3.exceptions.TimeoutError):
            return self._silent_seconds * 1.5
        return self._busy_seconds
