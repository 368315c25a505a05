"""Archived tables from third-party writers, with the rows that each writer reads per snapshot.

The writers run in separate environments, so this module uses only the standard library.
"""

from __future__ import annotations

import datetime as dt
import io
import json
import math
import tarfile
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any, Final

DIRECTORY: Final = Path(__file__).parent.parent / "connectors" / "tables"
_RESULTS_FILE: Final = "answers.json"


@dataclass(frozen=True, slots=True)
class ExpectedResult:
    """The rows that a table's writer reads from one snapshot."""

    table: str
    """The table's location."""
    snapshot: str
    """The snapshot ID, or an empty string for the latest snapshot."""
    columns: Sequence[str]
    rows: Sequence[Sequence[str | None]]
    """The sorted rows, with each value converted by `as_text`."""
    ref: str = ""
    """The branch or tag that was read."""


def expected_result(
    table: str, snapshot: object, columns: Sequence[str], rows: Iterable[Any], ref: str = ""
) -> ExpectedResult:
    """Return the expected result for `rows` of plain Python values."""
    strings = ([as_text(value) for value in row] for row in rows)
    return ExpectedResult(table, str(snapshot), list(columns), sorted(strings, key=repr), ref)


def as_text(value: Any) -> str | None:
    """Return a canonical string for a value, independent of the driver that produced it."""
    match value:
        case None:
            return None
        case float():  # The loader stores NaN as NULL.
            return None if math.isnan(value) else repr(value)
        case bytes() | bytearray():
            return value.hex()
        case dt.datetime(tzinfo=dt.tzinfo()):
            return value.astimezone(dt.UTC).replace(tzinfo=None).isoformat()
        case dt.datetime() | dt.date() | dt.time():
            return value.isoformat()
        case _:
            return str(value)


def write_archive(
    name: str, objects: Mapping[str, bytes], answers: Iterable[ExpectedResult]
) -> None:
    """Write the archive `name`. `objects` maps `bucket/key` to file contents."""
    encoded = json.dumps([asdict(one) for one in answers], indent=0).encode()
    with tarfile.open(DIRECTORY / f"{name}.tar.xz", "w:xz") as archive:
        for key, content in [
            (_RESULTS_FILE, encoded),
            *sorted(objects.items()),
        ]:
            entry = tarfile.TarInfo(key)
            entry.size = len(content)
            archive.addfile(entry, io.BytesIO(content))


def read_archive(name: str) -> tuple[dict[str, bytes], list[ExpectedResult]]:
    """Read an archive and return its objects by `bucket/key` and its expected results."""
    contents = dict(_contents(DIRECTORY / f"{name}.tar.xz"))
    answers = json.loads(contents.pop(_RESULTS_FILE))
    return contents, [ExpectedResult(**one) for one in answers]


def _contents(path: Path) -> Iterator[tuple[str, bytes]]:
    with tarfile.open(path) as archive:
        for entry in archive:
            content = archive.extractfile(entry)
            assert content is not None
            yield entry.name, content.read()
