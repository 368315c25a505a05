"""Turns batches of untyped rows into a typed table.

The types of new columns are inferred from a sample, and all values are then converted in one pass.
If a later value contradicts the sample, the extraction starts again and infers the types from all
values. The conversion fails at the first value that does not fit a declared or published type.
"""

from __future__ import annotations

import itertools
import re
import shlex
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, field
from types import MappingProxyType
from typing import Final

import pyarrow as pa
import pyarrow.compute as pc

from accel_dask.connectors.database.extract import ExtractOrder
from accel_dask.connectors.database.tables import OpenTable, ReadColumn, SampleMisleading, batch_of
from accel_dask.connectors.files.notations import DECIMAL_COMMA, DECIMAL_POINT, describe_notation
from accel_dask.connectors.files.values import (
    Converter,
    Rows,
    TextType,
    Values,
    is_stored_as_string,
)
from accel_dask.connectors.parquet.schema import declared_schema
from accel_dask.errors import ConfigError, NotAcceleratable
from accel_dask.model.names import did_you_mean, folded, quoted

SAMPLE_ROWS: Final = 100_000
"""A sample ends with the batch that reaches this number of rows."""
_SAMPLE_BATCHES: Final = 20
"""A sample also ends after this many batches, which limits the time for wide or many files."""
_BATCHES_AHEAD: Final = 4
"""The number of batches by which parsing can lead conversion, and conversion can lead writing."""
_KEPT_BATCHES: Final = 8
"""If inference has read at most this many batches, they are kept instead of being parsed again."""
_DATE_LIKE: Final = re.compile(
    r"\d{1,4}([./-])(\d{1,2}|[A-Za-z]{3})\1\d{2,4}([ T:]\d{1,2}:\d\d.{0,40})?"
    r"|[\w ,]{5,20} \d\d:\d\d:\d\d.{0,20}"
)
_NUMBER_LIKE: Final = re.compile(
    r"(?=.*\d[.,eE' ]\d)[-+]?\d+([.,' ]\d{3})*([.,]\d+)?([eE][-+]?\d+)?"
)
_TIME_LIKE: Final = re.compile(r"\d\d:\d\d")
_SHORT_INTEGER: Final = 15
"""An integer of up to this many characters fits every numeric candidate."""
_NULL_LIKE: Final = re.compile(r"[^\d,\s]{1,10}")
"""Matches a value that could stand for NULL, such as `NA` or `-`, but not a postal code."""
_NUMBERS: Final = (DECIMAL_POINT, DECIMAL_COMMA)
_STRING: Final = TextType("VARCHAR")
_NO_HINTS: Final[Mapping[str, str]] = MappingProxyType({})
_Batch = tuple[int, bool, Rows]
"""The number of rows before a batch, whether the batch is in the sample, and the batch."""


