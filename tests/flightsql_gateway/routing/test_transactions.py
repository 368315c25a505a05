"""A transaction reads each dataset at one epoch. Settings that would change results fail."""

from __future__ import annotations

from typing import Any

import pytest
from adbc_driver_flightsql import dbapi
from gateway_world import World, flights
from shipped_defaults import executes_repeats
from waiting import wait_until

from accel_dask.errors import InvalidQuery, ReadOnly
from accel_dask.model.ids import TenantId
from flightsql_gateway.protocols.sessions.commands import Command, SetTimeZone, command_of

ACME = TenantId("acme")
LOGIN = "acme", "secret-of-acme"
VERSION = "SELECT max(version) FROM flights"


def run_query(connection: Any, sql: str) -> Any:
    with connection.cursor() as cursor:
        cursor.execute(sql)
        return cursor.fetchone()


def refresh(world: World) -> None:
    world.serve("acme", {"flights": (2, [flights(2).drop_columns("delay")])}, generation=2)
    world.retire("acme", "flights", 1)
    world.wait_applied()


@pytest.mark.parametrize(
    ("sql", "command"),
    [
        ("begin", Command.BEGIN),
        ('/* {"app": "dbt"} */ -- x\n BEGIN TRANSACTION READ ONLY;', Command.BEGIN),
        ("START TRANSACTION ISOLATION LEVEL REPEATABLE READ, READ ONLY", Command.BEGIN),
        ("END", Command.COMMIT),
        ("rollback work ; ", Command.ROLLBACK),
        ('USE "accel"."acme"', Command.NOTHING),
        ("SET search_path = 'acme'", Command.NOTHING),
        ("SET timezone = 'UTC'", SetTimeZone("UTC")),
        ("set session time zone 'utc'", SetTimeZone("UTC")),
        ("SET TimeZone TO 'Etc/UTC';", SetTimeZone("UTC")),
        ("SET enable_progress_bar = false", Command.NOTHING),
        ("SET timezone = 'europe/berlin'", SetTimeZone("Europe/Berlin")),
        ("RESET TimeZone", SetTimeZone("")),
        ("RESET threads", Command.NOTHING),
        ("SET timezone = 'UTC'; DROP TABLE t", None),
        ("BEGIN; SELECT 1", None),
        ("ROLLBACK TO SAVEPOINT s", None),
        ("-- begin\nSELECT 1", None),
    ],
)
def test_commands_are_distinguished_from_other_statements(
    sql: str, command: Command | SetTimeZone | None
) -> None:
    assert command_of(sql, ACME) == command


@pytest.mark.parametrize(
    "sql",
    [
        "SET timezone = 'Europe/Nowhere'",
        "SET timezone = '+02:00'",
        "SET memory_limit = '1GB'",
        "SET integer_division = true",
        "SET default_null_order = 'nulls_first'",
        "USE rival",
        "SET schema = 'rival'",
    ],
)
def test_settings_that_change_results_are_rejected(sql: str) -> None:
    with pytest.raises((ReadOnly, InvalidQuery)):
        command_of(sql, ACME)


def test_transaction_keeps_its_epoch_while_other_session_advances(world: World) -> None:
    with world.connect(*LOGIN) as reader, world.connect(*LOGIN) as other:
        run_query(reader, "BEGIN")
        assert run_query(reader, VERSION) == (1,)
        refresh(world)
        assert run_query(other, VERSION) == (2,)
        assert run_query(reader, VERSION) == (1,)
        assert run_query(reader, "SELECT max(delay) FROM flights") == (49.5,)
        wait_until(lambda: bool((record := world.gateway_record()) and record.held_epochs))
        run_query(reader, "COMMIT")
        assert run_query(reader, VERSION) == (2,)
        assert world.app.pipeline.transactions.held() == ()


@executes_repeats
def test_transaction_with_retired_epoch_fails_until_it_ends(world: World) -> None:
    with world.connect(*LOGIN) as reader:
        run_query(reader, "BEGIN")
        run_query(reader, VERSION)
        refresh(world)
        world.forget_executor("acme")
        world.executors[0].leave()
        world.wait_applied()
        with pytest.raises(dbapi.Error, match=r"EPOCH_RETIRED.*acme\.flights at epoch 1.*ROLLBACK"):
            run_query(reader, VERSION)
        run_query(reader, "ROLLBACK")
        assert run_query(reader, VERSION) == (2,)


def test_closed_connection_pins_no_epoch(world: World) -> None:
    with world.connect(*LOGIN) as reader:
        run_query(reader, "BEGIN")
        run_query(reader, VERSION)
        refresh(world)
        assert world.app.pipeline.transactions.held()
    assert not world.app.pipeline.transactions.held()


def test_commit_without_transaction_is_an_error(world: World) -> None:
    with world.connect(*LOGIN) as reader:
        run_query(reader, "ROLLBACK")
        with pytest.raises(dbapi.Error, match="no transaction is active"):
            run_query(reader, "COMMIT")
