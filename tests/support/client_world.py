"""A client session over in-process DuckDB, and helpers that compare its results with pandas.

Every statement passes through the gateway's SQL gate.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Iterator, Mapping
from decimal import Decimal
from typing import Any

import duckdb
import pandas as pd
import pyarrow as pa
import pyarrow.compute as pc

from accel_dask.client.options import Options
from accel_dask.client.session import Session
from accel_dask.errors import InvalidQuery
from accel_dask.model.datasets.pandas_metadata import nullable_columns
from accel_dask.model.ids import TenantId
from accel_dask.model.routing import RoutingTable
from accel_dask.query_planner.plan import PlanContext
from accel_dask.sql.frontends.duckdb.parse import parse

CONTEXT = PlanContext(tenant=TenantId("acme"), routing=RoutingTable(1, {}, {}, {}, b""))


class LocalResult:
    def __init__(self, table: pa.Table) -> None:
        self.schema = table.schema
        self._table = table

    def batches(self) -> Iterator[pa.RecordBatch]:
        yield from self._table.to_batches(1000)

    def receipt(self) -> dict[str, Any]:
        return {"route": "hot", "rows": self._table.num_rows}

    def cancel(self) -> None:
        pass


class LocalTransport:
    """A transport that checks statements with the gate and runs them like an executor."""

    def __init__(self) -> None:
        self.database = duckdb.connect(config={"threads": "1"})
        self.database.execute("SET GLOBAL TimeZone='UTC'")
        self.database.execute("SET GLOBAL python_enable_replacements=false")
        self.schemas: dict[str, pa.Schema] = {}
        self.sent: list[str] = []
        self.where = ("grpc://localhost:0", "ann", "", b"")

    def put(
        self, name: str, table: pa.Table, sort_by: tuple[str, ...] = (), *, loaded: bool = False,
        nullable: Collection[str] = (),
    ) -> None:  # fmt: skip
        """Create or replace a table.

        If `loaded` is true, NaN becomes NULL and the columns get the gateway's metadata. Otherwise
        nothing is known about missing values, as for the columns of a query. `nullable` lists
        columns with a nullable pandas dtype in the source, in addition to those in the table's
        metadata.
        """
        from_metadata = nullable_columns((table.schema.metadata or {}).get(b"pandas", b""))
        table = as_loaded(table) if loaded else table
        self.database.register("incoming", table)
        self.database.execute(f'CREATE OR REPLACE TABLE "{name}" AS FROM incoming')
        self.database.unregister("incoming")
        found = self.database.sql(f'FROM "{name}" LIMIT 0').to_arrow_table().schema
        fields = [_zoned(field, table[field.name]) for field in found]
        if loaded:
            fields = [_described(field, table[field.name]) for field in fields]
        fields = [
            field.with_metadata({**(field.metadata or {}), "accel:na": "1"})
            if field.name in from_metadata.union(nullable)
            else field
            for field in fields
        ]
        found = pa.schema(fields)
        self.schemas[name] = found.with_metadata({"accel:sort_by": "\x1f".join(sort_by)})

    def cancel(self, name: str) -> None:
        pass

    def query(
        self, sql: str, *, timeout_ms: int, headers: Mapping[str, str], name: str
    ) -> LocalResult:
        parse(sql, CONTEXT.tenant, CONTEXT.quota)
        self.sent.append(sql)
        try:
            return LocalResult(self.database.cursor().sql(sql).to_arrow_table())
        except duckdb.Error as error:
            raise InvalidQuery(f"{error}\n{sql}") from error

    def describe(self, sql: str, _pins: object = None) -> pa.Schema:
        try:
            return self.database.cursor().sql(sql).limit(0).to_arrow_table().schema
        except duckdb.Error as error:
            raise InvalidQuery(str(error)) from error

    def names(self) -> list[str]:
        return sorted(self.schemas)

    def tables(self, _pattern: str = "", _pins: object = None) -> dict[str, pa.Schema]:
        return dict(self.schemas)

    def action(self, name: str, body: Mapping[str, Any]) -> Any:
        return [] if name == "accel.datasets" else "plan"

    def close(self) -> None:
        self.database.close()


def as_loaded(table: pa.Table) -> pa.Table:
    """Return `table` as the loader would store it, with NaN replaced by NULL."""
    for index, field in enumerate(table.schema):
        if pa.types.is_floating(field.type):
            column = table.column(index)
            cleaned = pc.if_else(pc.is_nan(column), pa.scalar(None, field.type), column)
            table = table.set_column(index, field, cleaned)
    return table


def _described(field: pa.Field, column: pa.ChunkedArray) -> pa.Field:
    """Add the gateway's metadata to a field. A column without nulls counts as required."""
    known = {"accel:nan": "0"} if pa.types.is_floating(field.type) else {}
    known["accel:nulls"] = "some" if column.null_count else "never"
    return field.with_metadata({**(field.metadata or {}), **known})


def _zoned(field: pa.Field, column: pa.ChunkedArray) -> pa.Field:
    """Add the source's time zone to the field's metadata."""
    zone = getattr(column.type, "tz", None)
    return field.with_metadata({"accel:zone": zone}) if zone else field