@dataclass(slots=True)
class _Candidates:
    """The types that fit all values of one column so far."""

    name: str
    kinds: list[TextType] = field(default_factory=list)
    first_value: str | None = None
    has_comma: bool = False
    outlier: tuple[int, str, str] | None = None
    """The last value that ruled out a likely type, such as `n/a` in a column of integers.

    The tuple contains the value's row number, the type that was ruled out, and a description of the
    value.
    """
    outlier_value: str = ""

    def add(self, rows: Rows, offset: int, converter: Converter) -> None:
        """Remove the types that do not fit the batch `rows`.

        `offset` is the number of rows in the earlier batches.
        """
        values = rows.values(self.name)
        count = len(values.strings) - values.strings.null_count
        if not count:
            return
        is_first = self.first_value is None
        if is_first:
            self.first_value = str(pc.drop_null(values.strings)[0].as_py()).strip()
            self.kinds = converter.candidates(values, self.first_value)
        for kind in tuple(self.kinds):
            converted = converter.convert(values, kind, is_declared=False)
            index = values.first_rejected(converted)
            if index is None and kind == TextType("BIGINT") and self._has_only_numbers(values):
                return
            if index is None:
                if kind.notation == DECIMAL_COMMA and not self.has_comma:
                    self.has_comma = pc.any(pc.match_substring(values.strings, ",")).as_py()
                continue
            was_best = kind == self.kinds[0]
            self.kinds.remove(kind)
            was_likely = not is_first or 2 * (len(converted) - converted.null_count) >= count
            is_later = self.outlier is None or offset + index > self.outlier[0]
            if was_best and was_likely and is_later and kind.name not in {"JSON", "BLOB"}:
                self.outlier = (offset + index, kind.name, rows.describe(self.name, index))
                self.outlier_value = values.strings[index].as_py() or ""

    def _has_only_numbers(self, integers: Values) -> bool:
        """Return whether no candidate remains that a batch of integers could rule out."""
        names = {kind.name for kind in self.kinds}
        longest = pc.max(pc.binary_length(integers.strings)).as_py()
        return names <= {"BIGINT", "DOUBLE", "VARCHAR"} and longest <= _SHORT_INTEGER

    @property
    def notations(self) -> list[str]:
        return list(dict.fromkeys(kind.notation for kind in self.kinds if kind.notation))

    @property
    def is_undecided(self) -> bool:
        """Whether there are no values yet, or only ambiguous ones such as 1,234 or 01/02/2025."""
        if not self.kinds or not self.kinds[0].notation:
            return self.first_value is None
        # Without a comma, a value such as 192.168.100.200 need not be a number.
        return len(self.notations) > 1 or (self.notations == [DECIMAL_COMMA] and not self.has_comma)

    def choose(self, hint: str, *, has_decimal_commas: bool) -> tuple[TextType, str]:
        """Return the type and a notice about it. The type's name is empty if no type fits.

        Args:
            has_decimal_commas: Whether another column has decimal commas, so that 1.234 could be an
                integer.
        """
        if TextType(hint) in self.kinds or (hint and self.first_value is None):
            return TextType(hint), ""
        if self.first_value is None:
            return _STRING, "The column has no values, so its type is VARCHAR. See --schema."
        kind = next(iter(self.kinds), TextType(""))
        may_be_grouped = kind == TextType("DOUBLE") and DECIMAL_COMMA in self.notations
        if self.is_undecided or (has_decimal_commas and may_be_grouped):
            is_number = self.notations[0] in _NUMBERS
            settings = map(describe_notation, _NUMBERS if is_number else self.notations)
            return _STRING, (
                "The values are loaded as strings, because their notation is ambiguous. To "
                f"convert them, set the option {' or '.join(settings)}."
            )
        if self.outlier and (kind.name in {"VARCHAR", "JSON"} or self.outlier[0] >= SAMPLE_ROWS):
            _, likely, value = self.outlier
            if likely != kind.name:
                return kind, f"The type is {kind.name} rather than {likely} because of {value}."
        strings = f"Values such as {self.first_value!r} are loaded as strings."
        if kind == _STRING and _DATE_LIKE.fullmatch(self.first_value):
            return kind, (
                f"{strings} If they are dates, set the option date_format or timestamp_format, "
                "such as date_format=%d/%m/%Y."
            )
        if kind == _STRING and _NUMBER_LIKE.fullmatch(self.first_value[:100]):
            return kind, (
                f"{strings} If they are numbers, declare the type with --schema, or set the "
                "options 'decimal' and 'thousands'."
            )
        if kind == _STRING and _TIME_LIKE.fullmatch(self.first_value):
            return kind, f"{strings} If they are times of day, declare the type TIME with --schema."
        return kind, ""


@contextmanager
def typed_table(
    order: ExtractOrder,
    batches: Callable[[], Iterable[Rows]],
    *,
    is_sparse: bool = False,
    hints: Mapping[str, str] = _NO_HINTS,
) -> Iterator[OpenTable]:
    """Open the rows of `batches` as a table. `batches` is called once for each pass.

    Args:
        is_sparse: Whether batches can have different columns.
        hints: The preferred types of columns. A hint is used only if all values fit it.

    Raises:
        ConfigError: If an option is invalid or names a column that does not exist.
        NotAcceleratable: If a value does not fit the type of its column.
        SampleMisleading: If `order.trusts_sample` is set, and a later row contradicts the sample.
    """
    with closing(Converter(order.dataset.source.option)) as converter, ExitStack() as threads:
        yield _Table(order, batches, converter, threads, is_sparse=is_sparse).open(hints)


