"""Turns batches of untyped rows into a typed table.

A first pass infers the types of new columns from all their values. A second pass converts the
values, and fails at the first value that does not fit the type of its column.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from types import MappingProxyType
from typing import Final

import pyarrow as pa
import pyarrow.compute as pc

from accel_dask.connectors.database.extract import ExtractOrder
from accel_dask.connectors.database.tables import OpenTable, ReadColumn, batch_of
from accel_dask.connectors.files.values import (
    INFERRED_TYPES,
    Converter,
    Rows,
    is_stored_as_string,
)
from accel_dask.connectors.parquet.schema import declared_schema
from accel_dask.errors import ConfigError, NotAcceleratable
from accel_dask.model.names import did_you_mean, folded, quoted

SAMPLE_ROWS: Final = 100_000
"""A preview stops after the batch that reaches this number of rows."""
_SAMPLE_BATCHES: Final = 20
"""A preview also stops after this many batches, which limits the time for wide or many files."""
_LOCAL_DATE: Final = re.compile(r"\d{1,4}([./-])\d{1,2}\1\d{2,4}( \d{1,2}:\d\d.*)?")
_NULL_LIKE: Final = re.compile(r"[^\d,\s]{1,10}")
"""Matches a value that could stand for NULL, such as `NA` or `-`, but not a postal code."""
_NO_HINTS: Final[Mapping[str, str]] = MappingProxyType({})


@dataclass(slots=True)
class _Candidates:
    """The types that fit all values of one column so far."""

    name: str
    kinds: list[str] = field(default_factory=lambda: list(INFERRED_TYPES))
    first_value: str | None = None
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
            self.first_value = pc.drop_null(values.strings)[0].as_py()
        for kind in tuple(self.kinds):
            converted = converter.convert(values, kind, is_declared=False)
            index = values.first_rejected(converted)
            if index is None:
                continue
            self.kinds.remove(kind)
            was_likely = not is_first or 2 * (len(converted) - converted.null_count) >= count
            is_later = self.outlier is None or offset + index > self.outlier[0]
            if was_likely and is_later and kind not in {"JSON", "BLOB"}:
                self.outlier = (offset + index, kind, rows.describe(self.name, index))
                self.outlier_value = values.strings[index].as_py() or ""

    def choose(self, hint: str) -> tuple[str, str]:
        """Return the type and a notice about it. The type is empty if no type fits."""
        if hint in self.kinds:
            return hint, ""
        if self.first_value is None:
            return "VARCHAR", "The column has no values, so its type is VARCHAR. See --schema."
        kind = next(iter(self.kinds), "")
        if self.outlier and (kind in {"VARCHAR", "JSON"} or self.outlier[0] >= SAMPLE_ROWS):
            _, likely, value = self.outlier
            return kind, f"The type is {kind} rather than {likely} because of {value}."
        if kind == "VARCHAR" and _LOCAL_DATE.fullmatch(self.first_value):
            return kind, (
                f"Values such as {self.first_value!r} are loaded as strings. If they are dates, "
                "set the option date_format or timestamp_format, such as date_format=%d/%m/%Y."
            )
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
    """
    option = order.dataset.source.option
    converter = Converter(option("date_format") or "", option("timestamp_format") or "")
    with closing(converter):
        yield _Table(order, batches, converter).open(hints, is_sparse=is_sparse)


