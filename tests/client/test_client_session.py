"""The notebook client through a real gateway with fake executors."""

from __future__ import annotations

import _thread
import pickle
import signal
import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import closing
from typing import Any

import dask
import pyarrow as pa
import pytest
from gateway_world import World, flights
from pyarrow import flight
from waiting import wait_until

import accel_dask.client.pandas as apd
from accel_dask.client import Session, connect, magic
from accel_dask.client.transport import FlightTransport, _command, _wrapped
from accel_dask.errors import (
    EpochRetired,
    ExecutorUnavailable,
    InvalidQuery,
    NotResident,
    SchemaChanged,
    Unauthenticated,
    UnknownColumn,
    UnknownTable,
)
from accel_dask.metastore.records import put_record
from accel_dask.model.datasets.dataset import Dataset, SourceSpec
from accel_dask.model.ids import TenantId
from flightsql_gateway.pipeline.requests.options import read_options
from flightsql_gateway.protocols.flight_sql import messages

pytestmark = pytest.mark.conformance


@pytest.fixture(scope="module")
def world() -> Iterator[World]:
    made = World()
    made.start()
    made.token = made.tenant("acme")  # type: ignore[attr-defined]
    made.serve("acme", {"flights": (1, [flights(1, 100)])})
    yield made
    made.close()


def test_commands_are_encoded_as_flight_sql() -> None:
    sql = "SELECT '" + "é" * 300 + "'"
    command = messages.new("CommandStatementQuery", query=sql)
    assert _command("CommandStatementQuery", sql) == messages.wrap(command)
    tables = messages.new("CommandGetTables", include_schema=True)
    assert _wrapped("CommandGetTables", b"\x28\x01") == messages.wrap(tables)


def test_result_records_its_provenance(session: Session) -> None:
    df = session.table("flights")
    out = df[df.delay >= 1].groupby("carrier").agg(n=("id", "count"), last=("id", "max")).compute()
    assert out["n"].to_dict() == {"C0": 33, "C1": 32, "C2": 33}
    change_pattern = out.attrs["accel"]
    assert change_pattern["route"] == "hot"
    assert [(one["dataset"], one["epoch"]) for one in change_pattern["datasets"]] == [
        ("flights", 1)
    ]
    assert session.last_query is not None
    assert session.last_query.server_ms > 0


