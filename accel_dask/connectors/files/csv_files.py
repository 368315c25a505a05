"""Parses CSV files.

Python's parser is used because it rejects malformed quoting and lets us count physical lines.
"""

from __future__ import annotations

import csv
import itertools
from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Final

import pyarrow as pa
import pyarrow.compute as pc

from accel_dask.connectors.files.text_files import MAX_LINE_CHARACTERS, Lines, TextSource
from accel_dask.connectors.files.values import Rows, Values
from accel_dask.errors import ConfigError
from accel_dask.model.counted import counted
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.names import folded

_DELIMITERS: Final = ",\t;|"


class CsvSource(TextSource):
    """The CSV files at one path."""

    def __init__(self, dataset: Dataset) -> None:
        super().__init__(dataset)
        self._delimiter = self._character("delimiter", {"": "", "tab": "\t", r"\t": "\t"})
        self._quote = self._character("quote", {"": '"', "none": ""})
        header = self._option("header").lower() or "true"
        if header not in {"true", "false"}:
            raise ConfigError(
                f"{dataset.dataset_id}: The 'header' option must be 'true' or 'false', not "
                f"{header!r}. To name the columns, use the option 'names'."
            )
        self._has_header = header == "true"
        self._nulls = pa.array(["", *self._option("null_values").split(",")])

    def _character(self, option: str, named: dict[str, str]) -> str:
        text = self._option(option)
        if text not in named and (len(text) != 1 or text in "\r\n"):
            raise ConfigError(
                f"{self.dataset.dataset_id}: The {option!r} option must be one character or the "
                f"word {list(named)[1]!r}, not {text!r}."
            )
        return named.get(text, text)

    def parse(self, lines: Lines) -> Iterator[Rows]:
        records = self._records(lines)
        first = next(((number, fields) for number, fields in records if fields), None)
        if first is None:
            raise lines.error("The file has only blank lines. Remove the file.", 1)
        names = self._names(first[1], lines)
        batch: list[list[str]] = []
        positions: list[int] = []
        for number, fields in records if self._has_header else itertools.chain([first], records):
            if not fields and len(names) > 1:
                continue  # With only one column, a blank line is a NULL.
            if fields and len(fields) != len(names):
                raise lines.error(
                    f"The row has {counted(len(fields), 'field')} instead of {len(names)}. "
                    "Correct the row, or check the 'delimiter' and 'quote' options.",
                    number,
                )
            batch.append(fields or [""])
            positions.append(number)
            if lines.ends_batch():
                yield lines.rows(positions, self._columns(names, batch))
                batch, positions = [], []
        yield lines.rows(positions, self._columns(names, batch))

    def _records(self, lines: Lines) -> Iterator[tuple[int, list[str]]]:
        """Yield the fields of each record, with the number of the line on which it starts."""
        csv.field_size_limit(MAX_LINE_CHARACTERS)
        remaining = iter(lines)
        start = next((text for text in remaining if text.strip("\r\n")), "")
        number = lines.number
        reader = csv.reader(
            itertools.chain([start], remaining),
            delimiter=self._delimiter or self._default_delimiter(lines.path, start),
            quotechar=self._quote or None,
            quoting=csv.QUOTE_MINIMAL if self._quote else csv.QUOTE_NONE,
            strict=True,
        )
        try:
            for fields in reader:
                yield number, fields
                number = lines.number + 1
        except csv.Error as error:
            raise lines.error(
                f"A quoted field is not closed correctly ({error}). Inside a quoted field, write "
                "each quote character twice. If the file does not quote fields, set the option "
                "quote=none.",
                number,
            ) from error

    def _default_delimiter(self, path: str, first_line: str) -> str:
        if path.lower().endswith((".tsv", ".tsv.gz")):
            return "\t"
        if not self._has_header:
            return ","
        unquoted = "".join(first_line.split(self._quote)[::2]) if self._quote else first_line
        return next((character for character in _DELIMITERS if character in unquoted), ",")

    def _names(self, first: Sequence[str], lines: Lines) -> list[str]:
        given = list(first) if self._has_header else [""] * len(first)
        if option := self._option("names"):
            given = [name.strip() for name in option.split(",")]
            if len(given) != len(first):
                raise lines.error(
                    f"The row has {counted(len(first), 'field')}, but the option 'names' has "
                    f"{len(given)}. List one name for each field."
                )
        names = [name or f"column{number}" for number, name in enumerate(given, 1)]
        name, count = Counter(map(folded, names)).most_common(1)[0]
        if count > 1:
            raise lines.error(
                f"Several columns are named {name!r}. Rename them with the 'names' option. If the "
                "file has no header, set the option header=false."
            )
        return names

    def _columns(self, names: Sequence[str], batch: Sequence[Sequence[str]]) -> dict[str, Values]:
        columns = {}
        for index, name in enumerate(names):
            strings = pa.array([fields[index] for fields in batch], pa.string())
            columns[name] = Values.fields(pc.if_else(pc.is_in(strings, self._nulls), None, strings))
        return columns