class _Table:
    def __init__(
        self,
        order: ExtractOrder,
        batches: Callable[[], Iterable[Rows]],
        converter: Converter,
        threads: ExitStack,
        *,
        is_sparse: bool,
    ) -> None:
        self._order, self._all_batches, self._converter = order, batches, converter
        self._threads, self._is_sparse = threads, is_sparse
        dataset = order.dataset
        self._schema = declared_schema(
            str(dataset.dataset_id), dataset.source.option("schema") or ""
        )
        self._declared = {folded(name): TextType(kind) for name, kind in self._schema.items()}
        self._inferred = {
            name: TextType.parse(kind)
            for name, kind in order.inferred
            if folded(name) not in self._declared
        }
        self._sampled_rows = 0
        """The number of rows after which a preview stopped, or 0 if it read all rows."""
        self._guessed: set[str] = set()
        """The columns whose types were inferred from only some of their values."""
        self._surveyed: Iterator[_Batch] | None = None
        """All batches, if the pass that `_survey` has begun can be continued."""

    def open(self, hints: Mapping[str, str]) -> OpenTable:
        names, candidates = self._survey()
        notices = {}
        present = set(map(folded, names))
        for name in (name for name in self._schema if folded(name) not in present):
            hint = did_you_mean(name, names) or f". Available columns: {', '.join(names)}."
            if not self._is_sparse:
                raise ConfigError(
                    f"The 'schema' option lists {name!r}, which is not a column{hint}"
                )
            names.append(name)
            notices[name] = f"The 'schema' option lists this key, but no row has it{hint}"
        best = (found.kinds[0] for found in candidates.values() if found.has_comma and found.kinds)
        has_commas = any(
            kind.notation == DECIMAL_COMMA for kind in (*best, *self._inferred.values())
        )
        for name, found in candidates.items():
            choice = found.choose(hints.get(name, ""), has_decimal_commas=has_commas)
            self._inferred[name], notices[name] = choice
            if notices[name]:
                notices[name] += self._null_advice(found.outlier_value)
        sample = (
            f"The types were inferred from the first {self._sampled_rows:,} rows. The first "
            "publish infers them from all rows."
        )
        return OpenTable(
            tuple(self._column(name, notices.get(name, "")) for name in names),
            self._read,
            notices=(
                *self._notation_notices(),
                *((sample,) if self._sampled_rows and candidates else ()),
            ),
            inferred=tuple(
                (name, kind) for name in names if (kind := str(self._inferred.get(name, "")))
            ),
            has_row_order=True,
        )

    def _notation_notices(self) -> Iterator[str]:
        columns: dict[str, list[str]] = {}
        for name, kind in self._inferred.items():
            if kind.notation:
                columns.setdefault(describe_notation(kind.notation), []).append(name)
        for setting, names in columns.items():
            yield f"{', '.join(names)}: The values are read as with {setting}."

    def _null_advice(self, value: str) -> str:
        """Return a sentence on how to load `value` as NULL, if it looks like a missing value."""
        dataset = self._order.dataset
        if dataset.source.connector != "csv" or not _NULL_LIKE.fullmatch(value):
            return ""
        listed = ",".join(filter(None, (dataset.source.option("null_values"), value)))
        setting = shlex.quote(f"null_values={listed}")
        return (
            f" If this value means NULL, pass `--option {setting}`. For an existing dataset, run "
            f"`accel-dask dataset set {dataset.dataset_id} option.{setting}` and publish it again."
        )

    def _batches(self) -> Iterator[_Batch]:
        """Yield each batch. A preview gets only the sample."""
        offset = 0
        for number, rows in enumerate(self._all_batches()):
            is_sample = offset < SAMPLE_ROWS and number < _SAMPLE_BATCHES
            if self._order.is_empty and not is_sample:
                self._sampled_rows = offset
                return
            yield offset, is_sample, rows
            offset += rows.count

    def _survey(self) -> tuple[list[str], dict[str, _Candidates]]:
        """Return the names of all columns, and the possible types of the new columns."""
        names = dict.fromkeys(self._inferred if self._is_sparse else ())
        candidates: dict[str, _Candidates] = {}
        batches, latest = self._ahead("parse", self._batches()), deque[_Batch](maxlen=_KEPT_BATCHES)
        count = 0
        for count, (offset, is_sample, rows) in enumerate(batches, 1):  # noqa: B007 - used below
            latest.append((offset, is_sample, rows))
            if self._order.trusts_sample and not is_sample:
                self._guessed |= {n for n, found in candidates.items() if not found.is_undecided}
                is_missing = not self._declared.keys() <= set(map(folded, names))
                if len(self._guessed) == len(candidates) and not is_missing:
                    break
            for name in rows.columns:
                names[name] = None
                if not self._type_of(name) and name not in self._guessed:
                    candidates.setdefault(name, _Candidates(name)).add(
                        rows, offset, self._converter
                    )
            if not candidates and not self._is_sparse:
                break
        if count == len(latest):
            self._surveyed = itertools.chain((latest.popleft() for _ in range(count)), batches)
        return list(names), candidates

    def _type_of(self, name: str) -> TextType | None:
        return self._declared.get(folded(name)) or self._inferred.get(name)

    def _column(self, name: str, notice: str) -> ReadColumn:
        kind = (self._type_of(name) or TextType("")).name
        if not kind:
            why = "has both binary strings and other values; cast it in a --query"
            return ReadColumn(name, pa.null(), "", why)
        served = kind if is_stored_as_string(kind) else ""
        arrow_type = self._converter.arrow_type(kind)
        return ReadColumn(name, arrow_type, "", notice=notice, served_type=served)

    def _read(self, columns: Sequence[ReadColumn], is_empty: bool) -> Iterator[pa.RecordBatch]:
        parsed, self._surveyed = self._surveyed or self._ahead("parse", self._batches()), None
        # A preview also converts its sample, to report a wrong declaration early.
        for batch in self._ahead("convert", (self._batch(rows, columns) for *_, rows in parsed)):
            if not is_empty:
                yield batch

    def _ahead[T](self, name: str, items: Iterator[T]) -> Iterator[T]:
        """Yield `items`, which a new thread computes in advance."""
        thread = ThreadPoolExecutor(1, name)
        self._threads.callback(thread.shutdown, cancel_futures=True)
        ahead = deque(thread.submit(next, items, None) for _ in range(_BATCHES_AHEAD))
        while (item := ahead.popleft().result()) is not None:
            ahead.append(thread.submit(next, items, None))
            yield item

    def _batch(self, rows: Rows, columns: Sequence[ReadColumn]) -> pa.RecordBatch:
        if self._order.trusts_sample and not all(map(self._type_of, rows.columns)):
            raise SampleMisleading
        # The types of omitted columns are stored too, so they must fit all values.
        for name in self._guessed.difference(column.name for column in columns):
            self._converted(rows, name)
        return batch_of(columns, [self._converted(rows, column.name) for column in columns])

    def _converted(self, rows: Rows, name: str) -> pa.Array:
        kind, values = self._type_of(name), rows.values(name)
        assert kind is not None
        is_declared = folded(name) in self._declared
        converted = self._converter.convert(values, kind, is_declared=is_declared)
        index = values.first_rejected(converted)
        if index is None:
            return converted
        if name in self._guessed:
            raise SampleMisleading
        origin = "declared" if is_declared else "inferred by an earlier publish"
        dataset = self._order.dataset
        remedy = (
            " If the value means NULL, list it in option.null_values."
            if dataset.source.connector == "csv"
            else ""
        )
        raise NotAcceleratable(
            f"Column {name!r} contains {rows.describe(name, index)}, which does not fit the type "
            f"{kind.name}. That type was {origin}. Correct the value, or declare another type in "
            f"option.schema, such as '{quoted(name)} VARCHAR'.{remedy}"
        )