class _Table:
    def __init__(
        self, order: ExtractOrder, batches: Callable[[], Iterable[Rows]], converter: Converter
    ) -> None:
        self._order, self._all_batches, self._converter = order, batches, converter
        dataset = order.dataset
        self._schema = declared_schema(
            str(dataset.dataset_id), dataset.source.option("schema") or ""
        )
        self._declared = {folded(name): kind for name, kind in self._schema.items()}
        self._inferred = {n: kind for n, kind in order.inferred if folded(n) not in self._declared}
        self._sampled_rows = 0
        """The number of rows after which a preview stopped, or 0 if it read all rows."""

    def open(self, hints: Mapping[str, str], *, is_sparse: bool) -> OpenTable:
        names, candidates = self._survey(is_sparse=is_sparse)
        notices = {}
        present = set(map(folded, names))
        for name in (name for name in self._schema if folded(name) not in present):
            hint = did_you_mean(name, names) or f". Available columns: {', '.join(names)}."
            if not is_sparse:
                raise ConfigError(
                    f"The 'schema' option lists {name!r}, which is not a column{hint}"
                )
            names.append(name)
            notices[name] = f"The 'schema' option lists this key, but no row has it{hint}"
        for name, found in candidates.items():
            self._inferred[name], notices[name] = found.choose(hints.get(name, ""))
            if notices[name]:
                notices[name] += self._null_advice(found.outlier_value)
        sample = (
            f"The types were inferred from the first {self._sampled_rows:,} rows. The first "
            "publish infers them from all rows."
        )
        return OpenTable(
            tuple(self._column(name, notices.get(name, "")) for name in names),
            self._read,
            notices=(sample,) if self._sampled_rows and candidates else (),
            inferred=tuple((name, kind) for name in names if (kind := self._inferred.get(name))),
            has_row_order=True,
        )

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

    def _batches(self) -> Iterator[tuple[int, Rows]]:
        """Yield each batch with the number of rows before it. A preview gets only a sample."""
        offset = 0
        for number, rows in enumerate(self._all_batches()):
            if self._order.is_empty and (offset >= SAMPLE_ROWS or number >= _SAMPLE_BATCHES):
                self._sampled_rows = offset
                return
            yield offset, rows
            offset += len(rows.positions)

    def _survey(self, *, is_sparse: bool) -> tuple[list[str], dict[str, _Candidates]]:
        """Return the names of all columns, and the possible types of the new columns."""
        names = dict.fromkeys(self._inferred if is_sparse else ())
        candidates: dict[str, _Candidates] = {}
        for offset, rows in self._batches():
            for name in rows.columns:
                names[name] = None
                if not self._type_of(name):
                    candidates.setdefault(name, _Candidates(name)).add(
                        rows, offset, self._converter
                    )
            if not candidates and not is_sparse:
                break
        return list(names), candidates

    def _type_of(self, name: str) -> str:
        return self._declared.get(folded(name)) or self._inferred.get(name, "")

    def _column(self, name: str, notice: str) -> ReadColumn:
        kind = self._type_of(name)
        if not kind:
            why = "has both binary strings and other values; cast it in a --query"
            return ReadColumn(name, pa.null(), "", why)
        served = kind if is_stored_as_string(kind) else ""
        arrow_type = self._converter.arrow_type(kind)
        return ReadColumn(name, arrow_type, "", notice=notice, served_type=served)

    def _read(self, columns: Sequence[ReadColumn], is_empty: bool) -> Iterator[pa.RecordBatch]:
        for _, rows in self._batches():
            # A preview also converts its sample, to report a wrong declaration early.
            batch = batch_of(columns, [self._converted(rows, column.name) for column in columns])
            if not is_empty:
                yield batch

    def _converted(self, rows: Rows, name: str) -> pa.Array:
        kind, values = self._type_of(name), rows.values(name)
        is_declared = folded(name) in self._declared
        converted = self._converter.convert(values, kind, is_declared=is_declared)
        index = values.first_rejected(converted)
        if index is None:
            return converted
        origin = "declared" if is_declared else "inferred by an earlier publish"
        dataset = self._order.dataset
        remedy = (
            " If the value means NULL, list it in option.null_values."
            if dataset.source.connector == "csv"
            else ""
        )
        raise NotAcceleratable(
            f"Column {name!r} contains {rows.describe(name, index)}, which does not fit the type "
            f"{kind}. That type was {origin}. Correct the value, or declare another type in "
            f"option.schema, such as '{quoted(name)} VARCHAR'.{remedy}"
        )
