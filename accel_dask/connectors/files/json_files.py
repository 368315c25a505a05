"""Parses files that have one JSON object per line.

The parser is msgspec, because DuckDB and Arrow convert numbers to floats, which loses digits.
"""

from __future__ import annotations

import io
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final

import msgspec

from accel_dask.connectors.files.text_files import TextFile, TextSource
from accel_dask.connectors.files.values import Form, Rows, Values

_OBJECT: Final = msgspec.json.Decoder(dict[str, msgspec.Raw])
"""Leaves the values unparsed, so that numbers keep all their digits."""
_STRING: Final = msgspec.json.Decoder(str)
_NULL: Final = (None, Form.LITERAL)
_MAX_KEYS: Final = 2000
_STRING_OR_NON_FINITE: Final = re.compile(r'"[^"\\]*(?:\\.[^"\\]*)*"?|NaN|Infinity')
_INFINITY: Final = "9e99999"
_STANDARD: Final = {"NaN": "null", "Infinity": _INFINITY}
"""The standard JSON for the words that Python's `json` module writes for some floats."""

_Cell = tuple[str | None, Form]


class JsonLinesSource(TextSource):
    """The JSON lines files at one path."""

    is_sparse = True

    def parse(self, file: TextFile) -> Iterator[Rows]:
        keys: dict[str, object] = {}
        for block in file.blocks():
            batch: list[dict[str, _Cell]] = []
            positions: list[int] = []
            for number, line in enumerate(io.StringIO(block.text, newline=""), block.line):
                if line.isspace():
                    continue
                try:
                    row = _row(line)
                except (msgspec.DecodeError, RecursionError) as error:
                    raise file.error(
                        f"The line is not a JSON object ({error}). Write one complete object on "
                        "each line. To convert a JSON array, run: jq -c '.[]'",
                        number,
                    ) from error
                keys.update(row)
                if len(keys) > _MAX_KEYS:
                    raise file.error(
                        f"The objects have more than {_MAX_KEYS:,} different keys, and each key "
                        "would be a column. Put the keys that differ from line to line inside one "
                        "nested object, which becomes a single column.",
                        number,
                    )
                batch.append(row)
                positions.append(number)
            yield file.rows(len(batch), positions.__getitem__, _columns(keys, batch))


def _row(line: str) -> dict[str, _Cell]:
    try:
        members = _OBJECT.decode(line)
    except msgspec.DecodeError:
        standard = _STRING_OR_NON_FINITE.sub(lambda found: _STANDARD.get(found[0], found[0]), line)
        members = _OBJECT.decode(standard)
    return {key: _cell(raw) for key, raw in members.items()}


def _cell(raw: msgspec.Raw) -> _Cell:
    text = bytes(raw).decode()
    if text[0] == '"':
        return _STRING.decode(text), Form.STRING
    if text == "null":
        return _NULL
    if text[0] in "[{":
        return text, Form.NESTED
    return text.replace(_INFINITY, "Infinity") if text.lstrip(
        "-"
    ) == _INFINITY else text, Form.LITERAL


def _columns(keys: Iterable[str], batch: Sequence[Mapping[str, _Cell]]) -> dict[str, Values]:
    return {key: Values.of([row.get(key, _NULL) for row in batch]) for key in keys}
