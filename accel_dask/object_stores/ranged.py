"""A file object that is backed by range reads."""

from __future__ import annotations

import io
import threading
from collections.abc import Callable


class RangedFile(io.RawIOBase):
    """A read-only file of `size` bytes. It calls `read(start, end)` to fetch its content.

    Each thread has its own file position, because DuckDB's threads read one file at the same time.
    """

    def __init__(self, read: Callable[[int, int], bytes], size: int) -> None:
        super().__init__()
        self._read = read
        self._size = size
        self._local = threading.local()

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def tell(self) -> int:
        return int(getattr(self._local, "offset", 0))

    def seek(self, offset: int, whence: int = io.SEEK_SET) -> int:
        base = {io.SEEK_SET: 0, io.SEEK_CUR: self.tell(), io.SEEK_END: self._size}[whence]
        self._local.offset = base + offset
        return self.tell()

    def read(self, size: int = -1) -> bytes:
        start = self.tell()
        end = self._size if size < 0 else min(start + size, self._size)
        if end <= start:
            return b""
        content = self._read(start, end)
        self._local.offset = end
        return content
