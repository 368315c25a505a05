"""Detects the dialect, the title lines and the header of a CSV file from its first lines.

Detection never makes a malformed file valid by ignoring its quotes or by skipping rows after the
header. Such a file gets its most likely dialect, and the parser then reports the malformed line.
"""

from __future__ import annotations

import itertools
import re
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final, NamedTuple

from accel_dask.connectors.files.csv_dialect import LINE, Dialect, Record

_DELIMITERS: Final = ",\t;|"
_SAMPLE_RECORDS: Final = 300
_SAMPLE_FIELDS: Final = 2000
_LEAST_RECORDS: Final = 30
"""The number of records to sample even if they have more than `_SAMPLE_FIELDS` fields."""
_MAX_METADATA_RECORDS: Final = 30
"""More records than this above a header are more likely a table than metadata."""
_EXCEL_HINT: Final = re.compile(r'"?sep=([^\r\n"\'\\])"?[,;\t]*(?:\r\n?|\n)', re.IGNORECASE)
_SINGLE_QUOTED: Final = re.compile(
    r"(?:^|[,\t;|]) *'[^\r\n]{0,200}' *(?:[,\t;|\r]|$)", re.MULTILINE
)
_SUSPECT: Final = re.compile(r"""[\t;|]|,(?! )|^ *'.*' *$|" *$""")
"""Matches an unquoted field that another dialect would split or unquote."""
_MISSING: Final = frozenset({"", "na", "n/a", "nan", "null", "none", "-", "--", "?", ".", r"\n"})
_KINDS: Final = re.compile(
    r"(?P<address>https?://\S+|[\w.+-]+@[\w-]+\.[\w.-]+|\d+\.\d+\.\d+\.\d+)"
    r"|(?P<number>[-+]?[$€£]?(?:\d+(?:[.,]\d{3})*(?:[.,]\d*)?|[.,]\d+)(?:e[-+]?\d+)?%?|-?inf)"
    r"|(?P<time>(?:\d{1,4}[-/.](?:\d\d?|[a-z]{3})[-/.]\d{1,4}\b|\d\d?:\d\d\b)[-+:., \dtzapmucg]*"
    r"|\d{4}-\d\d-\d\dt.*)"
    r"|(?P<boolean>true|false)"
)
"""The kinds of value that are unlikely to be column names."""
_LONGEST_KIND: Final = 200
_YEAR: Final = re.compile(r"(?:19|20)\d\d")


