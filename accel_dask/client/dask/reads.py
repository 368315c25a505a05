"""Read a single shard in a Dask task, on the shard's host if possible.

On behalf of the user, the task asks the gateway for a ticket, which is a signed permission to run
the query. It then sends the ticket to the tenant's executor (query process) on the task's own host.
The rows therefore never leave the host, and the executor's resource limits apply. If the tenant has
no executor on that host, the task reads the shard through the gateway instead.
"""

from __future__ import annotations

import base64
import logging
import sys
import uuid
from collections.abc import Hashable, Sequence
from dataclasses import dataclass, replace
from functools import cache
from typing import Any, Final

import pyarrow as pa
import pyarrow.compute as pc

from accel_dask.client.dask.task_login import TaskLogin
from accel_dask.client.dask.task_login import connected as _connected
from accel_dask.client.lowering.dtypes import Kind
from accel_dask.client.lowering.expressions import Call, Column, Expr
from accel_dask.client.lowering.nodes import Derived
from accel_dask.client.lowering.rows import Compiled, compile_rows
from accel_dask.client.lowering.view import Item, View
from accel_dask.client.results.materialize import (
    DIGITS,
    EXACT,
    dtype_of,
    is_exact_as_float,
    to_pandas,
)
from accel_dask.config import load_settings
from accel_dask.errors import (
    AdmissionError,
    AuthError,
    ConfigError,
    RoutingError,
    UnsupportedOperation,
)
from accel_dask.model.serving.shard_ref import ShardRef
from accel_dask.wire.ticket_calls import Connections
from accel_dask.wire.tls import watch_executor_tls

log = logging.getLogger(__name__)

_SPARE_SECONDS: Final = 5.0


def read_shard(
    ref: ShardRef, reading: ShardReader, columns: Sequence[Hashable] | None = None
) -> Any:
    """Return the rows of one shard. If Dask passes `columns`, read only those columns."""
    return reading.of_columns(columns).read(ref)


def read_series(ref: ShardRef, reading: ShardReader) -> Any:
    return reading.read(ref)


@dataclass(frozen=True)
class ShardReader:
    """The query and settings that all partitions of a frame share."""

    login: TaskLogin
    view: View
    is_series: bool
    dtype_backend: str
    timeout_ms: int
    missing: frozenset[str]
    """The dataset's columns that have missing values in at least one shard."""
    types: tuple[pa.DataType, ...]
    """The Arrow type of each index level and column of `view`."""

    def __repr__(self) -> str:
        return f"Reading({sql_of(self.view)})"

    def __dask_tokenize__(self) -> tuple[str, ...]:
        labels = (repr(item.label) for item in self.view.items)
        return (*self.login.where[:2], sql_of(self.view), self.dtype_backend, *labels,
                *sorted(self.missing))  # fmt: skip

    def of_columns(self, labels: Sequence[Hashable] | None) -> ShardReader:
        """Return a reader for only the given columns."""
        if labels is None:
            return self
        types = dict(zip(self.view.items, self.types, strict=True))
        view = self.view.with_columns(self.view.get(label) for label in labels)
        return replace(self, view=view, types=tuple(types[item] for item in view.items))

    def empty(self) -> Any:
        """Return an empty pandas object that has the same dtypes as the partitions."""
        fields = [pa.field(f"c{i}", kind) for i, kind in enumerate(self.types)]
        return self._as_pandas(pa.schema(fields).empty_table())

    def read(self, ref: ShardRef) -> Any:
        """Return the rows of a shard as a pandas object.

        Raises:
            EpochRetired: If the dataset now serves another epoch.
            AccelError: If the gateway rejects the query or the query fails.
        """
        sql = sql_of(self.view)
        table = self._read_locally(ref, sql)
        return self._as_pandas(self._read_through_gateway(ref, sql) if table is None else table)

    def _read_locally(self, ref: ShardRef, sql: str) -> pa.Table | None:
        """Read the shard from the tenant's executor on this host, or return None if that fails."""
        host = _this_host()
        if host is None:
            return None
        body = {"sql": sql, "shard": str(ref)}
        grant = _connected(self.login.where).action("accel.ticket", body)
        local_addresses = [
            executor["address"] for executor in grant["executors"] if executor["worker"] == host
        ]
        if not local_addresses:
            return None
        seconds = self.timeout_ms / 1000 + _SPARE_SECONDS
        try:
            ticket = base64.b64decode(grant["ticket"])
            return _executors().read_all(local_addresses[0], ticket, seconds)
        except (RoutingError, AdmissionError, AuthError, ConfigError) as error:
            log.info(
                "Reading shard %s through the gateway because the local read failed: %s", ref, error
            )
            return None

    def _read_through_gateway(self, ref: ShardRef, sql: str) -> pa.Table:
        result = _connected(self.login.where).query(
            sql,
            timeout_ms=self.timeout_ms,
            headers={"x-accel-shard": str(ref)},
            name=uuid.uuid4().hex,
        )
        return pa.Table.from_batches(list(result.batches()), result.schema)

    def _as_pandas(self, table: pa.Table) -> Any:
        items = self.view.items
        wanted = [
            self._dtype(item.expr, kind) for item, kind in zip(items, self.types, strict=True)
        ]
        for column, dtype, item in zip(table.columns, wanted, items, strict=True):
            _check_exact(column, dtype, item)
        result = to_pandas(
            table, self.view, dtype_backend=self.dtype_backend, is_series=self.is_series,
            provenance=None,
        )  # fmt: skip
        return _with_dtypes(result, wanted, len(self.view.index))

    def _dtype(self, expr: Expr, kind: pa.DataType) -> Any:
        """Return the pandas dtype of the column `expr`. It is the same in all partitions."""
        is_numpy = self.dtype_backend == "numpy" and not expr.dtype.has_na
        if is_numpy and expr.dtype.kind in _WITH_MISSING and _may_miss(expr, self.missing):
            return _WITH_MISSING[expr.dtype.kind]
        return dtype_of(kind, expr.dtype, self.dtype_backend)


