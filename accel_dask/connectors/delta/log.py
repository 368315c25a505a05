"""Reads the files of a Delta Lake log directly, because `deltalake` rejects some valid tables.

The library has these limitations:

- It parses `commitInfo` strictly, although that field is free-form.
- It fails if the checkpoint named in `_last_checkpoint` is missing.
- It rejects a whole table if one column has an unknown type.
- It rejects a whole table because of some collations, such as the default one.
- It misreads some escaped characters.

This module therefore reads commit times itself. It also writes a corrected local copy of the log
for the library to open.
"""

from __future__ import annotations

import json
import re
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import lru_cache
from pathlib import Path
from typing import Any, Final
from urllib.parse import unquote

import pyarrow as pa
import pyarrow.parquet as pq
from deltalake.exceptions import DeltaError
from deltalake.schema import Schema
from pyarrow.fs import FileSelector, FileSystem

from accel_dask.model.datasets.spark_schema import COLLATIONS, RENAMED_COLLATIONS

ORIGINAL_TYPE: Final = "accel.originalType"
"""The metadata key that stores a field's original type.

The corrected copy of a log replaces unknown types with `void`, and records them under this key.
"""
_LOG: Final = "_delta_log"
_COMMIT: Final = re.compile(r"(\d{20})\.json")
_CHECKPOINT: Final = re.compile(
    r"(\d{20})\.checkpoint(?:\.\d{10}\.(\d{10})|\.[0-9a-f-]{36})?\.(?:parquet|json)"
)
_TYPE_FEATURES: Final = re.compile(r"(geospatial|collations|userDefinedType)(-\w+)?")
"""Matches the table features whose only effect is to allow additional column types.

These features do not affect how columns of other types are read.
"""
_SURROGATE: Final = re.compile(rb"\\ud[89ab]", re.IGNORECASE)
_LAST_MILLISECOND: Final = 2**63 // 10**6
"""The largest valid commit time, in milliseconds.

A larger value would overflow when converted to nanoseconds, and is presumably in another unit.
"""
_REQUESTS: Final = 8


class DeltaLog:
    """The transaction log of a Delta Lake table.

    `files` is a file system whose root is the table's directory. All methods can raise `OSError`
    and the errors of `deltalake` and `pyarrow`.
    """

    def __init__(self, files: FileSystem) -> None:
        self._files = files

    def versions(self) -> tuple[int, ...]:
        """Return the versions that have a commit file, newest first."""
        commits = map(_COMMIT.fullmatch, self._names())
        return tuple(sorted((int(commit[1]) for commit in commits if commit), reverse=True))

    def commit_times(self, versions: Sequence[int]) -> tuple[int, ...]:
        """Return the Unix time of each commit in milliseconds, or 0 if its file is missing."""
        with ThreadPoolExecutor(_REQUESTS) as pool:
            return tuple(pool.map(self._commit_time, versions))

    def copy(self, directory: Path, version: int | None) -> None:
        """Write a corrected copy of the log to `directory`, for `deltalake` to read.

        The copy contains the files that are needed to open `version`. None means the latest
        version.
        """
        target = directory / _LOG
        (target / "_sidecars").mkdir(parents=True)

        def copy_file(name: str) -> Iterable[str]:
            corrected = _corrected_json if name.endswith(".json") else _corrected_parquet
            content, sidecars = corrected(self._read(name))
            (target / name).write_bytes(content)
            return sidecars

        with ThreadPoolExecutor(_REQUESTS) as pool:
            copied = pool.map(copy_file, _segment(self._names(), version))
            for path in {path for sidecars in copied for path in sidecars}:
                name = f"_sidecars/{unquote(path).rpartition('/')[2]}"
                (target / name).write_bytes(self._read(name))

    def _names(self) -> list[str]:
        listed = self._files.get_file_info(FileSelector(_LOG, allow_not_found=True))
        return [info.base_name for info in listed]

    def _read(self, name: str) -> bytes:
        with self._files.open_input_file(f"{_LOG}/{name}") as file:
            return bytes(file.read())

    def _commit_time(self, version: int) -> int:
        name = f"{version:020}.json"
        try:
            lines = self._read(name).splitlines()
        except FileNotFoundError:  # only a checkpoint of this version is left
            return 0
        for line in lines:
            info = _action(line).get("commitInfo") if b'"commitInfo"' in line else None
            for key in ("inCommitTimestamp", "timestamp"):
                time = info.get(key) if isinstance(info, dict) else None
                if isinstance(time, int) and 0 <= time <= _LAST_MILLISECOND:
                    return time
        return int(self._files.get_file_info(f"{_LOG}/{name}").mtime_ns or 0) // 10**6