@dataclass(frozen=True, slots=True, kw_only=True)
class Given:
    """What is known about a file before it is read."""

    characters: Mapping[str, str]
    """The fields of `Dialect` that options set."""
    skip: int | None = None
    has_header: bool | None = None
    nulls: frozenset[str] = frozenset()
    columns: frozenset[str] = frozenset()
    """The column names of an earlier file or publish."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Layout:
    """Where the table in a file starts, and how it is written."""

    dialect: Dialect
    skipped: int
    """The number of lines before the header, or before the first row if there is no header."""
    width: int
    """The number of fields in each row."""
    header: tuple[str, ...] | None
    is_header_certain: bool
    is_header_short: bool
    """Whether the rows end with an empty field for which the header has no name."""


class _Row(NamedTuple):
    record: Record
    fields: list[str]
    """The fields with their quotes. The list is empty if the record is malformed."""


def detect(text: str, given: Given) -> Layout | None:
    """Return the layout of the file that starts with `text`, or None if `text` has no record."""
    characters = dict(given.characters)
    if hint := _EXCEL_HINT.match(text):
        characters.setdefault("delimiter", hint[1])
    skip = int(hint is not None) if given.skip is None else given.skip
    text = text[offset_of_line(text, skip) :]
    samples = {dialect: _sample(dialect, text) for dialect in _dialects(text, characters)}
    dialect = max(samples, key=lambda one: _score(one, samples[one]))
    rows = samples[dialect]
    if not rows:
        return None
    width = _usual_width(rows)
    if given.skip is None:
        rows = rows[_count_titles(dialect, rows, width, given) :]
    widths = {len(row.fields) for row in rows if _is_comment(row)}
    if widths and width not in widths and "comment" not in characters and not _is_comment(rows[0]):
        dialect = replace(dialect, comment="#")
    first, *others = (_values(dialect, row) for row in rows if row is rows[0] or row.fields)
    others = [values for values in others if len(values) == width]
    has_header, is_certain = _has_header(first, others, given)
    # Some programs end each row with a delimiter, but not the header, or the reverse.
    is_short = has_header and 0 < len(first) == width - 1 and not any(row[-1] for row in others)
    if is_short:
        first.append("")
    elif has_header and len(first) == width + 1 and not first[-1]:
        first.pop()
    before = dialect.with_literal_escapes(text)[: rows[0].record.start]
    return Layout(
        dialect=dialect,
        skipped=skip + len(LINE.findall(before)),
        width=len(first),
        header=tuple(first) if has_header else None,
        is_header_certain=is_certain,
        is_header_short=is_short,
    )


def offset_of_line(text: str, skipped: int) -> int:
    """Return the length of the first `skipped` lines of `text`."""
    return sum(len(line[0]) for line in itertools.islice(LINE.finditer(text), skipped))


def _dialects(text: str, characters: Mapping[str, str]) -> Iterator[Dialect]:
    """Yield the dialects that are worth trying. The earlier one is chosen if two fit equally."""
    quotes = ['"']
    if 2 * len(_SINGLE_QUOTED.findall(text)) >= len(LINE.findall(text)):
        quotes.append("'")
    absent = [one for one in _DELIMITERS if one not in text]
    delimiters = [one for one in _DELIMITERS if one not in absent[1:]]
    for delimiter, quote in itertools.product(delimiters, quotes):
        dialect = replace(Dialect(delimiter, quote), **characters)
        yield dialect
        if "escape" not in characters and dialect.quote and f"\\{dialect.quote}" in text:
            yield replace(dialect, escape="\\")


def _sample(dialect: Dialect, text: str) -> list[_Row]:
    text = dialect.with_literal_escapes(text)
    rows: list[_Row] = []
    count = 0
    for record in dialect.records(text):
        if len(rows) >= _SAMPLE_RECORDS or (
            count >= _SAMPLE_FIELDS and len(rows) >= _LEAST_RECORDS
        ):
            break
        if record.is_blank:
            continue
        rows.append(_Row(record, dialect.fields(record.text) if record.is_valid else []))
        count += len(rows[-1].fields)
        if not record.is_valid and dialect.is_unfinished(text, record.start):
            break
    return rows


def _is_comment(row: _Row) -> bool:
    return row.record.text.startswith("#")


def _without_comments(rows: Sequence[_Row]) -> Sequence[_Row]:
    return [row for row in rows if not _is_comment(row)] or rows


def _usual_width(rows: Sequence[_Row]) -> int:
    """Return the most frequent number of fields, preferring several fields to one."""
    counts = Counter(len(row.fields) for row in _without_comments(rows) if row.fields)
    last = len(rows[-1].fields) if rows else 0
    if (
        last > 1
        and counts[last] > 1
        and all(len(row.fields) < last for row in rows[: -counts[last]])
    ):
        return last  # The table is shorter than the text above it.
    return max(counts, key=lambda width: (counts[width], width > 1, width == last), default=1)


def _score(dialect: Dialect, rows: Sequence[_Row]) -> tuple[bool, float, float, int]:
    """Return a key that is greater for the dialect that makes `rows` more like a table."""
    width, rows = _usual_width(rows), _without_comments(rows)
    regular = [row.fields for row in rows if len(row.fields) == width]
    if not regular:
        return False, 0, -1, 0
    fields = [field for row in regular[:_LEAST_RECORDS] for field in row if field] or [""]
    # A header with a comma announces several columns, even if the rows lack them.
    is_table = width > 1 or (len(rows[0].fields) > 1 and "," in rows[0].record.text)
    suspicion = sum(_suspicion(field, dialect.quote) for field in fields) / len(fields)
    return is_table, len(regular) / len(rows), -suspicion, width


def _suspicion(field: str, quote: str) -> float:
    """Return how strongly `field` suggests that the dialect is wrong, from 0 to 1."""
    if (quote and field.startswith(quote)) or _kind(field) == "number":
        return 0
    return 1 if _SUSPECT.search(field) else 0.5 * ("," in field)


def _values(dialect: Dialect, row: _Row) -> list[str]:
    return [dialect.value(field).strip() for field in row.fields]


def _count_titles(dialect: Dialect, rows: Sequence[_Row], width: int, given: Given) -> int:
    """Return the number of records above the table, such as titles, comments and metadata."""
    table = [_values(dialect, row) for row in rows]

    def is_header(index: int) -> bool:
        if any(_kind(value) and not _YEAR.fullmatch(value) for value in table[index]):
            return False  # It is more likely a row with an outlier, such as `1,unknown`.
        below = [values for values in table[index + 1 :] if len(values) == width]
        is_header, is_certain = _has_header(table[index], below, replace(given, has_header=None))
        return is_header and is_certain and 2 * sum(map(bool, table[index])) > width

    def is_title(index: int) -> bool:
        values = table[index]
        if _is_comment(rows[index]):
            return len(values) != width and (width > 1 or index + 1 < len(rows))
        return len(values) == 1 < width and not _kind(values[0])

    def may_be_title(index: int) -> bool:
        # A spreadsheet pads its titles to the width of the table.
        is_padded = width > 1 and sum(map(bool, table[index])) <= max(1, width // 4)
        return len(table[index]) != width or is_padded or _is_comment(rows[index])

    indexes = range(len(rows))
    certain = next(itertools.filterfalse(is_title, indexes), 0)
    possible = next(itertools.filterfalse(may_be_title, indexes), 0)
    # A malformed record can be the real header, and must be reported.
    is_valid = all(row.fields or _is_comment(row) for row in rows[:possible])
    if certain < possible <= certain + _MAX_METADATA_RECORDS and is_valid and is_header(possible):
        return possible
    return certain


def _kind(value: str) -> str:
    found = _KINDS.fullmatch(value.strip().lower()) if len(value) <= _LONGEST_KIND else None
    return (found.lastgroup or "") if found else ""


def _has_header(
    first: Sequence[str], others: Sequence[Sequence[str]], given: Given
) -> tuple[bool, bool]:
    """Return whether `first` is the header of the rows `others`, and whether that is certain."""
    if given.has_header is not None:
        return given.has_header, True
    if any(first) and given.columns.issuperset(filter(None, first)):
        return True, True
    unlike = mostly_unlike = 0
    alike: list[str] = []
    for name, *column in itertools.zip_longest(first, *others, fillvalue=""):
        if name.lower() in _MISSING or name in given.nulls:
            continue
        values = [one for one in column if one.lower() not in _MISSING and one not in given.nulls]
        kinds = Counter(map(_kind, values or [name]))
        kind, count = kinds.most_common(1)[0]
        years = sum(bool(_YEAR.fullmatch(value)) for value in values)
        is_year = bool(others and _YEAR.fullmatch(name)) and 2 * years <= len(values)
        if kind and _kind(name) == kind:
            alike.append("year" if is_year else kind)
        elif kind and _kind(name) not in kinds:
            unlike += 1
        elif kind and count > 0.8 * len(values):
            mostly_unlike += 1
    if unlike or mostly_unlike > len(alike) or (len(alike) > 1 and set(alike) == {"year"}):
        return True, unlike >= max(1, len(alike))
    is_numbered = given.columns.issuperset(f"column{n}" for n in range(1, len(first) + 1))
    return not alike and not is_numbered, False
