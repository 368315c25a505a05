"""The administration of roles, grants, views and users' roles, against an in-memory metastore."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path

import pytest
import typer
from memory_store import MemoryStore
from simulated_world import COLUMNS, World, make_dataset
from typer.testing import CliRunner

from accel_dask import admin
from accel_dask.access import check
from accel_dask.access.changes import column_error
from accel_dask.admin.access import find_role
from accel_dask.cli import access, connection, tenants
from accel_dask.cli.dataset import holds
from accel_dask.errors import ConfigError, SchemaIncompatible
from accel_dask.metastore.base import Transaction
from accel_dask.metastore.records import put_record, read_view
from accel_dask.model.access.endpoints import Endpoint
from accel_dask.model.access.roles import Grant, Mask, Role, SqlView
from accel_dask.model.codec import decode
from accel_dask.model.ids import DatasetId, TenantId
from accel_dask.model.tenant import User, hash_token

ACME = TenantId("acme")
FLIGHTS, DAYS = DatasetId(ACME, "flights"), DatasetId(ACME, "days")
ON_DAYS = Grant(table="flights", where="day IN (SELECT d.day FROM days d)")
APP = typer.Typer()  # Building all commands for every call would take most of the tests' time.
APP.add_typer(access.roles, name="role")
APP.add_typer(access.views, name="view")
APP.add_typer(access.endpoints, name="endpoint")
APP.add_typer(tenants.users, name="user")
APP.command()(holds.rollback)


class Store(MemoryStore):
    """A metastore that can run a concurrent change just before the next commit."""

    race: Callable[[], object] | None = None

    def commit(self, transaction: Transaction) -> int:
        race, self.race = self.race, None
        if race is not None:
            race()
        return super().commit(transaction)

    def grants(self) -> tuple[Grant, ...]:
        return find_role(read_view(self), "acme", "eu").grants

    def user(self) -> User:
        (user,) = read_view(self).records(User)
        return user


@pytest.fixture(scope="module")
def world() -> World:
    """Return a cluster that serves `flights` and `days`, and retains an epoch of `flights`."""
    world, flights, days = World().begin(), make_dataset(retain_epochs=1), make_dataset(name="days")
    world.declare(flights, days)
    for number, dataset in enumerate((days, flights, flights), 1):
        world.publish(dataset, [f"s{number}"], number)
        world.settle()
    return world


@pytest.fixture
def store(world: World, monkeypatch: pytest.MonkeyPatch) -> Iterator[Store]:
    with Store() as store:
        for entry in world.view.entries.values():
            put_record(store, entry.record)
        put_record(store, Role(tenant=ACME, name="eu"))
        monkeypatch.setattr(connection, "cluster_store", lambda _: nullcontext(store))
        monkeypatch.setenv("ACCEL_CONFIG", "elsewhere.toml")
        yield store


def run(*arguments: str) -> str:
    done = CliRunner().invoke(APP, arguments, catch_exceptions=False)
    assert done.exit_code == 0, done.output
    return done.output


def test_a_second_grant_replaces_the_first_only_with_replace(store: Store) -> None:
    options = ("--where", "delay > 0", "--columns", "day", "--columns", "delay")
    run("role", "grant", "acme.eu", "acme.FLIGHTS", *options, "--mask", "delay=if(delay=1, 0, 2)")
    masks = (Mask(column="delay", expression="if(delay=1, 0, 2)"),)
    assert store.grants() == (
        Grant(table="flights", where="delay > 0", columns=("day", "delay"), masks=masks),
    )
    assert "delay > 0" in run("role", "show", "acme.eu")
    first = store.grants()
    run("role", "grant", "acme.eu", "flights", *options, "--mask", "delay=if(delay=1, 0, 2)")
    for second in (("flights",), ("Flights", *options), ("acme.flights", "--mask", "day=null")):
        with pytest.raises(ConfigError, match="--replace"):
            run("role", "grant", "acme.eu", *second)
    with pytest.raises(ConfigError, match="--replace"):
        admin.grant(store, "acme", "eu", Grant(table="flights"))
    assert store.grants() == first
    replaced = run("role", "grant", "acme.eu", "flights", "--replace")
    assert "previous grant: rows where delay > 0" in replaced
    assert store.grants() == (Grant(table="flights"),)
    run("role", "revoke", "acme.eu", "Flights")
    assert store.grants() == ()
    run("role", "drop", "acme.eu", "--yes")
    assert json.loads(run("role", "list", "--json")) == []


@pytest.mark.parametrize(
    ("command", "named"),
    [
        ("role|create|acme.eu", "exists"),
        ("role|create|acme.Admin", "reserved"),
        ("role|create|globex.eu", "globex"),
        ("role|grant|acme.reader|flights", "built in"),
        ("role|grant|acme.eu|flight", "'flights'"),
        ("role|grant|acme.eu|flights|--where|", "empty"),
        ("role|grant|acme.eu|flights|--where|true|--where|false", "--where"),
        ("role|grant|acme.eu|flights|--where|dely > 0", "dely"),
        ("role|grant|acme.eu|flights|--columns|", "empty"),
        ("role|grant|acme.eu|flights|--columns|dely", "dely"),
        ("role|grant|acme.eu|flights|--mask|dely=null", "dely"),
        ("role|grant|acme.eu|flights|--mask|delay=", "delay"),
        ("role|grant|acme.eu|flights|--mask|delay=1|--mask|DELAY=2", "exactly one"),
        ("role|revoke|acme.eu|flights", "no grant"),
        ("view|create|acme.flights|SELECT 1", "dataset acme.flights"),
        ("view|create|acme.Flights|SELECT 1", "dataset acme.flights"),
        ("view|create|acme.late|SELECT dely FROM flights", "dely"),
        ("view|create|acme.late|FROM late", "late"),
        ("view|create|acme.late", "--file"),
        ("user|create|ann|--role|us", "'us'"),
        ("user|create|ann", "--role"),
        ("user|create|ann|--claim|customer=7", "--role"),
        ("user|create|ann|--role|admin|--no-roles", "--role"),
        ("user|create|ann|--role|", "''"),
        ("user|set|nobody|--role|eu", "nobody"),
    ],
)
def test_an_invalid_command_changes_nothing(store: Store, command: str, named: str) -> None:
    revision = read_view(store).revision
    with pytest.raises(ConfigError, match=named):
        run(*command.split("|"))
    assert read_view(store).revision == revision


def test_a_view_is_replaced_only_if_its_grants_stay_valid(store: Store, tmp_path: Path) -> None:
    file = tmp_path / "late.sql"
    file.write_text("SELECT * FROM flights\nWHERE delay > 0;\n")
    run("view", "create", "acme.late", "--file", str(file))
    assert run("view", "show", "acme.late") == "SELECT * FROM flights\nWHERE delay > 0\n"
    run("role", "grant", "acme.eu", "late", "--where", "delay < 9")
    with pytest.raises(ConfigError, match="--replace"):
        run("view", "create", "acme.late", "FROM flights")
    with pytest.raises(ConfigError, match=r"role acme\.eu on late"):
        run("view", "create", "acme.late", "SELECT day FROM flights", "--replace")
    run("view", "create", "acme.late", "FROM flights", "--replace")
    assert json.loads(run("view", "list", "--json")) == [
        {"tenant": "acme", "name": "late", "sql": "FROM flights", "roles": ["eu"]}
    ]
    with pytest.raises(ConfigError, match=r"view acme\.late"):
        admin.create_dataset(store, make_dataset(name="LATE"))


def test_a_table_is_deleted_with_its_grants_unless_a_definition_reads_it(store: Store) -> None:
    admin.create_view(store, "acme", "late", "FROM flights WHERE delay > 0")
    for grant in (ON_DAYS, Grant(table="late")):
        admin.grant(store, "acme", "eu", grant)
    with pytest.raises(ConfigError, match=r"role acme\.eu on flights"):
        admin.delete_dataset(store, DAYS)
    with pytest.raises(ConfigError, match=r"View acme\.late"):
        admin.delete_dataset(store, FLIGHTS)
    run("view", "drop", "acme.late", "--yes")
    assert store.grants() == (ON_DAYS,)
    revision = read_view(store).revision
    admin.delete_dataset(store, FLIGHTS)
    assert (store.grants(), read_view(store).revision) == ((), revision + 1)


def test_an_invalid_definition_blocks_only_changes_that_concern_it(store: Store) -> None:
    put_record(store, SqlView(tenant=ACME, name="broken", sql="SELECT gone FROM days"))
    admin.grant(store, "acme", "eu", Grant(table="flights"))
    assert "warning" not in run("role", "show", "acme.eu")
    admin.grant(store, "acme", "eu", Grant(table="broken"))
    assert "warning: broken cannot be read" in run("role", "show", "acme.eu")
    assert column_error(read_view(store), ACME, {"days": COLUMNS[:1]}) is None
    with pytest.raises(ConfigError, match="lost"):
        admin.create_view(store, "acme", "broken", "SELECT lost FROM days", may_replace=True)
    with pytest.raises(ConfigError, match="broken"):
        admin.delete_dataset(store, DAYS)


def test_user_set_changes_roles_and_claims_but_not_the_token(store: Store) -> None:
    claims = ("--claim", "regions=EU", "--claim", "regions=a=b", "--claim", "customer=7")
    token = run("user", "create", "ann", "--role", "eu", *claims).split()[-1]
    (listed,) = json.loads(run("user", "list", "--json"))
    assert listed["roles"] == ["eu"]
    assert listed["claims"] == {"customer": ["7"], "regions": ["EU", "a=b"]}
    run("user", "set", "ann", "--claim", "shop=1", "--remove-claim", "regions")
    assert store.user().claims == (("customer", ("7",)), ("shop", ("1",)))
    with pytest.raises(ConfigError, match="User ann"):
        admin.drop_role(store, "acme", "eu")
    run("user", "set", "ann", "--no-roles")
    assert (store.user().roles, store.user().token_hashes(0)) == ((), (hash_token(token),))


def test_a_stored_user_without_roles_has_no_access() -> None:
    stored = b'{"name": "ann", "tenant": "acme", "token_sha256": "00"}'
    assert decode(stored, User).roles == ()


@pytest.mark.parametrize("table", ["flights", "late"])
def test_a_grant_with_masks_is_limited_to_the_current_columns(store: Store, table: str) -> None:
    admin.create_view(store, "acme", "late", "FROM flights")
    run("role", "grant", "acme.eu", table, "--mask", "delay=null")
    masked = Grant(table=table, masks=(Mask(column="delay", expression="null"),))
    admin.create_role(store, "acme", "us", [masked])
    listed = replace(masked, columns=tuple(column.name for column in COLUMNS))
    assert [role.grants for role in read_view(store).records(Role)] == [(listed,)] * 2


def test_a_grant_with_masks_on_an_unpublished_dataset_must_list_its_columns(store: Store) -> None:
    admin.create_dataset(store, make_dataset(name="later"))
    with pytest.raises(ConfigError, match="column list"):
        run("role", "grant", "acme.eu", "later", "--mask", "delay=null")
    run("role", "grant", "acme.eu", "later", "--mask", "delay=null", "--columns", "delay")


def test_a_table_that_is_created_again_has_no_grants(store: Store) -> None:
    admin.create_view(store, "acme", "late", "SELECT 1 AS one")
    for table in ("late", "days"):
        run("role", "grant", "acme.eu", table)
    admin.drop_view(store, "acme", "late")
    admin.delete_dataset(store, DAYS)
    admin.create_view(store, "acme", "days", "FROM flights")
    admin.create_dataset(store, make_dataset(name="late"))
    assert store.grants() == ()


def test_a_deleted_tenant_has_no_roles_and_no_views(store: Store) -> None:
    admin.create_view(store, "acme", "late", "FROM flights")
    store.race = lambda: admin.create_role(store, "acme", "us")
    admin.delete_tenant(store, "acme")
    assert read_view(store).of(Role) + read_view(store).of(SqlView) == ()


Command = Callable[[Store], object]
CONFLICTS: dict[str, tuple[Command, Command]] = {
    "policy": (
        lambda store: admin.grant(store, "acme", "eu", ON_DAYS),
        lambda store: admin.delete_dataset(store, DAYS),
    ),
    "view": (
        lambda store: admin.create_view(store, "acme", "late", "FROM flights"),
        lambda store: admin.delete_dataset(store, FLIGHTS),
    ),
    "name": (
        lambda store: admin.create_view(store, "acme", "late", "FROM flights"),
        lambda store: admin.create_dataset(store, make_dataset(name="Late")),
    ),
    "user": (
        lambda store: admin.create_user(store, "ann", "acme", roles=["eu"]),
        lambda store: admin.drop_role(store, "acme", "eu"),
    ),
}


@pytest.mark.parametrize("order", [1, -1])
@pytest.mark.parametrize("conflict", CONFLICTS)
def test_the_later_of_two_conflicting_commands_fails(
    store: Store, conflict: str, order: int
) -> None:
    first, second = CONFLICTS[conflict][::order]
    finished = []
    store.race = lambda: finished.append(first(store))
    with pytest.raises(ConfigError):
        second(store)
    assert finished


def test_concurrent_changes_of_a_role_are_both_kept(store: Store) -> None:
    admin.grant(store, "acme", "eu", Grant(table="days"))
    store.race = lambda: admin.revoke(store, "acme", "eu", "days")
    admin.grant(store, "acme", "eu", Grant(table="flights"))
    assert store.grants() == (Grant(table="flights"),)


def test_rollback_to_an_epoch_without_a_masked_column_fails(store: Store) -> None:
    earlier, _ = read_view(store).epochs_of(FLIGHTS)
    put_record(store, replace(earlier, columns=COLUMNS[:1]))
    run("role", "grant", "acme.eu", "flights", "--mask", "delay=null")
    with pytest.raises(SchemaIncompatible, match=r"role acme\.eu on flights"):
        admin.roll_back(store, FLIGHTS)
    assert read_view(store).serving(FLIGHTS).epoch == 2
    admin.revoke(store, "acme", "eu", "flights")
    assert [epoch.number for epoch in admin.roll_back(store, FLIGHTS)] == [1]


@pytest.mark.parametrize("where", ["day IN (SELECT f.day FROM flights f)", "day IS NOT NULL"])
def test_rollback_of_a_permissions_table_warns(store: Store, where: str) -> None:
    run("role", "grant", "acme.eu", "days", "--where", where)
    assert ("revoked" in run("rollback", "acme.flights")) == ("flights" in where)


def test_a_column_that_a_mapping_dataset_loses_does_not_bind_to_the_granted_table(
    store: Store,
) -> None:
    """The policy would become `day IN (SELECT flights.day ...)`, which includes every row."""
    run("role", "grant", "acme.eu", "flights", "--where", "day IN (SELECT day FROM days)")
    assert column_error(read_view(store), ACME, {"days": COLUMNS[1:]}) is not None
    correlated = "EXISTS (FROM days d WHERE d.day = flights.day)"
    run("role", "grant", "acme.eu", "flights", "--where", correlated, "--replace")


def test_no_sql_is_checked_without_definitions_or_changed_columns(
    store: Store, world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(check, "find_problems", lambda *_: pytest.fail("checked"))
    assert column_error(world.view, ACME, {"flights": COLUMNS[:1]}) is None
    assert column_error(read_view(store), ACME, {"flights": COLUMNS, "days": None}) is None


def create_endpoint(sql: str, *options: str) -> str:
    return run("endpoint", "create", "acme.late", "--sql", sql, *options)


def test_endpoint_is_created_granted_and_dropped(store: Store) -> None:
    sql = "FROM flights WHERE day IN ($Days) AND delay > $least AND $to::DATE > day LIMIT $n"
    options = ("--default", "n=5", "--optional", "least", "--type", "least=decimal(4, 1)")
    assert "/v1/endpoints/late?Days=...&to=..." in create_endpoint(f"{sql}; -- end", *options)
    shown = json.loads(run("endpoint", "show", "acme.late", "--json"))
    assert shown["sql"] == sql
    assert [tuple(one.values()) for one in shown["parameters"]] == [
        ("Days", "DATE[]", None),
        ("least", "DECIMAL(4,1)", []),
        ("n", "UINTEGER", ["5"]),
        ("to", "DATE", None),
    ]
    run("role", "create", "acme.web", "--endpoints-only")
    assert "role grant acme.web flights" in run("role", "grant", "acme.web", "--endpoint", "late")
    assert "Endpoints only: late" in run("role", "show", "acme.web")
    with pytest.raises(ConfigError, match="late"):
        create_endpoint("FROM days")
    create_endpoint("FROM days", "--replace")
    assert [one["roles"] for one in json.loads(run("endpoint", "list", "--json"))] == [["web"]]
    with pytest.raises(ConfigError, match=r"acme\.late"):
        admin.delete_dataset(store, DAYS)
    with pytest.raises(ConfigError, match="--endpoint"):  # The policy would silently be ignored.
        run("role", "grant", "acme.eu", "--endpoint", "late", "--where", "false")
    run("role", "grant", "acme.eu", "--endpoint", "late")
    run("role", "revoke", "acme.eu", "--endpoint", "late")
    assert find_role(read_view(store), "acme", "eu").endpoints == ()
    run("endpoint", "drop", "acme.late", "--yes")
    assert find_role(read_view(store), "acme", "web").endpoints == ()
    create_endpoint("FROM days")
    assert admin.delete_tenant(store, "acme").endpoints == ("late",)
    assert read_view(store).of(Endpoint) == ()


@pytest.mark.parametrize(
    "arguments",
    [
        ("DELETE FROM flights",),
        ("FROM absent",),
        ("FROM system.queries",),
        ("SELECT absent FROM flights",),
        ("FROM flights WHERE delay = ?",),
        ("SELECT $untyped",),
        ("FROM flights", "--type", "unused=DATE"),
        ("SELECT $a", "--type", "a=MAP(x)"),
        ("SELECT $a", "--type", "a=DATE) FROM days --"),
        ("SELECT $a", "--type", "a=DATE", "--default", "a=today"),
        ("FROM $a", "--type", "a=VARCHAR"),
        ("SELECT f.$a FROM flights f", "--type", "a=VARCHAR"),
        ("SELECT 1 AS $a", "--type", "a=VARCHAR"),
        ("SELECT COLUMNS('d' || $a) FROM flights", "--type", "a=VARCHAR"),
        ("SELECT * LIKE $a FROM flights", "--type", "a=VARCHAR"),
        (f"SELECT '{'x' * 20_000}'",),
    ],
    ids=lambda arguments: " ".join(arguments)[:50],
)
def test_invalid_endpoint_is_rejected(store: Store, arguments: tuple[str, ...]) -> None:
    with pytest.raises(ConfigError, match="late"):
        create_endpoint(*arguments)
    assert read_view(store).of(Endpoint) == ()
