"""Tables with columns of types that pyiceberg cannot parse, such as `variant`: it refuses the whole
table for one of them. Here such a column has the type `unknown`, and the others can be read."""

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
"""What pyiceberg raises at metadata that it does not understand."""
_WORDS: Final = re.compile(r'"(?:type|element|key|value)"\s*:\s*"([^"]*)"')
"""All types of columns, and a few words more."""
_OTHER_WORDS: Final = frozenset({"struct", "list", "map", "branch", "tag"})


_METADATA: Final = ".metadata.json"
_ENDINGS: Final = (_METADATA, ".gz.metadata.json")
_NUMBERED: Final = re.compile(r"v(\d+)(\.gz)?\.metadata\.json")


def newest_metadata(location: str, files: Mapping[str, str]) -> str:
    """The metadata file at `location`, or the newest one of the table whose directory it is. Most
    writers note which one that is, after they have written it; ClickHouse and others do not.

    Args:
        files: properties by which files are reached.

    Raises:
        ConfigError: it is not such a directory, or its catalog alone knows the newest one.
    """
    if location.endswith(_METADATA):
        return location
    directory = f"{location.rstrip('/')}/metadata"
    io = load_file_io(dict(files), directory)
    try:
        with io.new_input(f"{directory}/version-hint.text").open() as hint:
            told = hint.read().decode().strip()
    except FileNotFoundError as error:
        version = _last_version(io, directory)
        if version is None:
            raise ConfigError(
                f"{location} has no version-hint.text that names its newest metadata; if a catalog "
                "keeps the table, give --table and --catalog-uri, else name a *.metadata.json"
            ) from error
        told = str(version)
    if not told.isdecimal():
        return f"{directory}/{told.removesuffix(_METADATA)}{_METADATA}"

    def find(version: int) -> str | None:
        names = (f"{directory}/v{version}{ending}" for ending in _ENDINGS)
        return next((name for name in names if io.new_input(name).exists()), None)

    version = int(told)
    newest = find(version)
    while later := find(version + 1):
        version, newest = version + 1, later
    return newest or f"{directory}/v{version}{_METADATA}"


def _last_version(io: FileIO, directory: str) -> int | None:
    """The last of the metadata files in `directory`, if they are numbered as those of tables
    without a catalog are."""
    there = io.names_in(directory) if isinstance(io, ObjectsFileIO) else ()
    numbered = map(_NUMBERED.fullmatch, there)
    return max((int(name[1]) for name in numbered if name), default=None)


def load_or_read(
    load: Callable[[], Table], location: str | None, name: str, files: Mapping[str, str]
) -> Table:
    """The table as `load` gives it; where that fails at a type, read from its metadata file at
    `location`, and then not to be changed: its metadata would be written without the type.
    `files`: properties by which files are reached."""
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
    """A table's metadata, or a catalog's answer that has it, with `unknown` for types that cannot
    be parsed; None: there are none."""
    if all(map(_is_known, set(_WORDS.findall(text)) - _OTHER_WORDS)):
        return None  # nearly always, and at a fraction of what parsing costs
    answer = json.loads(text)
    metadata = answer.get("metadata", answer)
    schemas = [*metadata.get("schemas", ()), *filter(None, [metadata.get("schema")])]
    replaced = [_replace(schema) for schema in schemas]
    return json.dumps(answer) if any(replaced) else None


def _replace(kind: dict[str, Any]) -> bool:
    """Replace what is below a struct, list or map; whether there was anything."""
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
