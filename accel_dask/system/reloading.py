"""Reloads certificates and tokens when their files change, or when the process receives SIGHUP.

One thread per process reads the files periodically. Polling the contents works on every file
system, and also when Kubernetes replaces a Secret by switching a symbolic link. A change is applied
only after two consecutive reads agree, so a file that is still being written is not used. SIGHUP
applies a change immediately. If the new contents are invalid, the old contents stay in use.
"""

from __future__ import annotations

import logging
import math
import signal
import threading
from collections.abc import Callable, Mapping
from contextlib import suppress
from queue import Empty, SimpleQueue
from typing import Final

from accel_dask.config import TlsFiles, read_file_bytes
from accel_dask.errors import ConfigError
from accel_dask.system.pem import Pem

log = logging.getLogger(__name__)

POLL_SECONDS: Final = 5.0
_CONFIRM_SECONDS: Final = 2.0
"""The time between the read that finds a change and the read that confirms it."""

Contents = Mapping[str, bytes]
"""File contents, keyed by the name of the setting that specifies the file."""

_lock: Final = threading.Lock()
_watched: Final[dict[WatchedFiles, None]] = {}
_signals: Final[SimpleQueue[None]] = SimpleQueue()  # Its `put` is safe in a signal handler.
_thread: Final[list[threading.Thread]] = []


class WatchedFiles:
    """A group of files that are loaded together and reloaded whenever they change."""

    def __init__(
        self, name: str, files: Mapping[str, str], apply: Callable[[Contents], None]
    ) -> None:
        """Load the files and start watching them. If all paths are empty, do nothing.

        Args:
            name: A label for the files, used in logs, metrics and `status`.
            files: The file paths, keyed by setting name. Empty paths are ignored.
            apply: Validates the contents and puts them to use. If the contents are invalid, it must
                raise `ConfigError` and change nothing. Later calls come from another thread.

        Raises:
            ConfigError: If a file cannot be read, or `apply` rejects the contents.
        """
        self.name: Final = name
        self.files: Final = {setting: path for setting, path in files.items() if path}
        self.in_use: Contents = {}
        self.failure = ""
        """Why the latest reload failed, or an empty string if the current contents are in use."""
        self._apply = apply
        self._checking = threading.Lock()
        self._seen: Contents | str = {}
        """The outcome of the previous read, which is either the contents or an error message."""
        if self.files:
            self._load(self._read())
            self._seen = self.in_use
            _watch(self)

    def check(self, *, is_forced: bool = False) -> None:
        """Read the files, and apply their contents if they have changed.

        Unless the check is forced, a change is applied only if the previous check read the same
        contents.
        """
        with self._checking:
            found = self._read()
            is_stable, self._seen = found == self._seen, found
            if found == self.in_use:
                self.failure = ""
            elif is_stable or is_forced:
                try:
                    self._load(found)
                except ConfigError as error:
                    if is_forced or str(error) != self.failure:
                        log.error("The previous files stay in use. %s", error)
                    self.failure = str(error)
                else:
                    self.failure = ""
                    log.info("Reloaded %s from %s.", self.name, ", ".join(self.files.values()))

    @property
    def is_changing(self) -> bool:
        """Whether the last check read contents that are not in use."""
        return self._seen != self.in_use

    def close(self) -> None:
        """Stop watching the files, and wait for a running check to finish."""
        with _lock:
            _watched.pop(self, None)
        with self._checking:
            self._apply = lambda _: None

    def _read(self) -> Contents | str:
        try:
            return {setting: _read(path, setting) for setting, path in self.files.items()}
        except ConfigError as error:
            return str(error)

    def _load(self, found: Contents | str) -> None:
        if isinstance(found, str):
            raise ConfigError(found)
        try:
            self._apply(found)
        except ConfigError as error:
            files = ", ".join(f"{path} ({setting})" for setting, path in self.files.items())
            raise ConfigError(f"Cannot use {files}. {error}") from error
        self.in_use = found


def watch_tls(
    name: str, files: TlsFiles, apply: Callable[[Pem], None], prefix: str = ""
) -> WatchedFiles:
    """Call `apply` with the contents of `files`, now and after every change. See `WatchedFiles`.

    `prefix` is prepended to setting names such as `cert_file`. It defaults to `name` followed by a
    dot.
    """
    ca, cert, key = (f"{prefix or f'{name}.'}{part}_file" for part in ("ca", "cert", "key"))
    return WatchedFiles(
        name,
        {ca: files.ca_file, cert: files.cert_file, key: files.key_file},
        lambda found: apply(
            Pem(ca=found.get(ca, b""), cert=found.get(cert, b""), key=found.get(key, b""))
        ),
    )


class WatchedToken(WatchedFiles):
    """A secret token in a file. Calling the object returns the token, or "" if there is no file."""

    def __init__(self, setting: str, file: str) -> None:
        self._token = ""
        super().__init__(setting, {setting: file}, self._use)

    def __call__(self) -> str:
        return self._token

    def _use(self, found: Contents) -> None:
        try:
            self._token = found[self.name].decode().strip()
        except UnicodeDecodeError as error:
            raise ConfigError("The token file does not contain UTF-8 text.") from error


def watched_files() -> tuple[WatchedFiles, ...]:
    """Return all groups of files that this process watches."""
    with _lock:
        return tuple(_watched)


def reload_on_sighup() -> None:
    """Make SIGHUP reload the watched files, instead of ending the process.

    This has no effect outside the main thread, because only that thread can handle signals.
    """
    if threading.current_thread() is threading.main_thread():
        signal.signal(signal.SIGHUP, lambda *_: _signals.put(None))


def _read(path: str, setting: str) -> bytes:
    content = read_file_bytes(path, setting)
    if not content.strip():  # An empty token or CA would turn off a check.
        raise ConfigError(
            f"The file {path} ({setting}) is empty. Write the token, certificate or key to it."
        )
    return content


def _watch(files: WatchedFiles) -> None:
    with _lock:
        _watched[files] = None
        if not _thread or not _thread[0].is_alive():  # A forked child has no thread.
            _thread[:] = [threading.Thread(target=_poll, name="reload", daemon=True)]
            _thread[0].start()


def _poll() -> None:
    while True:
        is_signaled = False
        with suppress(Empty):
            is_changing = any(files.is_changing for files in watched_files())
            _signals.get(timeout=min(POLL_SECONDS, _CONFIRM_SECONDS if is_changing else math.inf))
            is_signaled = True
            log.info("Checking the certificates and tokens for changes, because of SIGHUP.")
        for files in watched_files():
            try:
                files.check(is_forced=is_signaled)
            except Exception:  # The other files must still be reloaded.
                log.exception("Could not reload %s.", files.name)
