"""Helpers that run queries on a cluster and compare the results with plain DuckDB's."""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from decimal import Decimal
from typing import Any, Final

import duckdb
import pyarrow as pa
from adbc_driver_flightsql import dbapi
from pyarrow import flight

from accel_dask import admin
from accel_dask.errors import (
    AccelError,
    InvalidQuery,
    LimitExceeded,
    NotResident,
    QueryError,
    UnknownTable,
)
from accel_dask.local.cluster import LocalAccelCluster
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.ids import DatasetId, TenantId, WorkerId
from accel_dask.wire.flight_errors import from_flight
from flightsql_gateway.protocols.flight_sql import messages

RELATIVE_TOLERANCE: Final = 1e-9
"""The tolerance for doubles, whose summation order is unspecified. Other types are exact."""
_ABSOLUTE_TOLERANCE: Final = 1e-9
_NAME = re.compile(r"\w+")

Row = tuple[Any, ...]


@dataclass(frozen=True, slots=True)
class QueryResult:
    """A query result, with its rows in the order received."""

    names: tuple[str, ...]
    types: tuple[str, ...]
    """The Arrow type of each column."""
    rows: tuple[Row, ...]


class Refused(Exception):
    """The cluster rejected a query with a typed error."""

    def __init__(self, error: AccelError) -> None:
        super().__init__(f"{error.code}: {error}")
        self.error = error
        self.code = error.code
        self.is_by_design = isinstance(error, QueryError | NotResident) and not isinstance(
            error, InvalidQuery | UnknownTable
        )
        """Whether the query is valid but exceeds a limit or uses an unsupported feature."""
        self.is_limit = isinstance(error, LimitExceeded)


def to_result(table: pa.Table) -> QueryResult:
    columns = [column.to_pylist() for column in table.columns]
    return QueryResult(
        names=tuple(table.column_names),
        types=tuple(str(field.type) for field in table.schema),
        rows=tuple(zip(*columns, strict=True)) if columns else (),
    )


def sent_table(relation: duckdb.DuckDBPyRelation) -> pa.Table:
    """Return the result as a gateway sends it: HUGEINT becomes int64 if all values fit."""
    table = relation.to_arrow_table()
    for at, kind in enumerate(relation.types):
        if str(kind) == "HUGEINT":
            with suppress(pa.ArrowInvalid):
                field = table.field(at).with_type(pa.int64())
                table = table.set_column(at, field, table.column(at).cast(pa.int64()))
    return table


def result_of(relation: duckdb.DuckDBPyRelation) -> QueryResult:
    return to_result(sent_table(relation))


def without_rewrites(engine: duckdb.DuckDBPyConnection) -> None:
    """Disable the optimizer rules that give wrong results for dates and timestamps.

    See `model.engine_faults`.
    """
    engine.execute("SET disabled_optimizers = 'expression_rewriter,statistics_propagation'")


def plain_result(engine: duckdb.DuckDBPyConnection, sql: str) -> QueryResult:
    """Return plain DuckDB's result.

    The faulty optimizer rules are disabled only for queries that truncate or extract date parts,
    because other queries are too slow without them.

    Raises:
        duckdb.Error: If the query fails.
    """
    cursor = engine.cursor()
    is_rewritten_wrongly = re.search("date_trunc|date_part|extract", sql.lower()) is not None
    try:
        if is_rewritten_wrongly:
            without_rewrites(cursor)
        return result_of(cursor.sql(sql))
    finally:
        if is_rewritten_wrongly:  # The setting is global to the database.
            cursor.execute("RESET disabled_optimizers")
        cursor.close()


class GatewayClient:
    """A persistent ADBC connection that accepts only results and typed rejections."""

    def __init__(self, connection: Any) -> None:
        self._connection = connection

    def ask(self, sql: str, parameters: Sequence[Any] | None = None) -> QueryResult:
        """Run a query and return its result.

        Raises:
            Refused: If the cluster rejects the query with a typed error.
            AssertionError: If any other error occurs, which is a bug regardless of the query.
        """
        try:
            with self._connection.cursor() as cursor:
                cursor.execute(sql, parameters)
                return to_result(cursor.fetch_arrow_table())
        except dbapi.Error as error:
            raise refusal(str(error)) from error


@contextmanager
def gateway_client(cluster: LocalAccelCluster, user: str, token: str) -> Iterator[GatewayClient]:
    with dbapi.connect(
        cluster.gateway_urls[0], db_kwargs={"username": user, "password": token}, autocommit=True
    ) as connection:
        yield GatewayClient(connection)


@contextmanager
def flight_runner(
    cluster: LocalAccelCluster, user: str, token: str
) -> Iterator[Callable[[str], pa.Table]]:
    """Yield a function that runs a statement with a single Flight call."""
    with flight.FlightClient(cluster.gateway_urls[0]) as client:
        header = client.authenticate_basic_token(user, token)
        options = flight.FlightCallOptions(headers=[header], timeout=60)

        def ask(sql: str) -> pa.Table:
            command = messages.wrap(messages.new("CommandStatementQuery", query=sql))
            return client.do_get(flight.Ticket(command), options).read_all()

        yield ask