def test_connect_reads_environment_variables(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ACCEL_URL", world.url)
    monkeypatch.setenv("ACCEL_USER", "acme")
    monkeypatch.setenv("ACCEL_TOKEN", "secret-of-acme")
    with connect() as session:
        assert session.tables() == ["flights"]


def test_gateway_errors_keep_their_classes(world: World, session: Session) -> None:
    with pytest.raises(InvalidQuery):
        session.sql("SELECT nonsense FROM flights").compute()
    with pytest.raises(Unauthenticated):
        connect(world.url, user="acme", token="wrong")
    with pytest.raises(ExecutorUnavailable, match=r"127.0.0.1:1"):
        connect("grpc://127.0.0.1:1", user="acme", token="x")


def test_explain_shows_the_sql_and_the_plan(session: Session) -> None:
    text = session.table("flights").groupby("carrier").size().explain()
    assert "GROUP BY" in text
    assert "reads    flights.carrier" in text


def test_batches_are_streamed(session: Session) -> None:
    df = session.table("flights")
    assert sum(len(batch) for batch in df.to_pandas_batches()) == 100


def test_snapshot_pins_epochs_and_caches_results(world: World, session: Session) -> None:
    df = session.table("flights")
    with session.snapshot() as epochs:
        assert epochs == {"flights": 1}
        first = df.version.max()
        assert df.version.max() == first == 1
        assert session.last_query is not None
        assert session.last_query.is_cached


def test_retired_pinned_epoch_raises_an_error() -> None:
    made = World()
    try:
        made.start()
        made.tenant("acme")
        made.serve("acme", {"flights": (1, [flights(1, 10)])})
        with connect(made.url, user="acme", token="secret-of-acme") as session:
            df = session.table("flights")
            with session.snapshot():
                assert df.version.max() == 1
                made.serve("acme", {"flights": (2, [flights(2, 10)])}, generation=2)
                with pytest.raises(EpochRetired, match=r"Epoch 1\b.*epoch 2\b"):
                    df.version.min()
            assert df.version.min() == 2
    finally:
        made.close()


@pytest.mark.parametrize("pins", ["FLIGHTS@1", "Flights@1,other@7"])
def test_pins_ignore_the_case_of_dataset_names(pins: str) -> None:
    made = World()
    try:
        made.start()
        made.tenant("acme")
        made.serve("acme", {"flights": (2, [flights(2, 10)])})
        header = {"adbc.flight.sql.rpc.call_header.x-accel-epochs": pins}
        with (
            made.connect("acme", "secret-of-acme", **header) as connection,
            connection.cursor() as cursor,
            pytest.raises(Exception, match=r"Epoch 1\b.*epoch 2\b"),
        ):
            cursor.execute("SELECT max(version) FROM flights")
    finally:
        made.close()


def test_a_dataset_pinned_to_two_epochs_is_refused() -> None:
    with pytest.raises(InvalidQuery, match="two epochs"):
        read_options({"x-accel-epochs": ["flights@1", "flights@2"]}, "acme")


def test_changed_column_type_raises_schema_changed() -> None:
    made = World()
    try:
        made.start()
        made.tenant("acme")
        made.serve("acme", {"flights": (1, [flights(1, 10)])})
        with connect(made.url, user="acme", token="secret-of-acme") as session:
            df = session.table("flights")
            text = session.sql("SELECT id, version FROM flights WHERE id < 9")
            text = text[text.id > 0]
            assert df.version.max() == text.version.max() == 1
            other = flights(2, 10)
            other = other.set_column(3, "version", other["version"].cast("double"))
            made.serve("acme", {"flights": (2, [other])}, generation=2)
            for frame in (df, text):
                with pytest.raises(SchemaChanged, match=r"session\.(table|sql)\("):
                    frame.version.max()
            session.refresh()
            assert session.table("flights").version.max() == 2.0
            for frame in (df, text):  # Both were compiled for the old types.
                with pytest.raises(SchemaChanged, match=r"session\.(table|sql)\("):
                    frame[["version"]].compute()
    finally:
        made.close()


def test_added_column_does_not_break_existing_frames() -> None:
    made = World()
    try:
        made.start()
        made.tenant("acme")
        made.serve("acme", {"flights": (1, [flights(1, 10)])})
        with connect(made.url, user="acme", token="secret-of-acme") as session:
            before, text = session.table("flights"), session.sql("SELECT * FROM flights")
            assert before.version.max() == text.version.max() == 1
            rows = flights(2, 10)
            rows = rows.add_column(0, "gate", rows["carrier"])
            made.serve("acme", {"flights": (2, [rows])}, generation=2)
            assert before.version.max() == text.version.max() == 2
            assert before.compute().columns.tolist() == flights(1, 10).column_names
            with pytest.raises(UnknownColumn, match=r"session.table\('flights'\)"):
                before["gate"]
            now = session.table("flights")
            assert now.gate.nunique() == 3
            assert now.id[session.table("flights").gate == "C0"].min() == 0
    finally:
        made.close()


@pytest.mark.parametrize(
    ("change", "change_pattern"),
    [
        (lambda rows: rows.drop_columns(["version"]), "'version' was removed"),
        (
            lambda rows: rows.set_column(3, "version", rows["version"].cast("string")),
            "'version' was INTEGER.* TEXT",
        ),
    ],
)
def test_schema_changed_names_the_removed_or_retyped_column(
    change: Callable[[pa.Table], pa.Table], change_pattern: str
) -> None:
    made = World()
    try:
        made.start()
        made.tenant("acme")
        made.serve("acme", {"flights": (1, [flights(1, 10)])})
        with connect(made.url, user="acme", token="secret-of-acme") as session:
            df = session.table("flights")
            made.serve("acme", {"flights": (2, [change(flights(2, 10))])}, generation=2)
            with pytest.raises(SchemaChanged, match=rf"{change_pattern}\..*session\.table\("):
                df.version.sum()
            with pytest.raises(SchemaChanged, match=rf"{change_pattern}\..*session\.table\("):
                list(df[["version"]].to_pandas_batches())
            with pytest.raises(SchemaChanged, match=rf"{change_pattern}\..*session\.table\("):
                len(df)
    finally:
        made.close()


def test_table_reports_why_the_first_publish_failed() -> None:
    made = World()
    try:
        made.start()
        made.tenant("acme")
        made.wait_applied()
        with connect(made.url, user="acme", token="secret-of-acme") as session:
            with pytest.raises(UnknownTable, match="'orders'"):
                session.table("orders")
            made.declare("acme", "orders")
            made.wait_applied()
            with pytest.raises(NotResident, match="it has no READY epoch yet"):
                session.table("orders")
            made.fail("acme", "orders", "SOURCE_UNAVAILABLE: no directory /data/orders")
            for ask in (session.table, lambda name: session.sql(f"SELECT * FROM {name}")):
                with pytest.raises(NotResident, match=r"failed .*no directory /data/orders"):
                    ask("orders")
            made.serve("acme", {"flights": (1, [flights(1, 10)])})
            with pytest.raises(UnknownTable, match=r"'flights'\?"):
                session.table("flight")
    finally:
        made.close()


def test_metadata_statements_return_frames(session: Session) -> None:
    assert list(session.sql("show tables").compute()["name"]) == ["flights"]
    described = session.sql("DESCRIBE flights")
    assert list(described[described.column_type == "DOUBLE"].compute().column_name) == ["delay"]


def test_interrupt_cancels_the_query_on_the_server(world: World, session: Session) -> None:
    started, cancelled = threading.Event(), threading.Event()
    executor = world.executors[0]

    def hang(order: Any) -> None:
        started.set()
        wait_until(executor.is_gone[order.query_id], 20)
        cancelled.set()

    df = session.table("flights")
    executor.before = hang
    # Shells make their background jobs ignore SIGINT.
    usual = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        interrupter = threading.Thread(
            target=lambda: started.wait(20) and _thread.interrupt_main(), daemon=True
        )
        interrupter.start()
        with pytest.raises(KeyboardInterrupt):
            df[df.id == 4711].compute()
        assert cancelled.wait(20)
        interrupter.join(20)
    finally:
        signal.signal(signal.SIGINT, usual)
        executor.before = lambda order: None


def test_declared_order_is_available_to_frames(world: World, session: Session) -> None:
    made = Dataset(
        tenant=TenantId("acme"), name="flights", source=SourceSpec(connector="parquet"),
        sort_by=("id",),
    )  # fmt: skip
    put_record(world.store, made)
    world.wait_applied()
    session.refresh()
    assert session.table("flights").head(2).compute()["id"].tolist() == [0, 1]


def test_frames_are_dask_collections(session: Session) -> None:
    df = session.table("flights")
    counts, top = df.groupby("carrier").size(), df.delay.sort_values(ascending=False).head(1)
    assert dask.is_dask_collection(counts)
    one, other = dask.compute(counts, top)
    assert one.to_dict() == {"C0": 34, "C1": 33, "C2": 33}
    assert other.tolist() == [49.5]
    assert dask.compute(dask.delayed(len)(counts))[0] == 3


def test_unpickled_frame_reconnects(session: Session) -> None:
    frame = pickle.loads(pickle.dumps(session.table("flights").groupby("carrier").size()))
    try:
        assert frame.compute().to_dict() == {"C0": 34, "C1": 33, "C2": 33}
    finally:
        frame._session.close()


def test_sql_cells_run_on_the_default_session(session: Session) -> None:
    shell = FakeShell()
    magic.load_ipython_extension(shell)
    apd.use_session(session)
    shell.magics["accel"]("found", "SELECT carrier, count(*) AS n FROM flights GROUP BY 1")
    assert shell.variables["found"].set_index("carrier")["n"].to_dict() == {
        "C0": 34, "C1": 33, "C2": 33,
    }  # fmt: skip


class FakeShell:
    """The part of IPython's shell that the magic uses."""

    def __init__(self) -> None:
        self.magics: dict[str, Any] = {}
        self.variables: dict[str, Any] = {}

    def register_magic_function(self, function: Any, kind: str, name: str) -> None:
        assert kind == "line_cell"
        self.magics[name] = function

    def push(self, variables: dict[str, Any]) -> None:
        self.variables.update(variables)


def test_login_renewed_by_another_thread_is_reused(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    transport = FlightTransport.later(world.url, "acme", "secret-of-acme", b"")
    login = transport._authenticate
    logins: list[int] = []
    sent: list[str] = []

    def log_in() -> None:
        logins.append(1)
        login()

    monkeypatch.setattr(transport, "_authenticate", log_in)

    def call() -> str:
        sent.append(transport._headers.bearer)
        if len(sent) == 1:  # Another thread was also rejected, and logged in first.
            log_in()
            raise flight.FlightUnauthenticatedError("[UNAUTHENTICATED] no token")
        return "answer"

    assert transport._retried(call) == "answer"
    assert len(logins) == 1
    assert sent == ["", transport._headers.bearer]
    assert sent[1]
    transport.close()


def test_unreachable_gateway_suggests_reconnecting() -> None:
    """After a cluster restart, the gateway may listen on another port."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        url = f"grpc://127.0.0.1:{server.getsockname()[1]}"
    with closing(FlightTransport.later(url, "acme", "secret", b"")) as transport:
        with pytest.raises(ExecutorUnavailable, match=r"connect\(\)") as gone:
            transport.query("SELECT 1", timeout_ms=1000, headers={}, name="one")
        assert url in str(gone.value)

        def refuse() -> None:
            raise flight.FlightUnavailableError("[EXECUTOR_UNAVAILABLE] none is left")

        with pytest.raises(ExecutorUnavailable, match=r"^none is left$"):
            transport._retried(refuse)
