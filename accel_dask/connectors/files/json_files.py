"""Parses files that have one JSON object per line."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final

import msgspec

from accel_dask.connectors.files.text_files import Lines, TextSource
from accel_dask.connectors.files.values import Form, Rows, Values

_OBJECT: Final = msgspec.json.Decoder(dict[str, msgspec.Raw])
"""Leaves the values unparsed, so that numbers keep all their digits."""
_STRING: Final = msgspec.json.Decoder(str)
_NULL: Final = (None, Form.LITERAL)
_MAX_KEYS: Final = 2000

_Cell = tuple[str | None, Form]


class JsonLinesSource(TextSource):
    """The JSON lines files at one path."""

    is_sparse = True

    def parse(self, lines: Lines) -> Iterator[Rows]:
        batch: list[dict[str, _Cell]] = []
        positions: list[int] = []
        keys: dict[str, object] = {}
        for line in lines:
            if line.isspace():
                continue
            try:
                row = {key: _cell(raw) for key, raw in _OBJECT.decode(line).items()}
            except (msgspec.DecodeError, RecursionError) as error:
                raise lines.error(
                    f"The line is not a JSON object ({error}). Write one complete object on each "
                    "line. To convert a JSON array, run: jq -c '.[]'"
                ) from error
            keys.update(row)
            if len(keys) > _MAX_KEYS:
                raise lines.error(
                    f"The objects have more than {_MAX_KEYS:,} different keys, and each key would "
                    "be a column. Put the keys that differ from line to line inside one nested "
                    "object, which becomes a single column."
                )
            batch.append(row)
            positions.append(lines.number)
            if lines.ends_batch():
                yield lines.rows(positions, _columns(keys, batch))
                batch, positions = [], []
        yield lines.rows(positions, _columns(keys, batch))


def _cell(raw: msgspec.Raw) -> _Cell:
    text = bytes(raw).decode()
    if text[0] == '"':
        return _STRING.decode(text), Form.STRING
    if text == "null":
        return _NULL
    return text, Form.NESTED if text[0] in "[{" else Form.LITERAL


def _columns(keys: Iterable[str], batch: Sequence[Mapping[str, _Cell]]) -> dict[str, Values]:
    return {key: Values.of([row.get(key, _NULL) for row in batch]) for key in keys}