def refusal(text: str) -> Refused:
    """Parse an error message into a `Refused`, and fail if it is not a typed rejection."""
    assert "Traceback" not in text, text[:2000]
    error = from_flight(pa.ArrowException(text))
    assert isinstance(error, QueryError | NotResident), f"not a typed refusal: {text[:2000]}"
    return Refused(error)


def publish_all(
    cluster: LocalAccelCluster, datasets: Iterable[Dataset], timeout_seconds: float = 120.0
) -> None:
    """Declare and publish `datasets` concurrently, and wait until all gateways serve them."""
    datasets = tuple(datasets)
    for dataset in datasets:
        cluster.create_dataset(dataset)
    requested = [admin.publish(cluster.store, one.dataset_id, by="test") for one in datasets]
    for one in requested:
        admin.wait_published(cluster.mirror, one, timeout_seconds)
    cluster.wait_routed()


def hosts_of(cluster: LocalAccelCluster, tenant: str, dataset: str) -> frozenset[WorkerId]:
    """Return the hosts that store shards of the dataset's serving epoch."""
    dataset_id = DatasetId(TenantId(tenant), dataset)
    epoch = cluster.view.serving_epoch(dataset_id)
    assert epoch is not None, f"{dataset_id} has no serving epoch"
    placement = cluster.view.placement(dataset_id, epoch.number)
    assert placement is not None
    return frozenset(worker for _, workers in placement.hosts for worker in workers)


def difference(
    expected: QueryResult, found: QueryResult, order: Sequence[int] | None = None
) -> str:
    """Describe how `found` differs in columns, types or rows, or return an empty string.

    `order` lists the columns that the query sorts by, or is None if the query is unordered. Rows
    that tie on these columns may come in any order. The rows are always compared as multisets.
    """
    if not _same_columns(expected, found):
        return (
            f"columns: expected {list(zip(expected.names, expected.types, strict=True))}, "
            f"found {list(zip(found.names, found.types, strict=True))}"
        )
    if len(expected.rows) != len(found.rows):
        return f"expected {len(expected.rows)} rows, found {len(found.rows)}" + _sample(
            expected, found
        )
    if all(map(same_row, expected.rows, found.rows, strict=True)):
        return ""
    if order is not None:
        for number, (wanted, got) in enumerate(zip(expected.rows, found.rows, strict=True)):
            if not same_row([wanted[i] for i in order], [got[i] for i in order]):
                return f"order: row {number} is {got}, expected {wanted}"
    return _multiset_difference(expected, found)


def _same_columns(expected: QueryResult, found: QueryResult) -> bool:
    if expected.types != found.types:
        return False
    # DuckDB and the gateway generate different names for expressions without an alias.
    return all(
        wanted == got or not _NAME.fullmatch(wanted)
        for wanted, got in zip(expected.names, found.names, strict=True)
    )


def _multiset_difference(expected: QueryResult, found: QueryResult) -> str:
    wanted, got = sorted(expected.rows, key=_sort_key), sorted(found.rows, key=_sort_key)
    if all(map(same_row, wanted, got, strict=True)):
        return ""
    # Doubles that differ in the last digit can make matching rows sort differently.
    left = list(got)
    for row in wanted:
        match = next((i for i, other in enumerate(left) if same_row(row, other)), None)
        if match is None:
            return f"missing row {row}" + _sample(expected, found)
        del left[match]
    return ""


def _sample(expected: QueryResult, found: QueryResult) -> str:
    rows = "\n  ".join(str(row)[:400] for row in expected.rows[:8])
    others = "\n  ".join(str(row)[:400] for row in found.rows[:8])
    return f"\nexpected:\n  {rows}\nfound:\n  {others}"


def same_row(wanted: Sequence[Any], got: Sequence[Any]) -> bool:
    return all(map(same_value, wanted, got, strict=True))


def same_value(wanted: Any, got: Any) -> bool:
    """Return whether two values have the same type and value.

    Doubles are compared with a tolerance, and NaN equals NaN.
    """
    if type(wanted) is not type(got):
        return False
    if isinstance(wanted, float):
        if math.isnan(wanted) or math.isnan(got):
            return math.isnan(wanted) and math.isnan(got)
        return math.isclose(wanted, got, rel_tol=RELATIVE_TOLERANCE, abs_tol=_ABSOLUTE_TOLERANCE)
    if isinstance(wanted, Decimal):
        return bool(wanted == got) and wanted.as_tuple().exponent == got.as_tuple().exponent
    if isinstance(wanted, dict):
        return wanted.keys() == got.keys() and all(same_value(wanted[k], got[k]) for k in wanted)
    if isinstance(wanted, list | tuple):
        return len(wanted) == len(got) and same_row(wanted, got)
    return bool(wanted == got)


def _sort_key(row: Row) -> str:
    return repr([f"{value:.6g}" if isinstance(value, float) else value for value in row])
