"""Locates metadata files, and works around column types that PyIceberg cannot parse.

PyIceberg rejects a whole table if one column has such a type, for example `variant`. This module
replaces the type with `unknown`, so that the other columns can be read.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Mapping
from functools import lru_cache
from typing import Any, Final

from pyiceberg.catalog.noop import NoopCatalog
from pyiceberg.exceptions import ValidationError
from pyiceberg.io import FileIO, load_file_io
from pyiceberg.serializers import Compressor
from pyiceberg.table import StaticTable, Table
from pyiceberg.table.metadata import TableMetadataUtil
from pyiceberg.types import NestedField

from accel_dask.connectors.iceberg.file_io import ObjectsFileIO
from accel_dask.errors import ConfigError

UNPARSABLE: Final = (ValueError, ValidationError)
"""The exceptions that PyIceberg raises for metadata that it cannot parse."""
_WORDS: Final = re.compile(r'"(?:type|element|key|value)"\s*:\s*"([^"]*)"')
"""Matches every column type in a metadata file. Group 1 is the type's name.

The pattern also captures the words in `_OTHER_WORDS`, such as `branch`. Callers must ignore them.
"""
_OTHER_WORDS: Final = frozenset({"struct", "list", "map", "branch", "tag"})


_METADATA: Final = ".metadata.json"
_ENDINGS: Final = (_METADATA, ".gz.metadata.json")
_NUMBERED: Final = re.compile(r"v(\d+)(\.gz)?\.metadata\.json")


def newest_metadata(location: str, files: Mapping[str, str]) -> str:
    """Return the path of the table's latest metadata file. `location` is the table's directory.

    If `location` is itself a metadata file, it is returned unchanged. The search starts at the
    version in `version-hint.text`. Later versions can exist, because ClickHouse and some other
    writers do not update that file.

    Args:
        files: The FileIO properties.

    Raises:
        ConfigError: If `location` is not a table directory, or if the latest file cannot be
            determined without the table's catalog.
    """
    if location.endswith(_METADATA):
        return location
    directory = f"{location.rstrip('/')}/metadata"
    io = load_file_io(dict(files), directory)
    try:
        with io.new_input(f"{directory}/version-hint.text").open() as hint:
            hinted = hint.read().decode().strip()
    except FileNotFoundError as error:
        version = _last_version(io, directory)
        if version is None:
            raise ConfigError(
                f"Cannot find the latest metadata file, because {location} has no "
                "version-hint.text. If the table is in a catalog, use --table and "
                "--catalog-uri, or run `accel-dask open` on the catalog's SQLite file. Otherwise "
                "specify a *.metadata.json file."
            ) from error
        hinted = str(version)
    if not hinted.isdecimal():
        return f"{directory}/{hinted.removesuffix(_METADATA)}{_METADATA}"

    def find(version: int) -> str | None:
        names = (f"{directory}/v{version}{ending}" for ending in _ENDINGS)
        return next((name for name in names if io.new_input(name).exists()), None)

    version = int(hinted)
    newest = find(version)
    while later := find(version + 1):
        version, newest = version + 1, later
    return newest or f"{directory}/v{version}{_METADATA}"


def _last_version(io: FileIO, directory: str) -> int | None:
    """Return the highest N among the files named `vN.metadata.json` in `directory`.

    Return None if there are no such files.
    """
    names = io.names_in(directory) if isinstance(io, ObjectsFileIO) else ()
    numbered = map(_NUMBERED.fullmatch, names)
    return max((int(name[1]) for name in numbered if name), default=None)


def load_or_read(
    load: Callable[[], Table], location: str | None, name: str, files: Mapping[str, str]
) -> Table:
    """Return the table from `load`, with a workaround for unparsable column types.

    If PyIceberg cannot parse a type, the metadata file at `location` is read directly and the type
    is replaced with `unknown`. The table is then read-only, because a commit would lose the
    original type. `files` contains the FileIO properties.
    """
    try:
        return load()
    except UNPARSABLE:
        if location is None:
            raise
        io = load_file_io(dict(files), location)
        with io.new_input(location).open() as file:
            compressor = Compressor.get_compressor(location)
            text = compressor.stream_decompressor(file).read().decode()
        known = with_known_types(text)
        if known is None:
            raise
        return StaticTable(
            identifier=tuple(name.split(".")),
            metadata_location=location,
            metadata=TableMetadataUtil.parse_raw(known),
            io=io,
            catalog=NoopCatalog("static-table"),
        )


def with_known_types(text: str) -> str | None:
    """Replace unparsable types with `unknown` in the JSON `text`.

    The text is table metadata or a catalog's response. Return None if all types can be parsed.
    """
    if all(map(_is_known, set(_WORDS.findall(text)) - _OTHER_WORDS)):
        return None  # the common case, and much cheaper than parsing
    document = json.loads(text)
    metadata = document.get("metadata", document)
    schemas = [*metadata.get("schemas", ()), *filter(None, [metadata.get("schema")])]
    replaced = [_replace(schema) for schema in schemas]
    return json.dumps(document) if any(replaced) else None


def _replace(kind: dict[str, Any]) -> bool:
    """Replace the unparsable types within a nested type, and return whether there were any."""
    parts = [_replace_at(field, "type") for field in kind.get("fields", ())]
    parts += [_replace_at(kind, key) for key in ("element", "key", "value") if key in kind]
    return any(parts)


def _replace_at(holder: dict[str, Any], key: str) -> bool:
    kind = holder[key]
    if isinstance(kind, dict):
        return _replace(kind)
    if _is_known(kind):
        return False
    holder[key] = "unknown"
    return True


@lru_cache(maxsize=1024)
def _is_known(kind: str) -> bool:
    try:
        NestedField(field_id=1, name="c", field_type=kind, required=False)
    except UNPARSABLE:
        return False
    return True
