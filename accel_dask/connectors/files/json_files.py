"""Parses files that have one JSON object per line.

The parser is msgspec, because DuckDB and Arrow convert numbers to floats, which loses digits.
"""

from __future__ import annotations

import io
import re
from collections.abc import Iterator, Sequence
from typing import Final

import msgspec
import pyarrow as pa
import pyarrow.compute as pc

from accel_dask.connectors.files.text_files import TextFile, TextSource
from accel_dask.connectors.files.values import Form, Rows, Values

_OBJECT: Final = msgspec.json.Decoder(dict[str, msgspec.Raw])
"""Leaves the values unparsed, so that numbers keep all their digits."""
_STRINGS: Final = msgspec.json.Decoder(list[str])
_MAX_KEYS: Final = 2000
_STRING_OR_NON_FINITE: Final = re.compile(r'"[^"\\]*(?:\\.[^"\\]*)*"?|NaN|Infinity')
_INFINITY: Final = "9e99999"
_STANDARD: Final = {"NaN": "null", "Infinity": _INFINITY}
"""The standard JSON for the words that Python's `json` module writes for some floats."""
_SPECIAL: Final = {"null": None, _INFINITY: "Infinity", f"-{_INFINITY}": "-Infinity"}

_Row = dict[str, msgspec.Raw]


class JsonLinesSource(TextSource):
    """The JSON lines files at one path."""

    is_sparse = True

    def parse(self, file: TextFile) -> Iterator[Rows]:
        keys: dict[str, object] = {}
        for block in file.blocks():
            batch: list[_Row] = []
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
            columns = {key: _column(key, batch) for key in keys}
            yield file.rows(len(batch), positions.__getitem__, columns)


def _row(line: str) -> _Row:
    try:
        return _OBJECT.decode(line)
    except msgspec.DecodeError:
        standard = _STRING_OR_NON_FINITE.sub(lambda found: _STANDARD.get(found[0], found[0]), line)
        return _OBJECT.decode(standard)


def _column(key: str, batch: Sequence[_Row]) -> Values:
    """Return the values of `key`. Arrow examines them, because Python would take far longer."""
    joined = b"\0".join([row.get(key, b"null") for row in batch]).decode()  # JSON has no NUL.
    written = pc.split_pattern(pa.scalar(joined, pa.string()), "\0").values[: len(batch)]
    is_string = pc.starts_with(written, '"')
    is_nested = pc.or_(pc.starts_with(written, "["), pc.starts_with(written, "{"))
    strings = pc.if_else(is_string, pc.utf8_slice_codeunits(written, 1, -1), written)
    if "\\" in joined:
        has_escape = pc.and_(is_string, pc.match_substring(written, "\\"))
        escaped = _STRINGS.decode(f"[{','.join(written.filter(has_escape).to_pylist())}]")
        strings = pc.replace_with_mask(strings, has_escape, pa.array(escaped, pa.string()))
    for text, value in _SPECIAL.items():
        if text in joined:
            strings = pc.if_else(pc.equal(written, text), pa.scalar(value, pa.string()), strings)
    others = pc.if_else(is_nested, int(Form.NESTED), int(Form.LITERAL))
    return Values(strings, pc.if_else(is_string, int(Form.STRING), others).cast(pa.int8()))
