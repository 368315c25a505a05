"""A PyIceberg FileIO for table metadata.

Metadata is read with the same library and credentials as data files. PyIceberg's own file systems
are not used, because each has different options, dependencies and errors.
"""

from __future__ import annotations

import io
from collections.abc import Sequence
from pathlib import Path
from types import MappingProxyType
from typing import Final

from pyiceberg.io import PY_IO_IMPL, FileIO, InputFile, OutputFile
from pyiceberg.io.pyarrow import PyArrowFileIO
from pyiceberg.typedef import Properties

from accel_dask.errors import NotAcceleratable, SnapshotGone
from accel_dask.object_stores.objects import Objects
from accel_dask.object_stores.options import is_remote, scheme_of
from accel_dask.object_stores.ranged import RangedFile


class ObjectsFileIO(FileIO):
    """A FileIO that uses `Objects` for object stores, and `PyArrowFileIO` for local files."""

    def __init__(self, properties: Properties) -> None:
        if region := properties.get("client.region"):  # some catalogs set only this property
            properties = {"s3.region": region} | properties
        super().__init__(properties)
        self._objects = Objects({n: v for n, v in properties.items() if isinstance(v, str)})
        self._local = PyArrowFileIO(properties)

    def new_input(self, location: str) -> InputFile:
        if is_remote(location):
            return _Object(location, self._objects)
        if scheme_of(location) not in {"", "file"}:
            raise NotAcceleratable(
                f"{location} has an unsupported scheme. Supported object stores use s3://, "
                "gs:// or abfss://."
            )
        return self._local.new_input(location)

    def new_output(self, location: str) -> OutputFile:
        if is_remote(location):
            return _Object(location, self._objects)
        return self._local.new_output(location)

    def names_in(self, directory: str) -> Sequence[str]:
        """Return the names of the files in `directory`. A missing directory has no files."""
        if is_remote(directory):
            return [found.location.rpartition("/")[2] for found in self._objects.list(directory)]
        path = Path(directory.removeprefix("file://"))
        return [file.name for file in path.iterdir()] if path.is_dir() else []

    def delete(self, location: str | InputFile | OutputFile) -> None:
        path = location if isinstance(location, str) else location.location
        if is_remote(path):
            self._objects.delete([path])
        else:
            self._local.delete(location)


FILE_IO: Final = MappingProxyType({PY_IO_IMPL: f"{__name__}.{ObjectsFileIO.__name__}"})
"""The property that makes PyIceberg use `ObjectsFileIO`."""


_FIRST_BYTES: Final = 256 * 1024
"""The number of bytes to fetch when a file is opened. Most metadata files are smaller than this."""


class _Object(InputFile, OutputFile):
    def __init__(self, location: str, objects: Objects) -> None:
        super().__init__(location)
        self._objects = objects

    def __len__(self) -> int:
        found = self._objects.head(self.location)
        if found is None:
            raise FileNotFoundError(self.location)
        return found.size_bytes

    def exists(self) -> bool:
        return self._objects.head(self.location) is not None

    def open(self, seekable: bool = True) -> RangedFile:  # noqa: ARG002
        try:
            first, size = self._objects.begin(self.location, _FIRST_BYTES)
        except SnapshotGone as error:
            raise FileNotFoundError(self.location) from error

        def read(start: int, end: int) -> bytes:
            known = bytes(first[start:end])
            if end <= len(first):
                return known
            return known + self._objects.read(self.location, start + len(known), end)[0]

        return RangedFile(read, size)

    def to_input_file(self) -> InputFile:
        return self

    def create(self, overwrite: bool = False) -> _Upload:
        if not overwrite and self.exists():
            raise FileExistsError(self.location)
        return _Upload(self.location, self._objects)


class _Upload(io.BytesIO):
    """A buffer that is uploaded when it is closed."""

    def __init__(self, location: str, objects: Objects) -> None:
        super().__init__()
        self._location = location
        self._objects = objects

    def close(self) -> None:
        if not self.closed:
            self._objects.write(self._location, self.getvalue())
        super().close()