@cache
def _executors() -> Connections:
    """Return this process's connections to executors. They use the `[executor_tls]` settings.

    Raises:
        ConfigError: If the settings or the certificate cannot be read.
    """
    connections = Connections()
    watch_executor_tls(load_settings().executor_tls, connections.use_tls)
    return connections


def _this_host() -> str | None:
    """Return the name of the Dask worker that runs this task, or None outside a worker."""
    if "distributed" not in sys.modules:
        return None
    from distributed import get_worker

    try:
        return str(get_worker().name)
    except ValueError:
        return None


def compiled_of(view: View) -> Compiled:
    """Compile `view` without a row limit. The tenant's limits still apply to each shard."""
    columns = [(f"c{i}", item.expr) for i, item in enumerate(view.items)]
    return compile_rows(view.rows, columns)


def sql_of(view: View) -> str:
    """Return the SQL for all rows of `view`."""
    return compiled_of(view).sql


# Missing values. All partitions must have the same dtypes, so these are chosen for the whole frame.


def _may_miss(expr: Expr, missing: frozenset[str]) -> bool:
    """Return whether an integer or boolean expression could have a missing value."""
    if isinstance(expr, Column):
        if isinstance(expr.source, Derived):
            return _may_miss(dict(expr.source.columns)[expr.name], missing)
        return expr.name in missing
    if isinstance(expr, Call) and expr.op == "coalesce":
        return all(_may_miss(operand, missing) for operand in expr.operands)
    if isinstance(expr, Call) and expr.op in _PROPAGATE_MISSING:
        return any(_may_miss(operand, missing) for operand in expr.operands)
    return expr.may_null


def _check_exact(column: pa.ChunkedArray, dtype: Any, item: Item) -> None:
    is_float = str(dtype).lower() == "float64"
    if is_float and item.expr.dtype.is_exact and not is_exact_as_float(column):
        raise UnsupportedOperation(
            f"to_dask_dataframe() cannot convert column {item.label!r} to float exactly, "
            f"because it has decimals with more than {DIGITS} digits. Pass "
            "dtype_backend='pyarrow'."
        )
    if not is_float or item.expr.dtype.kind is not Kind.INT:
        return
    bounds = pc.min_max(column).as_py()
    if max(abs(bounds["min"] or 0), abs(bounds["max"] or 0)) > EXACT:
        raise UnsupportedOperation(
            f"to_dask_dataframe() would have to convert the integer column {item.label!r} to "
            "float to represent missing values. Values above 2**53 would then lose precision. "
            "Pass dtype_backend='numpy_nullable'."
        )


def _with_dtypes(found: Any, wanted: Sequence[Any], index: int) -> Any:
    """Convert a pandas object to the `wanted` dtypes, which all partitions share."""
    if index == 1 and found.index.dtype != wanted[0]:
        found.index = found.index.astype(wanted[0])
    if found.ndim == 1:
        dtype = wanted[index]
        return found if found.dtype == dtype else found.astype(dtype)
    for position, dtype in enumerate(wanted[index:]):
        if found.dtypes.iloc[position] != dtype:
            found.isetitem(position, found.iloc[:, position].astype(dtype))
    return found


_WITH_MISSING: Final = {Kind.INT: "float64", Kind.BOOL: "object"}
_PROPAGATE_MISSING: Final = frozenset(
    ["add", "sub", "mul", "neg", "abs", "cast", "date_part", "date_trunc", "round", "truncated"]
)
"""The operations that propagate missing values.

The result of such an operation is missing if and only if an operand is missing.
"""