def _segment(names: Iterable[str], version: int | None) -> list[str]:
    """Return the names of the log files that are needed to open `version`.

    The list starts from the last complete checkpoint at or before `version`. It contains that
    checkpoint's files and the commit files that follow the checkpoint.
    """
    matches = (_COMMIT.fullmatch(name) or _CHECKPOINT.fullmatch(name) for name in sorted(names))
    files = [match for match in matches if match and (version is None or int(match[1]) <= version)]
    checkpoints = [match for match in files if match.re is _CHECKPOINT]
    parts = Counter(match.groups() for match in checkpoints)
    complete = [match for match in checkpoints if parts[match.groups()] >= int(match[2] or 1)]
    start = complete[-1][1] if complete else ""
    if files and not complete and int(files[0][1]) > 0:
        raise DeltaError(
            f"the commits before version {int(files[0][1])} are missing, and no complete "
            "checkpoint replaces them; restore the checkpoint file"
        )
    return [
        *(match[0] for match in complete if match[1] == start),
        *(match[0] for match in files if match.re is _COMMIT and match[1] >= start),
    ]


def _action(line: bytes) -> dict[str, Any]:
    """Parse one line of a commit file.

    Return an empty dictionary for a corrupt line. `deltalake` reports the error later.
    """
    try:
        action = json.loads(line)
    except ValueError:
        return {}
    return action if isinstance(action, dict) else {}


def _corrected_json(content: bytes) -> tuple[bytes, list[str]]:
    """Rewrite a JSON commit or checkpoint file so that `deltalake` can read it.

    Return the new content and the paths of the referenced sidecar files.
    """
    lines, sidecars = [], []
    for line in content.splitlines():
        action = _action(line)
        if "sidecar" in action:
            sidecars.append(action["sidecar"]["path"])
        changed = {key: fix(action[key]) for key, fix in _CORRECTIONS.items() if action.get(key)}
        is_rewritten = changed or (action and _SURROGATE.search(line))
        lines.append(_unescaped(action | changed) if is_rewritten else line)
    return b"\n".join(lines), sidecars


def _unescaped(value: Any) -> bytes:
    """Encode `value` as UTF-8 JSON without escaping non-ASCII characters.

    Unpaired surrogates are still escaped, because UTF-8 cannot encode them.
    """
    return json.dumps(value, ensure_ascii=False).encode(errors="backslashreplace")


def _corrected_parquet(content: bytes) -> tuple[bytes, list[str]]:
    """Rewrite a Parquet checkpoint file so that `deltalake` can read it.

    Return the new content and the paths of the referenced sidecar files.
    """
    table = pq.read_table(pa.BufferReader(content), coerce_int96_timestamp_unit="us")
    for key, fix in _CORRECTIONS.items():
        if (index := table.schema.get_field_index(key)) >= 0:
            values = [action and fix(action) for action in table[key].to_pylist()]
            table = table.set_column(index, table.field(key), pa.array(values, table[key].type))
    sidecars = table["sidecar"].drop_null().to_pylist() if "sidecar" in table.column_names else ()
    buffer = pa.BufferOutputStream()
    pq.write_table(table, buffer)
    return buffer.getvalue().to_pybytes(), [sidecar["path"] for sidecar in sidecars]


def _corrected_protocol(protocol: dict[str, Any]) -> dict[str, Any]:
    return protocol | {
        key: [name for name in protocol[key] if not _TYPE_FEATURES.fullmatch(name)]
        for key in ("readerFeatures", "writerFeatures")
        if protocol.get(key)
    }


def _corrected_metadata(metadata: dict[str, Any]) -> dict[str, Any]:
    try:
        schema = _corrected_type(json.loads(metadata["schemaString"]), [])
    except ValueError, TypeError, KeyError:  # the library reports a damaged schema
        return metadata
    return metadata | {"schemaString": _unescaped(schema).decode()}


_CORRECTIONS: Final[Mapping[str, Callable[[dict[str, Any]], dict[str, Any]]]] = {
    "protocol": _corrected_protocol,
    "metaData": _corrected_metadata,
}


def _corrected_type(kind: Any, replaced: list[str]) -> Any:
    """Replace every unknown type within the Delta Lake type `kind` with `void`.

    Return the resulting type. The name of each unknown type is appended to `replaced`.
    """
    if isinstance(kind, str) and _is_known(kind):
        return kind
    if isinstance(kind, str) or kind["type"] not in {"struct", "array", "map"}:
        replaced.append(kind if isinstance(kind, str) else kind.get("class") or kind["type"])
        return "void"
    if kind["type"] == "struct":
        return kind | {"fields": list(map(_corrected_field, kind["fields"]))}
    parts = (key for key in ("elementType", "keyType", "valueType") if key in kind)
    return kind | {key: _corrected_type(kind[key], replaced) for key in parts}


def _corrected_field(field: dict[str, Any]) -> dict[str, Any]:
    replaced: list[str] = []
    corrected = field | {"type": _corrected_type(field["type"], replaced)}
    metadata = dict(field.get("metadata") or {})
    if COLLATIONS in metadata:
        metadata[RENAMED_COLLATIONS] = metadata.pop(COLLATIONS)
    if replaced:
        metadata[ORIGINAL_TYPE], corrected["nullable"] = replaced[0], True
    return corrected | {"metadata": metadata}


@lru_cache(maxsize=256)
def _is_known(kind: str) -> bool:
    field = {"name": "c", "type": kind, "nullable": True, "metadata": {}}
    try:
        Schema.from_json(json.dumps({"type": "struct", "fields": [field]}))
    except ValueError, DeltaError:
        return False
    return True