def local_session(**options: Any) -> tuple[Session, LocalTransport]:
    """Return a session, which is strict by default so that every result comes from SQL."""
    transport = LocalTransport()
    return Session(transport, Options(**{"strict": True, **options})), transport


def same(ours: Any, theirs: Any, *, ordered: bool = True, index: bool = True) -> None:
    """Assert that two results have the same values.

    The kind of missing value and the width of numeric types are ignored. Row order is ignored
    unless `ordered` is true.
    """
    if not isinstance(theirs, pd.DataFrame | pd.Series):
        assert _same_value(_plain(ours), _plain(theirs)), (ours, theirs)
        return
    if isinstance(theirs, pd.Series):
        assert isinstance(ours, pd.Series), type(ours)
        assert ours.name == theirs.name or (ours.name is None) == (theirs.name is None), (
            ours.name, theirs.name,
        )  # fmt: skip
    else:
        labels = [[_plain(one) for one in found.columns] for found in (ours, theirs)]
        assert labels[0] == labels[1], (ours.columns, theirs.columns)
    if index:
        assert list(ours.index.names) == list(theirs.index.names)
    index = index and (ordered or list(theirs.index.names) != [None])
    left, right = _rows(ours, index=index), _rows(theirs, index=index)
    if not ordered:
        left, right = sorted(left, key=_sortable), sorted(right, key=_sortable)
    assert len(left) == len(right), (len(left), len(right), ours, theirs)
    for one, other in zip(left, right, strict=True):
        assert all(_same_value(a, b) for a, b in zip(one, other, strict=True)), (
            one, other, ours, theirs,
        )  # fmt: skip
    _check_kinds(ours, theirs)


def _rows(found: Any, *, index: bool) -> list[tuple[Any, ...]]:
    frame = found.to_frame("value") if isinstance(found, pd.Series) else found
    columns = [list(frame.iloc[:, i]) for i in range(frame.shape[1])]
    if index:
        columns = [
            list(frame.index.get_level_values(i)) for i in range(frame.index.nlevels)
        ] + columns
    if not columns:
        return [()] * len(frame)
    return [tuple(map(_plain, row)) for row in zip(*columns, strict=True)]


def _plain(value: Any) -> Any:
    if value is None or value is pd.NA or value is pd.NaT:
        return None
    if isinstance(value, float) and math.isnan(value):
        return None
    if hasattr(value, "item") and not isinstance(value, pd.Timestamp):
        value = value.item()
        return _plain(value) if isinstance(value, float) else value
    return value


def _same_value(one: Any, other: Any) -> bool:
    if one is None or other is None:
        return one is other
    if isinstance(other, Decimal) and isinstance(one, float | int):
        # Decimals with fewer than 16 digits arrive as floats with the same digits.
        return Decimal(repr(one)) == other
    if isinstance(one, bool) != isinstance(other, bool):
        return False
    if isinstance(one, int | float) and isinstance(other, int | float):
        return one == other or math.isclose(one, other, rel_tol=1e-9, abs_tol=1e-9)
    return bool(one == other)


def _sortable(row: tuple[Any, ...]) -> Any:
    return [
        (value is None, type(value).__name__ if isinstance(value, str) else "", str(value)
         if not isinstance(value, int | float) else "",
         round(float(value), 6) if isinstance(value, int | float) else 0.0)
        for value in row
    ]  # fmt: skip


def _check_kinds(ours: Any, theirs: Any) -> None:
    """Assert that the columns have the same kinds of dtype wherever pandas' dtype is meaningful."""
    if not len(theirs):
        return
    pairs = (
        [(ours.dtype, theirs.dtype)] if isinstance(theirs, pd.Series)
        else list(zip(ours.dtypes, theirs.dtypes, strict=True))
    )  # fmt: skip
    for position, (one, other) in enumerate(pairs):
        missing = _column(theirs, position).isna()
        if missing.all():
            continue  # pandas gives an all-missing column an arbitrary dtype.
        kinds = {_kind(one), _kind(other)}
        if missing.any() and not _needs_exact_integers(ours, position):
            kinds = {f"{_kind(one)}{_na_of(one)}", f"{_kind(other)}{_na_of(other)}"}
        assert len(kinds) == 1 or "object" in kinds, (one, other)


def _needs_exact_integers(found: Any, position: int) -> bool:
    """Return whether a column has missing values and integers that pandas' floats would round."""
    column = _column(found, position)
    is_whole = pd.api.types.is_integer_dtype(column.dtype) and column.isna().any()
    return bool(is_whole and column.dropna().abs().max() > 2**53)


def _column(found: Any, position: int) -> Any:
    return found if isinstance(found, pd.Series) else found.iloc[:, position]


def _na_of(dtype: Any) -> str:
    """Return a suffix that marks a dtype whose missing value is `pd.NA`."""
    return " with pd.NA" if getattr(dtype, "na_value", None) is pd.NA else ""


def _kind(dtype: Any) -> str:
    if pd.api.types.is_bool_dtype(dtype):
        return "bool"
    if pd.api.types.is_numeric_dtype(dtype):
        return "number"
    if isinstance(dtype, pd.StringDtype):
        return "text"
    if isinstance(dtype, pd.DatetimeTZDtype):
        return f"time {dtype.tz}"
    return str(dtype).partition("[")[0]
