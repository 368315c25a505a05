"""Objects of any store, read by ranges. The one module that knows the client library.

A read may name the version that it wants: the store itself then refuses a replaced object, so that
what is read in many parts is never of two.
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

from accel_dask.errors import ConfigError, MissingPart, SnapshotGone, SourceUnavailable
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
_LOOK_SECONDS: Final = 15
"""For who waits to hear that an address is wrong."""
_UNTOLD_TIME: Final = timedelta(minutes=10)
"""After so long, credentials that do not say when they are over are asked for again."""
_LINK_TIME: Final = timedelta(hours=12)
_BACKOFF: Final = Backoff(0.1, 15.0)
_STATUS: Final = re.compile(r"status code: (\d+[ \w]*)")
_BODY_ATTEMPTS: Final = 4
"""For answers that end too early: the library repeats requests, and not what comes after them."""

ProgressCallback = Callable[[int, str], None]
"""Takes the bytes that were read, and what a reader waits for; empty: it gets on."""


@dataclass(frozen=True, slots=True)
class ListedObject:
    """An object as its store lists it."""

    location: str
    size_bytes: int
    version: str
    """Its ETag: another content has another one."""
    modified_ns: int


class Objects:
    """Reads objects, of one source's stores. Safe to use from several threads."""

    def __init__(
        self,
        options: Mapping[str, str],
        renew: Callable[[], Mapping[str, str]] | None = None,
        tell: ProgressCallback | None = None,
    ) -> None:
        """
        Args:
            options: as `STORAGE_OPTIONS`, secrets resolved; what is not there is the environment's.
            renew: gives more of them, with credentials that last for a while.
            tell: is told how reading gets on.
        """
        self._options = options
        self._renew = renew
        self._tell = tell
        self._read_bytes = 0
        self._lock = threading.Lock()
        self._stores: dict[str, Any] = {}

    def list(self, location: str) -> Iterator[ListedObject]:
        """All objects below `location`, a "directory", and that of its very name.

        Raises:
            ConfigError: there is no such bucket, or it is not for us.
            SourceUnavailable: the store did not answer.
        """
        root, key = split(location)
        with _reading(location):
            store = self._store(root)
            for batch in _library().list(store, prefix=key or None):
                for found in batch:
                    yield _listed(f"{root}/{found['path']}", found)

    def head(self, location: str) -> ListedObject | None:
        """The object as it is now; None: there is none."""
        root, key = split(location)
        with _reading(location):
            try:
                found = _library().head(self._store(root), key)
            except FileNotFoundError:
                return None
        return _listed(location, found)

    def read(
        self, location: str, start: int, end: int, version: str = ""
    ) -> tuple[memoryview, str]:
        """Bytes `start` to `end` (not included) of an object, and its version.

        Args:
            version: that it must have; empty: any.

        Raises:
            SnapshotGone: it is not there, is shorter, or has another version by now.
            ConfigError, SourceUnavailable: as `list`.
        """
        root, key = split(location)
        options = {"range": (start, end)} | ({"if_match": version} if version else {})
        deadline = time.monotonic() + _RETRY_SECONDS * _BODY_ATTEMPTS
        attempt = 0
        while True:
            attempt += 1
            try:
                with _reading(location):
                    answer = self._store(root).get(key, options=options)
                    content = memoryview(answer.bytes())
                if len(content) != end - start and end <= answer.meta["size"]:
                    raise SourceUnavailable(
                        f"{location}: its store sends less than it was asked for"
                    )
            except SourceUnavailable as error:
                is_last = self._tell is None and attempt == _BODY_ATTEMPTS
                if is_last or time.monotonic() > deadline:
                    raise
                if self._tell is not None:
                    self._tell(self._read_bytes, f"{root} {_in_short(error)}, try {attempt + 1}")
                    time.sleep(_BACKOFF.delay(attempt))
                continue
            if self._tell is not None:
                with self._lock:
                    self._read_bytes += len(content)
                self._tell(self._read_bytes, "")
            if answer.meta["size"] < end:
                raise SnapshotGone(
                    f"{location} has {answer.meta['size']} bytes, and {end} are expected: it was "
                    "replaced; publish the newest snapshot"
                )
            return content, answer.meta["e_tag"] or ""

    def begin(self, location: str, size: int) -> tuple[memoryview, int]:
        """At most the first `size` bytes of an object, and how many it has. Errors: as `read`."""
        root, key = split(location)
        with _reading(location):
            answer = self._store(root).get(key, options={"range": (0, size)})
            return memoryview(answer.bytes()), int(answer.meta["size"])

    def write(self, location: str, content: bytes) -> None:
        """
        Raises:
            ConfigError, SourceUnavailable: as `list`.
        """
        root, key = split(location)
        with _reading(location):
            _library().put(self._store(root), key, content)

    def delete(self, locations: Sequence[str]) -> None:
        """Remove objects of one bucket, as far as they are there. Errors: as `write`."""
        if locations:
            root, keys = split(locations[0])[0], [split(location)[1] for location in locations]
            with _reading(root), suppress(FileNotFoundError):
                _library().delete(self._store(root), keys)

    def links(self, locations: Iterable[str]) -> Mapping[str, str]:
        """URLs that open these objects without credentials, for some hours at most.

        Raises:
            ConfigError, SourceUnavailable: there are no credentials that can sign.
        """
        urls: dict[str, str] = {}
        by_root: dict[str, list[str]] = {}
        for location in locations:
            by_root.setdefault(split(location)[0], []).append(location)
        for root, found in by_root.items():
            keys = [split(location)[1] for location in found]
            with _reading(root):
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
        handed_out = self._renew() if self._renew is not None else {}
        return connection(root, {**self._options, **handed_out})

    def _open(self, root: str) -> Any:
        reached = self._connection(root)
        more: dict[str, Any] = {}
        renew = partial(self._connection, root) if self._renew else None
        if reached.signer is not None:
            from accel_dask.object_stores.remote_signing import SignedStore

            return SignedStore(root, reached, reached.signer, renew)
        if reached.needs_profile:
            more["credential_provider"] = profile_credentials()
        elif reached.credential is not None:
            more["credential_provider"] = _Credential(reached.credential, renew)
        return _library().store.from_url(
            _known_scheme(root),
            config=dict(reached.config),
            client_options={
                "allow_http": reached.allows_http,
                "connect_timeout": timedelta(seconds=_CONNECT_SECONDS),
                "timeout": timedelta(seconds=_REQUEST_SECONDS),
            },
            retry_config={
                # Who is told of retries wants to know of all but the shortest.
                "max_retries": _RETRIES if self._tell is None else 2,
                "retry_timeout": timedelta(
                    seconds=_LOOK_SECONDS if self._tell is None else _RETRY_SECONDS
                ),
            },
            **more,
        )


