"""Reads byte ranges from any object store. This module wraps the client library, obstore.

A read can require a specific version of an object. The object store rejects such a read if the
object has been replaced. Reading an object in several requests therefore never mixes two versions.
"""

from __future__ import annotations

import re
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Any, Final

from accel_dask.errors import (
    ConfigError,
    MissingPart,
    SnapshotGone,
    SourceUnavailable,
    install_advice,
)
from accel_dask.object_stores.errors import is_bucket_missing, link_error, store_error
from accel_dask.object_stores.options import (
    Connection,
    connection,
    has_credentials,
    profile_credentials,
)
from accel_dask.system.retry import Backoff

_CONNECT_SECONDS: Final = 3
_REQUEST_SECONDS: Final = 60
_RETRIES: Final = 8
_RETRY_SECONDS: Final = 60
_INTERACTIVE_RETRY_SECONDS: Final = 15
"""How long to retry a request while a user is waiting.

The time is short so that a wrong address is reported quickly.
"""
_DEFAULT_CREDENTIAL_LIFETIME: Final = timedelta(minutes=10)
"""Credentials without an expiration time are renewed after this long."""
_LINK_TIME: Final = timedelta(hours=12)
_BACKOFF: Final = Backoff(0.1, 15.0)
_STATUS: Final = re.compile(r"status code: (\d+[ \w]*)")
_BODY_ATTEMPTS: Final = 4
"""How many times a read is attempted if its response is truncated.

obstore retries failed requests itself, but it does not retry a truncated response.
"""

ProgressCallback = Callable[[int, str], None]
"""A progress callback. It receives the number of bytes read and the reason for any delay.

The reason is an empty string if there is no delay.
"""


@dataclass(frozen=True, slots=True)
class ListedObject:
    """An entry in an object store listing."""

    location: str
    size_bytes: int
    version: str
    """The object's ETag, which changes with its content."""
    modified_ns: int


class Objects:
    """A thread-safe client for the object stores of one source."""

    def __init__(
        self,
        options: Mapping[str, str],
        renew: Callable[[], Mapping[str, str]] | None = None,
        on_progress: ProgressCallback | None = None,
    ) -> None:
        """Create a client.

        Args:
            options: `STORAGE_OPTIONS` with secrets resolved. The environment provides the defaults.
            renew: Returns additional options that include temporary credentials.
            on_progress: Called as reads make progress or are retried.
        """
        self._options = options
        self._renew = renew
        self._on_progress = on_progress
        self._read_bytes = 0
        self._lock = threading.Lock()
        self._stores: dict[str, Any] = {}

    def list(self, location: str) -> Iterator[ListedObject]:
        """Yield all objects below the prefix `location`.

        Raises:
            ConfigError: If the bucket does not exist or access is denied.
            SourceUnavailable: If the object store does not respond.
        """
        root, key = split(location)
        with _translated_errors(location):
            store = self._store(root)
            for batch in _library().list(store, prefix=key or None):
                for found in batch:
                    yield _listed(f"{root}/{found['path']}", found)

    def head(self, location: str) -> ListedObject | None:
        """Return the object's current metadata, or None if it does not exist."""
        root, key = split(location)
        with _translated_errors(location):
            try:
                found = _library().head(self._store(root), key)
            except FileNotFoundError:
                return None
        return _listed(location, found)

    def read(
        self, location: str, start: int, end: int, version: str = ""
    ) -> tuple[memoryview, str]:
        """Return a byte range of an object, and the object's version.

        The range includes `start` and excludes `end`.

        Args:
            version: The required version, or an empty string for any version.

        Raises:
            SnapshotGone: If the object is missing, is too short, or has a different version.
            ConfigError, SourceUnavailable: See `list`.
        """
        root, key = split(location)
        options = {"range": (start, end)} | ({"if_match": version} if version else {})
        deadline = time.monotonic() + _RETRY_SECONDS * _BODY_ATTEMPTS
        attempt = 0
        while True:
            attempt += 1
            try:
                with _translated_errors(location):
                    response = self._store(root).get(key, options=options)
                    content = memoryview(response.bytes())
                if len(content) != end - start and end <= response.meta["size"]:
                    raise SourceUnavailable(
                        f"{location}: The object store returned fewer bytes than requested."
                    )
            except SourceUnavailable as error:
                is_last = self._on_progress is None and attempt == _BODY_ATTEMPTS
                if is_last or time.monotonic() > deadline:
                    raise
                if self._on_progress is not None:
                    self._on_progress(
                        self._read_bytes, f"{root} {_summarize(error)}, attempt {attempt + 1}"
                    )
                    time.sleep(_BACKOFF.delay(attempt))
                continue
            if self._on_progress is not None:
                with self._lock:
                    self._read_bytes += len(content)
                self._on_progress(self._read_bytes, "")
            if response.meta["size"] < end:
                raise SnapshotGone(
                    f"{location} was replaced: it has {response.meta['size']} bytes, but the "
                    f"snapshot's version of the file had at least {end}. Publish the latest "
                    "snapshot."
                )
            return content, response.meta["e_tag"] or ""

    def begin(self, location: str, size: int) -> tuple[memoryview, int]:
        """Read up to `size` bytes from the start of an object.

        Return those bytes and the object's total size. See `read` for errors.
        """
        root, key = split(location)
        with _translated_errors(location):
            response = self._store(root).get(key, options={"range": (0, size)})
            return memoryview(response.bytes()), int(response.meta["size"])

    def write(self, location: str, content: bytes | Iterator[bytes]) -> None:
        """Create or replace an object atomically. An iterator is sent as a multipart upload.

        Raises:
            ConfigError, SourceUnavailable: See `list`.
        """
        root, key = split(location)
        with _translated_errors(location):
            _library().put(self._store(root), key, content, max_concurrency=4)

    def delete(self, locations: Sequence[str]) -> None:
        """Delete objects from one bucket, ignoring missing ones. See `write` for errors."""
        if locations:
            root, keys = split(locations[0])[0], [split(location)[1] for location in locations]
            with _translated_errors(root), suppress(FileNotFoundError):
                _library().delete(self._store(root), keys)

    def links(self, locations: Iterable[str]) -> Mapping[str, str]:
        """Return a signed URL for each location. Each URL grants read access for a few hours.

        Raises:
            ConfigError, SourceUnavailable: If there are no credentials that can sign URLs.
        """
        urls: dict[str, str] = {}
        by_root: dict[str, list[str]] = {}
        for location in locations:
            by_root.setdefault(split(location)[0], []).append(location)
        for root, found in by_root.items():
            keys = [split(location)[1] for location in found]
            with _translated_errors(root):
                try:
                    signed = _library().sign(self._store(root), "GET", keys, _LINK_TIME)
                except (_library().exceptions.BaseError, ValueError) as error:  # a `SignedStore`
                    has_any = self._renew is not None or has_credentials(self._options)
                    raise link_error(root, str(error), has_credentials=has_any) from error
            urls |= dict(zip(found, signed, strict=True))
        return urls

    def _store(self, root: str) -> Any:
        with self._lock:
            if root not in self._stores:
                self._stores[root] = self._open(root)
            return self._stores[root]

    def _connection(self, root: str) -> Connection:
        vended = self._renew() if self._renew is not None else {}
        return connection(root, {**self._options, **vended})

    def _open(self, root: str) -> Any:
        settings = self._connection(root)
        more: dict[str, Any] = {}
        renew = partial(self._connection, root) if self._renew else None
        if settings.signer is not None:
            from accel_dask.object_stores.remote_signing import SignedStore

            return SignedStore(root, settings, settings.signer, renew)
        if settings.needs_profile:
            more["credential_provider"] = profile_credentials()
        elif settings.credential is not None:
            more["credential_provider"] = _Credential(settings.credential, renew)
        return _library().store.from_url(
            _known_scheme(root),
            config=dict(settings.config),
            client_options={
                "allow_http": settings.allows_http,
                "connect_timeout": timedelta(seconds=_CONNECT_SECONDS),
                "timeout": timedelta(seconds=_REQUEST_SECONDS),
            },
            retry_config={
                # If there is a progress callback, `read` performs most retries instead of obstore.
                # This lets `read` report each retry.
                "max_retries": _RETRIES if self._on_progress is None else 2,
                "retry_timeout": timedelta(
                    seconds=_INTERACTIVE_RETRY_SECONDS
                    if self._on_progress is None
                    else _RETRY_SECONDS
                ),
            },
            **more,
        )


