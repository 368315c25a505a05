"""The hash chains of the audit log.

Each gateway process writes one chain for each tenant and day. A record's hash is computed from the
record and the previous record's hash. The first record has no predecessor, so its hash is computed
from the record and the name of the chain's directory. If a chain is moved to the directory of
another tenant or day, it therefore fails verification. If a key is configured, the hash is an HMAC.
"""

from __future__ import annotations

import datetime as dt
import hashlib
import hmac
import secrets
from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass, field
from itertools import groupby
from typing import Final

import pyarrow as pa

from accel_dask.config import QueryLogSettings, read_file_text
from accel_dask.errors import ConfigError
from accel_dask.model.codec import encode
from accel_dask.model.system_tables import AUDIT, HOUR_MS
from accel_dask.object_stores.sinks import Sink
from accel_dask.query_log.files import LogFile, Partition, list_files
from accel_dask.query_log.tables import Row, from_parquet, schema_of

_MIN_KEY_CHARACTERS: Final = 32


def audit_key(settings: QueryLogSettings) -> bytes:
    """Return the HMAC key for the audit log's hash chains, or empty bytes if none is configured.

    Raises:
        ConfigError: If the key cannot be read or is too short.
    """
    if not settings.audit_key_file:
        return b""
    key = read_file_text(settings.audit_key_file, "query_log.audit_key_file")
    if len(key) < _MIN_KEY_CHARACTERS:
        raise ConfigError(
            f"The key in query_log.audit_key_file has {len(key)} characters, but needs at least "
            f"{_MIN_KEY_CHARACTERS}. Create one with `openssl rand -hex 32`."
        )
    return key.encode()


def _hash(key: bytes, previous: str | None, record: Row) -> str:
    message = encode((previous, record))
    return (hmac.new(key, message, "sha256") if key else hashlib.sha256(message)).hexdigest()


class Chain:
    """A chain that is being written."""

    def __init__(self, key: bytes, partition: Partition, day: dt.date) -> None:
        self._key = key
        self._id = secrets.token_hex(8)
        self._length = 0
        self._head = f"{partition}/day={day}"

    def append(self, event: Row) -> Row:
        """Return `event` with three more columns: its chain ID, its position and its hash."""
        self._length += 1
        record = (*event, self._id, self._length)
        self._head = _hash(self._key, self._head, record)
        return (*record, self._head)


@dataclass(slots=True)
class Verification:
    """The result of `verify`."""

    records: int = 0
    heads: dict[str, tuple[int, str]] = field(default_factory=dict)
    """The position and the hash of each chain's last record, by the chain's name."""
    problems: list[str] = field(default_factory=list)


def verify(sink: Sink, key: bytes, since: dt.date = dt.date.min) -> Verification:
    """Verify the hash chains of the day `since` and of all later days.

    Raises:
        OSError, AccelError: If the sink cannot be read.
    """
    result = Verification()
    files = sorted(list_files(sink, AUDIT.name), key=lambda file: file.name)
    for (partition, day), group in groupby(files, lambda file: (file.partition, file.day)):
        if day < since:
            continue
        directory = f"{partition}/day={day}"
        found = _verify_day(sink, key, directory, group)
        if found.problems:  # A gateway may have added or deleted a file since the listing.
            current = (file for file in list_files(sink, AUDIT.name, partition) if file.day == day)
            found = _verify_day(sink, key, directory, current)
        result.records += found.records
        result.heads |= found.heads
        result.problems += found.problems
    return result


def _verify_day(sink: Sink, key: bytes, directory: str, files: Iterable[LogFile]) -> Verification:
    result, schema = Verification(), schema_of(AUDIT.stored)
    with_integer_times = schema.set(0, schema.field(0).with_type(pa.int64()))
    chains: dict[str, list[Row]] = defaultdict(list)
    for file in files:
        if not file.is_complete or (content := sink.read(file.name)) is None:
            continue
        try:
            table = from_parquet(content, schema).cast(with_integer_times)
        except (OSError, pa.ArrowException) as error:
            result.problems.append(f"The file {file.name} cannot be read: {error}")
            continue
        rows = list(zip(*(column.to_pylist() for column in table.columns), strict=True))
        # Queries select files by their names, so renaming a file would hide its records.
        if any(not 0 <= (row[0] or 0) - file.start_ms < HOUR_MS for row in rows):
            result.problems.append(f"The file {file.name} has records from another hour.")
        for row in rows:
            chains[row[-3]].append(row)
    for chain, rows in chains.items():
        rows.sort(key=lambda row: row[-2] or 0)
        result.records += len(rows)
        result.heads[f"{directory}/{chain}"] = rows[-1][-2:]
        if problem := _first_problem(key, directory, rows):
            result.problems.append(f"In chain {directory}/{chain}, {problem}.")
    return result


def _first_problem(key: bytes, previous: str, rows: list[Row]) -> str:
    for expected, row in enumerate(rows, 1):
        position = row[-2] or 0
        if position > expected:
            return f"record {expected} is missing"
        if position < expected:
            return f"record {position} occurs more than once"
        if _hash(key, previous, row[:-1]) != row[-1]:
            return f"record {position} was modified, or was written with another key"
        previous = row[-1]
    return ""