class _Credential:
    """What options have or a catalog hands out, for the client library, which asks again when it is
    over."""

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
            raise SourceUnavailable("the catalog hands out no credentials any more")
        return {**known, "expires_at": known["expires_at"] or datetime.now(UTC) + _UNTOLD_TIME}


def _known_scheme(root: str) -> str:
    """The library does not know the older schemes, which tables of Hive have."""
    return re.sub("^s3n:", "s3:", re.sub("^wasb", "abfs", root))


def _listed(location: str, found: Mapping[str, Any]) -> ListedObject:
    modified_ns = round(found["last_modified"].timestamp() * 1e6) * 1000
    return ListedObject(location, found["size"], found["e_tag"] or "", modified_ns)


def split(location: str) -> tuple[str, str]:
    """`s3://lake/visits/a.parquet` as `s3://lake` and `visits/a.parquet`."""
    scheme, _, rest = location.partition("://")
    bucket, _, key = rest.partition("/")
    return f"{scheme}://{bucket}", key


def _library() -> Any:
    try:
        import obstore
    except ImportError as error:
        raise MissingPart(
            'object stores are read by obstore: pip install "accel-dask[server]"'
        ) from error
    return obstore


@contextmanager
def _reading(location: str) -> Iterator[None]:
    """The library's errors as ours."""
    exceptions = _library().exceptions
    try:
        yield
    except FileNotFoundError as error:
        if is_bucket_missing(str(error)):
            raise store_error(location, str(error)) from error
        raise SnapshotGone(
            f"{location} is not there (any more); publish the newest snapshot"
        ) from error
    except exceptions.PreconditionError as error:
        raise SnapshotGone(
            f"{location} was replaced or removed since it was planned; publish the newest snapshot"
        ) from error
    except exceptions.BaseError as error:
        raise store_error(location, str(error)) from error
    except BaseException as error:
        # Rust's panics are no `Exception`, and their class cannot be imported.
        if type(error).__name__ != "PanicException":
            raise
        raise ConfigError(
            f"{location}: no request can be made of its address, region and credentials; look for "
            "blanks and line breaks in them"
        ) from error


def _in_short(error: SourceUnavailable) -> str:
    answered = _STATUS.search(str(error.__cause__))
    return f"answers {answered[1].strip()}" if answered else "does not answer"