class _Credential:
    """A credential provider. obstore calls the provider whenever the credentials expire."""

    def __init__(self, first: Mapping[str, Any], renew: Callable[[], Connection] | None) -> None:
        self._first: Mapping[str, Any] | None = first
        self._renew = renew

    def __call__(self) -> Mapping[str, Any]:
        known = self._first
        if self._renew is None:
            assert known is not None
            return known
        self._first = None
        known = known or self._renew().credential
        if known is None:
            raise SourceUnavailable(
                "The temporary object store credentials could not be renewed, because the "
                "table's catalog no longer provides credentials."
            )
        return {
            **known,
            "expires_at": known["expires_at"] or datetime.now(UTC) + _DEFAULT_CREDENTIAL_LIFETIME,
        }


def _known_scheme(root: str) -> str:
    """Replace the legacy URL schemes `s3n` and `wasb`, which obstore does not recognize."""
    return re.sub("^s3n:", "s3:", re.sub("^wasb", "abfs", root))


def _listed(location: str, found: Mapping[str, Any]) -> ListedObject:
    modified_ns = round(found["last_modified"].timestamp() * 1e6) * 1000
    return ListedObject(location, found["size"], found["e_tag"] or "", modified_ns)


def split(location: str) -> tuple[str, str]:
    """Split `s3://lake/visits/a.parquet` into `s3://lake` and `visits/a.parquet`."""
    scheme, _, rest = location.partition("://")
    bucket, _, key = rest.partition("/")
    return f"{scheme}://{bucket}", key


def _library() -> Any:
    try:
        import obstore
    except ImportError as error:
        raise MissingPart(
            "Reading from object stores requires obstore. " + install_advice("accel-dask[server]")
        ) from error
    return obstore


@contextmanager
def _translated_errors(location: str) -> Iterator[None]:
    """Translate obstore's exceptions into `AccelError` subclasses."""
    exceptions = _library().exceptions
    try:
        yield
    except FileNotFoundError as error:
        if is_bucket_missing(str(error)):
            raise store_error(location, str(error)) from error
        raise SnapshotGone(f"{location} does not exist. Publish the latest snapshot.") from error
    except exceptions.PreconditionError as error:
        raise SnapshotGone(
            f"{location} was replaced or removed after the snapshot's files were listed. Publish "
            "the latest snapshot."
        ) from error
    except exceptions.BaseError as error:
        raise store_error(location, str(error)) from error
    except BaseException as error:
        # A Rust panic is not an `Exception`, and its class cannot be imported.
        if type(error).__name__ != "PanicException":
            raise
        raise ConfigError(
            f"{location}: Cannot build a request to the object store. Make sure that the "
            "endpoint, the region and the credentials contain no spaces or line breaks."
        ) from error


def _summarize(error: SourceUnavailable) -> str:
    status = _STATUS.search(str(error.__cause__))
    return f"returned {status[1].strip()}" if status else "did not respond"
