"""`apply`, `diff` and `export` against an in-memory metastore."""

from __future__ import annotations

import json
import os
import re
import stat
from collections.abc import Callable, Iterator
from contextlib import nullcontext
from dataclasses import fields, replace
from pathlib import Path
from typing import Any

import jsonschema
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
import typer
import yaml
from click.testing import Result
from docs_site.reference import SCHEMA, schema_text
from hypothesis import given, settings
from hypothesis import strategies as st
from memory_store import MemoryStore
from simulated_world import World, make_dataset
from typer.testing import CliRunner

from accel_dask import admin
from accel_dask.admin import configuration
from accel_dask.admin.configuration import DATASET_STATE, Policy, declared_records
from accel_dask.cli import connection, local_cluster
from accel_dask.cli.apply import commands
from accel_dask.cli.apply import settings as file_settings
from accel_dask.cli.apply.schema import json_schema
from accel_dask.cli.dataset.settings import change_settings, differences, is_immediate
from accel_dask.errors import ConcurrentChange, ConfigError, InvalidFiles
from accel_dask.metastore.base import Transaction
from accel_dask.metastore.records import delete_record, put_record, read_view
from accel_dask.model.access.endpoints import Endpoint, Parameter
from accel_dask.model.access.providers import SEPARATOR, IdentityProvider
from accel_dask.model.access.roles import Grant, Mask, Role, SqlView
from accel_dask.model.datasets.dataset import (
    ColdPolicy,
    Dataset,
    Hold,
    PublishRequest,
    Rollup,
    SourceSpec,
    Spread,
)
from accel_dask.model.datasets.fallback import FallbackPolicy, FallbackSpec
from accel_dask.model.datasets.uploads import UploadId
from accel_dask.model.ids import DatasetId, TenantId
from accel_dask.model.tenant import MIB, Quota, Tenant, User, hash_token
from accel_dask.scheduler_plugin.epochs.opening import declaration_digest

ROOT = Path(__file__).parents[2]
ACME = TenantId("acme")
ORDERS = DatasetId(ACME, "orders")
TOKEN = "s3cr3t-0123456789abcdef0123456789abcdef"
FILE = """\
tenants:
  acme:
    quota: {memory_bytes_per_host: 2GiB, deadline_ms: 30s}
    users:
      ann: {token_env: ANN_TOKEN, roles: [admin]}
      bob: {roles: [admin]}
    datasets:
      orders:
        source: {connector: parquet, path: data/orders, hive: no}
        sort_by: [day, city]
        poll: 5m
"""
VALIDATOR = jsonschema.Draft7Validator(json_schema())
APP = typer.Typer()  # Building all commands for every call would take most of the tests' time.
for command in (commands.apply, commands.diff, commands.export, local_cluster.up):
    APP.command()(command)


class Site:
    """An in-memory cluster, and a directory for files."""

    def __init__(self, store: MemoryStore, directory: Path) -> None:
        self.store, self.directory = store, directory

    def run(self, *arguments: object) -> Result:
        with pytest.MonkeyPatch.context() as patched:
            patched.setattr(connection, "cluster_store", lambda _: nullcontext(self.store))
            patched.setenv("ACCEL_CONFIG", "elsewhere.toml")
            return CliRunner().invoke(APP, [str(argument) for argument in arguments])

    def write(self, text: str, name: str = "tenants.yaml") -> Path:
        file = self.directory / name
        file.parent.mkdir(exist_ok=True)
        file.write_text(text)
        return file

    def try_apply(self, text: str, *options: object) -> Result:
        return self.run("apply", "-f", self.write(text), "--no-check", "--no-wait", *options)

    def apply(self, text: str, *options: object) -> str:
        done = self.try_apply(text, *options)
        assert done.exit_code == 0, (done.output, done.exception)
        return done.output

    def diff(self, text: str, *options: object) -> Result:
        return self.run("diff", "-f", self.write(text), "--no-check", *options)

    @property
    def records(self) -> list[Any]:
        return declared_records(read_view(self.store), Policy())

    @property
    def revision(self) -> int:
        return read_view(self.store).revision

    def user(self, name: str) -> User:
        return next(user for user in read_view(self.store).records(User) if user.name == name)

    def dataset(self) -> Dataset:
        return admin.find_dataset(read_view(self.store), ORDERS)

    def take_requests(self) -> list[str]:
        requests = list(read_view(self.store).records(PublishRequest))
        for request in requests:
            delete_record(self.store, request.path)
        return [request.name for request in requests]


@pytest.fixture
def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Site]:
    monkeypatch.setenv("ANN_TOKEN", TOKEN)
    with MemoryStore() as store:
        yield Site(store, tmp_path)


def reported(result: Result) -> list[tuple[int, str]]:
    """Return the line and the last key of each error."""
    assert isinstance(result.exception, InvalidFiles), (result.output, result.exception)
    found = re.findall(
        r"^\S+\.yaml:(\d+): (?:(tenants\S*): )?", str(result.exception), re.MULTILINE
    )
    return [(int(line), keys.rpartition(".")[2]) for line, keys in found]


# Export, then apply

NAMES = st.sampled_from(["a", "no", "null", "on", "y", "e1", "orders", "x_1"])
TEXTS = st.sampled_from(["no", "010", "~", "1e3", "a, b", " a", "é #:", "a\nb", "<<", "2025-01-01"])
TEXTS |= st.text(st.characters(codec="utf-8", exclude_characters="/"), min_size=1, max_size=6)
SIZES = st.integers(1, 2**40) | st.sampled_from([1000, 1024, 3 * MIB, 5 * 10**9])
SECONDS = st.floats(1e-6, 1e7) | st.sampled_from([60.0, 90.0, 7200.0, 86400.0])
LISTS = st.lists(TEXTS, max_size=3).map(tuple)


def spec(kind: type, name: st.SearchStrategy[Any], **options: Any) -> st.SearchStrategy[Any]:
    required, optional = options.pop("required"), options.pop("optional")
    pairs = st.fixed_dictionaries(required, optional=optional).map(
        lambda d: tuple(sorted(d.items()))
    )
    return st.builds(kind, **{fields(kind)[0].name: name}, options=pairs, **options)


ROLLUPS = st.builds(
    Rollup,
    name=NAMES,
    dimensions=st.sampled_from([(), ("city",), ("date_trunc('day', ts)", '"a, b"')]),
    measures=st.sampled_from([("count(*)",), ("sum(a * (1 - b))", "max(a)")]),
)
DATASET_FIELDS = {
    "source": spec(
        SourceSpec,
        st.just("parquet"),
        required={"path": st.sampled_from(["/data/a", "/data/a/", "s3://lake/*.parquet"])},
        optional={"schema": TEXTS, "s3.secret-access-key_file": TEXTS},
    )
    | spec(
        SourceSpec,
        st.just("engine"),
        required={"uri": st.just("postgresql://reader@db/shop"), "query": TEXTS},
        optional={"password_env": st.just("ACCEL_SOURCE_SHOP"), "tls_ca_file": TEXTS},
    ),
    "columns": LISTS,
    "row_filter": st.sampled_from([None, "true", "null", "city = 'a: #b'"]),
    "sort_by": LISTS,
    "replicas": st.integers(1, 5),
    "spread": st.sampled_from(Spread),
    "distribute_by": st.just("") | TEXTS,
    "buckets": st.none() | st.integers(1, 256),
    "shard_target_bytes": SIZES,
    "merged_shard_bytes": st.just(0) | SIZES,
    "rollups": st.lists(ROLLUPS, max_size=3, unique_by=lambda rollup: rollup.name).map(tuple),
    "allows_automatic_rollups": st.booleans(),
    "cold": st.sampled_from(ColdPolicy),
    "hot_shards": st.none() | st.integers(0, 9),
    "pin_where": st.sampled_from([None, "true", "day >= '2025-01-01'"]),
    "guaranteed_bytes": st.integers(0, MIB),
    "poll_seconds": st.just(0.0) | SECONDS,
    "max_staleness_seconds": SECONDS,
    "fallback": st.none()
    | spec(
        FallbackSpec,
        st.just("postgresql"),
        policy=st.sampled_from(FallbackPolicy),
        required={"uri": st.just("postgresql://db:5432/shop")},
        optional={"password_env": st.just("ACCEL_ENGINE_PG"), "pool_size": st.just("4")},
    ),
    "epoch_set": st.just("") | NAMES,
    "watermark": st.just("") | TEXTS,
    "checks": st.lists(
        st.sampled_from(["unique(a, b)", "count(*) >= previous(count(*))", "max(a) <> ': #'"]),
        unique=True,
    ).map(tuple),
    "has_default_checks": st.booleans(),
    "retain_epochs": st.integers(0, 32),
    "retain_seconds": st.just(0.0) | SECONDS,
    "description": st.sampled_from(["", "null", "Orders: one row each.\n# Not a comment"]),
    "column_descriptions": st.sampled_from([(), (("a: b", "yes"), ("shop_key", "It's 1 €"))]),
}
QUOTA_FIELDS = {field.name: SIZES for field in fields(Quota)} | {
    "memory_bytes_per_host": st.integers(1024 * MIB, 2**40),
    "memory_bytes_on_all_hosts": st.integers(1024 * MIB, 2**40),
    "executor_memory_bytes": st.integers(1, 512 * MIB),
    "cpu_weight": st.integers(1, 10_000),
    "result_cache_bytes": st.just(0) | SIZES,
}


def consistent(dataset: Dataset) -> Dataset:
    """Clear the settings that exclude each other."""
    if dataset.spread is Spread.EVERYWHERE or dataset.cold is ColdPolicy.ALLOW:
        dataset = replace(dataset, distribute_by="")
    if not dataset.distribute_by:
        dataset = replace(dataset, buckets=None)
    unpinned = replace(dataset, pin_where=None, guaranteed_bytes=0)
    if dataset.cold is ColdPolicy.REFUSE:
        return replace(unpinned, hot_shards=None)
    pinned = dataset if dataset.hot_shards is None else unpinned
    return replace(pinned, retain_epochs=0, retain_seconds=0.0)


TENANTS = st.tuples(
    st.fixed_dictionaries({}, optional=QUOTA_FIELDS),
    st.lists(TEXTS.filter(lambda user: SEPARATOR not in user), max_size=2, unique=True),
    st.dictionaries(NAMES, st.fixed_dictionaries(DATASET_FIELDS), max_size=2),
)


@pytest.mark.property
@settings(max_examples=25)
@given(tenants=st.dictionaries(NAMES, TENANTS, max_size=2))
def test_export_recreates_the_cluster_and_a_second_apply_writes_nothing(
    tmp_path_factory: pytest.TempPathFactory, tenants: dict[str, Any]
) -> None:
    directory = tmp_path_factory.mktemp("export")
    with MemoryStore() as first, MemoryStore() as second:
        for tenant, (quota, users, datasets) in tenants.items():
            admin.create_tenant(first, tenant, Quota(**quota))
            for user in users:
                admin.create_user(first, f"{user}@{tenant}", tenant, roles=["admin"])
                admin.rotate_token(first, f"{user}@{tenant}", keep_old_seconds=len(users) - 1)
            for name, values in datasets.items():
                dataset = Dataset(tenant=TenantId(tenant), name=name, **values)
                admin.create_dataset(first, consistent(dataset))
        original, copy = Site(first, directory), Site(second, directory)
        hashes = ("--token-hashes", directory / "hashes.json")
        text = original.run("export", *hashes).stdout
        VALIDATOR.validate(yaml.safe_load(text))
        copy.apply(text, *hashes)
        assert copy.records == original.records
        revision = copy.revision
        copy.apply(text, "--prune")
        assert copy.revision == revision


def test_descriptions_need_no_publish_and_are_not_masked(site: Site) -> None:
    site.apply(FILE)
    site.take_requests()
    with_texts = (
        f"{FILE}        description: Orders\n        column_descriptions: {{shop_key: Shop}}\n"
    )
    assert "column_descriptions.shop_key: none -> Shop" in site.diff(with_texts).output
    before = declaration_digest(site.dataset())
    site.apply(with_texts)
    assert declaration_digest(site.dataset()) == before
    changed = change_settings(site.dataset(), ["column_descriptions.SHOP_KEY=", "description=New"])
    assert (changed.description, changed.column_descriptions) == ("New", ())
    assert all(map(is_immediate, differences(site.dataset(), changed)))


@pytest.mark.parametrize(
    ("lines", "named"),
    [
        (f"description: {'x' * 2001}", "2,001"),
        ('column_descriptions: {day: "a\\0"}', "column_descriptions.day"),
        (f"column_descriptions: { {f'c{n}': 'x' * 2000 for n in range(33)} }", "64,000"),
    ],
    ids=["long", "unprintable", "large"],
)
def test_invalid_description_is_rejected(site: Site, lines: str, named: str) -> None:
    result = site.try_apply(f"{FILE}        {lines}\n")
    assert len(reported(result)) == 1
    assert named in str(result.exception)


def test_description_of_unknown_column_is_rejected(site: Site) -> None:
    (site.directory / "data/orders").mkdir(parents=True)
    pq.write_table(pa.table({"day": [1], "city": ["a"]}), site.directory / "data/orders/0.parquet")
    text = FILE.replace(", hive: no", "") + "        column_descriptions: {DAY: When, cty: Where}\n"
    message = str(site.run("apply", "-f", site.write(text), "--no-wait").exception)
    assert "column_descriptions.cty" in message
    assert "'city'" in message


def test_every_field_is_in_the_format_and_in_the_property_test() -> None:
    def names(record: type) -> set[str]:
        return {field.name for field in fields(record)}

    declared = names(Dataset) - {"tenant", "name", *DATASET_STATE}
    settable = {setting.field for setting in file_settings.DATASET.values()}
    assert declared == settable | set(file_settings.DATASET_SECTIONS), (
        "Add the field to SETTINGS in cli/dataset/settings.py, or to DATASET_STATE."
    )
    assert declared == DATASET_FIELDS.keys()
    assert names(Quota) == file_settings.QUOTA.keys() == QUOTA_FIELDS.keys()
    assert names(Rollup) == {"name", "tables", *file_settings.ROLLUP}  # The master sets `tables`.
    assert names(FallbackSpec) == {"options", *file_settings.FALLBACK}
    assert names(SourceSpec) == {"connector", "options"}
    assert names(Tenant) == {"tenant", "quota"}
    assert names(User) == {
        "name", "tenant", "token_sha256", "token_until_ms", "old_tokens", "verifiers",
        *file_settings.USER_ACCESS,
    }  # fmt: skip
    provider_fields = {setting.field for setting in file_settings.PROVIDER.values()}
    assert names(IdentityProvider) == {"tenant", "name", "group_roles", *provider_fields}
    assert names(Role) == {"tenant", "name", *file_settings.ROLE_KEYS}
    assert names(Grant) == {"table", *file_settings.GRANT_KEYS}
    assert names(SqlView) == {"tenant", "name", "sql"}
    assert names(Endpoint) == {"tenant", "name", "sql", "description", "parameters"}
    assert names(Parameter) == {"name", "type", "default"}


WITH_ENDPOINT = f"""{FILE}\
    roles:
      web: {{grants: {{orders: }}, endpoints: [top], endpoints_only: true}}
    endpoints:
      top:
        description: The largest orders.
        sql: FROM orders WHERE city IN ($cities) AND day > $since AND note = $note LIMIT $rows;
        parameters:
          since: {{type: date, default: null}}
          rows: {{type: int, default: 10}}
          cities: {{type: "text[]", default: [Lyon, "null"]}}
          note: {{type: VARCHAR}}
"""


def test_endpoints_are_applied_exported_and_pruned(site: Site) -> None:
    assert "parameters.rows: INTEGER, default '10'" in site.apply(WITH_ENDPOINT)
    (endpoint,) = read_view(site.store).records(Endpoint)
    assert [(one.name, one.type, one.default) for one in endpoint.parameters] == [
        ("cities", "VARCHAR[]", ("Lyon", "null")),
        ("note", "VARCHAR", None),
        ("rows", "INTEGER", ("10",)),
        ("since", "DATE", ()),
    ]
    exported = site.run("export").stdout
    VALIDATOR.validate(yaml.safe_load(exported))
    assert site.diff(exported, "--prune").exit_code == 0
    revision = site.revision
    for refused, options in (
        (WITH_ENDPOINT.replace(", endpoints_only: true", ""), ()),  # It needs confirmation.
        (WITH_ENDPOINT.replace("endpoints_only: true", "endpoints_only: "), ("--yes",)),
        (WITH_ENDPOINT.replace("default: 10", "default: ten"), ("--yes",)),
        (WITH_ENDPOINT.replace("note: {type: VARCHAR}", ""), ("--yes",)),
        (WITH_ENDPOINT.replace("FROM orders", "FROM absent"), ("--yes",)),
        (WITH_ENDPOINT.partition("    endpoints:\n")[0], ("--prune", "--yes")),
    ):
        done = site.try_apply(refused, *options)
        assert isinstance(done.exception, ConfigError | SystemExit), refused
    assert site.revision == revision
    site.apply(FILE, "--prune", "--yes")
    assert read_view(site.store).of(Endpoint) == ()


def test_export_uses_units_and_omits_defaults(site: Site) -> None:
    site.apply(FILE)
    source = {"connector": "parquet", "hive": "no", "path": f"{site.directory}/data/orders"}
    assert yaml.safe_load(site.run("export").stdout)["tenants"]["acme"] == {
        "quota": {"memory_bytes_per_host": "2GiB", "deadline_ms": "30s"},
        "users": {"ann": {"roles": ["admin"]}, "bob": {"roles": ["admin"]}},
        "datasets": {"orders": {"source": source, "sort_by": ["day", "city"], "poll": "5m"}},
    }


def test_the_published_schema_is_current_and_rejects_mistakes() -> None:
    assert SCHEMA.read_text() == schema_text(), "Run `make reference` and commit the result."
    jsonschema.Draft7Validator.check_schema(json.loads(SCHEMA.read_text()))
    assert VALIDATOR.is_valid(yaml.safe_load(FILE))
    for right, wrong in (("poll", "pol"), ("5m", "soon"), ("2GiB", "2 gigs"), ("source", "x")):
        assert not VALIDATOR.is_valid(yaml.safe_load(FILE.replace(right, wrong)))


def test_the_example_is_valid(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DASHBOARD_TOKEN", TOKEN)
    text = (ROOT / "examples" / "tenants.yaml").read_text()
    VALIDATOR.validate(yaml.safe_load(text))
    site.apply(text)
    assert site.diff(text).exit_code == 0


# Changes


def test_diff_shows_changes_and_has_exit_codes(site: Site) -> None:
    assert site.diff(FILE).exit_code == 1
    assert site.records == []
    site.apply(FILE)
    assert site.diff(FILE).exit_code == 0
    changed = site.diff(FILE.replace("poll: 5m", "replicas: 2"))
    assert changed.exit_code == 1
    assert "~ dataset acme.orders\n    replicas: 1 -> 2\n    poll: 5m -> 0\n" in changed.output
    assert site.diff(FILE.replace("poll", "pol")).exit_code == 2


def test_only_prune_deletes(site: Site) -> None:
    site.apply(FILE + "  shop:\n    users: {eve: {roles: []}}\n")
    before = site.records
    site.apply("tenants: {acme: {quota: {memory_bytes_per_host: 2GiB, deadline_ms: 30s}}}")
    assert site.records == before
    assert site.try_apply("tenants: {acme: }", "--prune").exit_code == 1, "not confirmed"
    assert isinstance(site.try_apply("", "--prune", "--yes").exception, InvalidFiles)
    assert site.records == before
    site.apply("tenants: {acme: }", "--prune", "--yes", "--tenant", "acme")
    assert [one.path for one in site.records] == [
        ("tenant", "acme"), ("tenant", "shop"), ("user", "eve"),
    ]  # fmt: skip
    site.apply("tenants:", "--prune", "--yes")
    assert site.records == []


def test_an_uploaded_dataset_is_not_exported_and_is_pruned_only_with_its_tenant(site: Site) -> None:
    site.apply(FILE)
    upload = UploadId("cluster", DatasetId(ACME, "goals"), 1, "0" * 32)
    source = SourceSpec(connector="parquet", options=(("path", f"/uploads/{upload}"),))
    put_record(site.store, Dataset(tenant=ACME, name="goals", source=source))
    assert site.diff(FILE, "--prune").exit_code == 0
    exported = site.run("export")
    assert "goals" not in exported.stdout
    assert "acme.goals" in exported.stderr
    site.apply("tenants: {acme: }", "--prune", "--yes")
    assert [one.name for one in read_view(site.store).records(Dataset)] == ["goals"]
    site.apply("tenants:", "--prune", "--yes")
    assert not list(read_view(site.store).records(Dataset))


def test_only_prune_resets_a_quota_that_is_in_no_file(site: Site) -> None:
    site.apply(FILE)
    (tenant, *_), users = site.records, "tenants: {acme: {users: {eve: {roles: []}}}}"
    assert "quota of tenant acme" in site.apply(users)
    assert site.records[0] == tenant
    site.apply(users, "--prune", "--yes")
    assert site.records[0].quota == Quota()
    site.apply(FILE)
    site.apply("tenants: {acme: {quota: {}}}")
    assert site.records[0].quota == Quota()


def test_prune_never_overlooks_a_subdirectory(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    site.apply("tenants: {acme: , shop: }")
    directory = site.write("tenants: {acme: }", "all/acme.yaml").parent
    (directory / "linked").symlink_to(site.write("tenants: {shop: }", "other/shop.yaml").parent)
    (directory / "loop").symlink_to(directory)
    assert site.run("apply", "-f", directory, "--prune", "--yes").exit_code == 0
    assert len(site.records) == 2

    def scan(path: Any, scandir: Any = os.scandir) -> Any:  # File modes do not restrict root.
        if str(path).endswith("linked"):
            raise PermissionError(13, "Permission denied", str(path))
        return scandir(path)

    monkeypatch.setattr(os, "scandir", scan)
    done = site.run("apply", "-f", directory, "--prune", "--yes")
    assert isinstance(done.exception, InvalidFiles)
    assert len(site.records) == 2


def test_a_crash_of_diff_is_not_reported_as_a_difference(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(commands, "plan_changes", lambda *_: 1 / 0)
    done = site.diff(FILE)
    assert done.exit_code == commands.FAILED
    assert "ZeroDivisionError" in done.stderr


def test_holds_and_automatic_rollups_survive(site: Site) -> None:
    site.apply(FILE)
    automatic = (Rollup(name="auto", dimensions=(), measures=("count(*)",)),)
    held = replace(site.dataset(), hold=Hold(snapshot="7", since_ns=1), automatic_rollups=automatic)
    put_record(site.store, held)
    assert site.diff(FILE).exit_code == 0
    site.apply(FILE.replace("5m", "1m"))
    assert site.dataset() == replace(held, poll_seconds=60)
    assert "snapshot 7" in site.run("export").stderr


def test_files_of_a_directory_are_combined(site: Site) -> None:
    site.write("x-big: &big {threads: 8, concurrency: 9}\n"
               "tenants: {acme: {quota: {<<: *big, threads: 3}}}", "all/quota.yml")  # fmt: skip
    site.write(
        "tenants: {acme: {users: {ann: {token_file: ann, roles: [admin]}}}}", "all/users.yaml"
    )
    site.write(TOKEN + "\n", "all/ann")
    site.write("not: valid", "all/.hidden.yaml")
    assert site.run("apply", "-f", site.directory / "all").exit_code == 0
    assert site.records[0].quota == Quota(threads=3, concurrency=9)
    assert site.user("ann").token_sha256 == hash_token(TOKEN)
    twice = site.run("apply", "-f", site.directory / "all", "-f", site.write(FILE), "--no-check")
    assert reported(twice) == [(3, "quota"), (5, "ann")]


def test_datasets_are_published_until_they_are_served_with_their_settings(site: Site) -> None:
    world = World().begin()
    source = SourceSpec(connector="parquet", options=(("path", "/a"),))
    dataset = replace(make_dataset(name="orders"), source=source)
    text = "tenants: {acme: {datasets: {orders: {source: {connector: parquet, path: /a}, %s}}}}"
    site.apply(text % "")
    assert site.take_requests() == ["orders"]
    site.apply(text % "")
    assert site.take_requests() == ["orders"], "the first request was lost"
    world.declare(dataset)
    world.publish(dataset, ["s1"])
    world.settle()
    for entry in world.view.entries.values():
        if entry.record.KIND in {"epoch", "serving"}:
            put_record(site.store, entry.record)
    site.apply(text % "poll: 1m, rollups: {all: {measures: count(*)}}")
    assert site.take_requests() == []
    site.apply(text % "replicas: 2", "--no-publish")
    assert site.take_requests() == []
    site.apply(text % "replicas: 2")
    assert site.take_requests() == ["orders"]


def test_a_quota_can_move_between_tenants_only_if_the_result_fits() -> None:
    world = World().begin()
    world.write(Tenant(tenant=TenantId("shop")))
    for dataset in (make_dataset("acme"), make_dataset("shop")):
        world.declare(dataset)
        world.publish(dataset, [f"s-{dataset.tenant}"])
        world.settle()
    cpu = 100 * next(iter(world.view.workers.values())).record.cores

    def errors(acme: int, shop: int) -> int:
        tenants = tuple(
            replace(
                one, quota=replace(one.quota, cpu_guarantee_percent=percent, suspend_after_ms=0)
            )
            for one, percent in zip(world.view.records(Tenant), (acme, shop), strict=True)
        )
        wanted = configuration.Configuration(tenants=tenants)
        plan = configuration.plan_changes(world.view, wanted, Policy())
        return len(list(configuration.plan_errors(world.view, plan)))

    assert errors(cpu - 1, 1) == 0
    assert errors(cpu - 10, cpu - 10) == 2, "each quota would fit on its own"


# Errors


def test_all_errors_are_reported_with_their_lines_and_nothing_changes(site: Site) -> None:
    done = site.try_apply("""\
tenants:
  good:
  acme:
    quota:
      memory_bytes_per_host: lots
      threads: 0
      concurrencyy: 4
    users:
      ann: {token_env: UNSET_TOKEN, roles: []}
    datasets:
      orders:
        source:
          connector: parquet
          paht: /data
        replicas: 0
        poll: -1
        hot_shards: 3
        spread: [a]
        rollups:
          daily: {measures: [median(x]}
        fallback: {engine: oracle}
        replicas: 2
      lines: {}
      2nd: {source: {connector: parquet, path: /a}}
""")
    assert reported(done) == [
        (5, "memory_bytes_per_host"), (6, "threads"), (7, "concurrencyy"), (9, "token_env"),
        (12, "source"), (14, "paht"), (15, "replicas"), (16, "poll"), (17, "hot_shards"),
        (18, "spread"), (20, "daily"), (21, "fallback"), (22, "replicas"), (23, "lines"),
        (24, "2nd"),
    ]  # fmt: skip
    assert "'concurrency'" in str(done.exception)
    assert "'path'" in str(done.exception)
    assert site.records == []


@pytest.mark.parametrize(
    "text",
    [
        "tenants:\n  a: b: c",
        "\n[1]",
        "tenants:\n  a: &a {<<: *a}",
        "tenants:\n  [a]: b",
        'tenants:\n  a: {users: {"\\ud800": }}',
        'tenants:\n  a: {users: {ann: {token_file: "\\ud800", roles: []}}}',
    ],
)
def test_malformed_documents_get_a_line(site: Site, text: str) -> None:
    assert [line for line, _ in reported(site.try_apply(text))] == [2]


@pytest.mark.parametrize("spread", ["together", "everywhere"])
def test_a_key_contradicts_an_explicit_spread(site: Site, spread: str) -> None:
    done = site.try_apply(f"{FILE}        distribute_by: city\n        spread: {spread}\n")
    assert reported(done) == [(13, "spread")]
    assert f"spread={spread}" in str(done.exception)


def test_sources_are_checked_before_the_first_write(site: Site) -> None:
    assert reported(site.run("apply", "-f", site.write(FILE.replace(", hive: no", "")))) == [
        (9, "source")
    ]
    (site.directory / "data" / "orders").mkdir(parents=True)
    pq.write_table(pa.table({"day": [1]}), site.directory / "data" / "orders" / "0.parquet")
    done = site.run("apply", "-f", site.directory / "tenants.yaml")
    assert reported(done) == [(8, "orders")]
    assert "city" in str(done.exception)
    assert site.records == []


def test_up_rejects_a_bad_file_before_it_starts(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("ACCEL_HOME", str(site.directory))
    monkeypatch.setattr(local_cluster, "starting_cluster", lambda _: pytest.fail("started"))
    done = site.run("up", "--detach", "-f", site.write(FILE.replace("5m", "-5")))
    assert reported(done) == [(11, "poll")]


# Roles and views

ACCESS = """\
tenants:
  acme:
    users:
      ann: {roles: [eu, eu], claims: {customer: 007, cities: [Lyon, "a, b"], none: []}}
    roles:
      eu:
        grants:
          orders:
            where: city IN (claim('cities'))
            columns: [city, email, phone]
            masks: {phone: "'x'", email: null}
          big:
      empty:
    views:
      big:
        sql: |
          SELECT *  -- é
          FROM orders;
    datasets:
      orders: {source: {connector: parquet, path: /data/orders}}
"""


def test_roles_views_and_claims_survive_an_export(site: Site) -> None:
    VALIDATOR.validate(yaml.safe_load(ACCESS))
    assert "grants.orders: rows where city IN (claim('cities')); " in site.apply(ACCESS)
    *_, view, _, eu, ann = site.records
    assert view.sql == "SELECT *  -- é\nFROM orders"
    assert eu.grants == (
        Grant(table="big"),
        Grant(
            table="orders",
            where="city IN (claim('cities'))",
            columns=("city", "email", "phone"),
            masks=(Mask(column="email", expression="null"), Mask(column="phone", expression="'x'")),
        ),
    )
    assert ann.roles == ("eu",)
    assert ann.claims == (("cities", ("Lyon", "a, b")), ("customer", ("007",)), ("none", ()))
    assert site.diff(ACCESS, "--prune").exit_code == 0
    hashes = ("--token-hashes", site.directory / "hashes.json")
    text = site.run("export", *hashes).stdout
    VALIDATOR.validate(yaml.safe_load(text))
    with MemoryStore() as store:
        copy = Site(store, site.directory)
        copy.apply(text, *hashes)
        assert copy.records == site.records


def test_an_omitted_grant_is_revoked_but_only_prune_deletes_roles_and_views(site: Site) -> None:
    site.apply(ACCESS)
    fewer = yaml.safe_load(ACCESS)
    acme = fewer["tenants"]["acme"]
    del acme["roles"]["eu"]["grants"]["big"], acme["roles"]["empty"], acme["views"]
    output = site.apply(yaml.safe_dump(fewer))
    assert "~ role acme.eu\n    grants.big: all rows; all columns -> none\n" in output
    assert "only with --prune: view acme.big, role acme.empty" in output
    assert [grant.table for grant in site.records[-2].grants] == ["orders"]
    site.apply(yaml.safe_dump(fewer), "--prune", "--yes")
    assert [one.path[-1] for one in site.records] == ["acme", "orders", "eu", "ann"]
    site.apply("tenants:", "--prune", "--yes")
    assert site.records == []


def test_prune_keeps_what_a_user_or_view_needs(site: Site) -> None:
    site.apply(ACCESS)
    before = site.records
    text = "tenants:\n acme:\n  users: {ann: }\n  views:\n   big: {sql: FROM orders}"
    assert reported(site.try_apply(text, "--prune", "--yes")) == [(3, "ann"), (5, "sql")]
    assert site.records == before


def test_an_omission_never_makes_a_restricted_user_an_administrator(site: Site) -> None:
    site.apply(ACCESS)
    ann, bare = site.user("ann"), ACCESS.replace(ACCESS.splitlines()[3], "      ann:")
    assert "No changes." in site.apply(bare, "--prune", "--yes")
    hashes = ("--token-hashes", site.directory / "hashes.json")
    site.run("export", *hashes)
    admin.delete_user(site.store, "ann")
    assert reported(site.try_apply(bare, *hashes)) == [(4, "ann")]
    site.apply(ACCESS, *hashes)
    assert site.user("ann") == ann
    for entry in ("", "{}", "{claims: {customer: 7}}"):
        new_user = f"tenants: {{acme: {{users: {{cid: {entry}}}}}}}"
        assert reported(site.try_apply(new_user)) == [(1, "cid")]
    site.apply("tenants: {acme: {users: {ann: {roles: [eu]}, bob: {roles: }}}}")
    assert (site.user("bob").roles, site.user("ann").claims) == ((), ())


@pytest.mark.parametrize(
    ("changed", "lifted"),
    [
        ({"where": None}, "row policy"),
        ({"masks": {"phone": "null"}}, "mask of email"),
        ({"masks": None, "columns": None}, "column list"),
        ({"masks": {"PHONE": "null"}, "columns": ["city", "phone"]}, None),
    ],
)
def test_removing_a_restriction_from_a_grant_requires_confirmation(
    site: Site, changed: dict[str, Any], lifted: str | None
) -> None:
    site.apply(ACCESS)
    before, file = site.records, yaml.safe_load(ACCESS)
    grants = file["tenants"]["acme"]["roles"]["eu"]["grants"]
    grants["orders"] = {key: value for key, value in (grants["orders"] | changed).items() if value}
    done = site.try_apply(yaml.safe_dump(file))
    if lifted:
        assert lifted in done.output
        assert (done.exit_code, site.records) == (1, before)
        site.apply(yaml.safe_dump(file), "--yes")
    assert site.records != before


def test_a_declared_grant_with_masks_must_list_its_columns(site: Site) -> None:
    text = ACCESS.replace("            columns: [city, email, phone]\n", "")
    assert reported(site.try_apply(text)) == [(8, "orders")]


def test_changing_roles_keeps_the_token(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    site.apply(FILE)
    tokens = [site.user(name).token_verifiers(0) for name in ("ann", "bob")]
    readers = FILE.replace("[admin]", "reader", 1).replace("[admin]", "[reader]")
    monkeypatch.setattr(connection, "is_local", lambda _: True)
    monkeypatch.setattr(commands, "forget_tokens", pytest.fail)
    monkeypatch.setattr(commands, "save_token", pytest.fail)
    output = site.apply(readers)
    assert output.count("    roles: [admin] -> [reader]\n") == 2
    assert "token" not in output
    assert [site.user(name).token_verifiers(0) for name in ("ann", "bob")] == tokens
    assert "No changes." in site.apply(readers)


def test_errors_in_roles_and_views_have_their_lines(site: Site) -> None:
    done = site.try_apply("""\
tenants:
  acme:
    users:
      ann:
        roles: [nobody]
        claims: {customer: }
    roles:
      Reader:
      a:
        grants:
          ordrs:
          orders: {where: }
      b: {grants: {orders: {columns: }}}
      c: {grants: {orders: {where: "city ="}}}
      d: {grants: {orders: {mask: {email: null}}}}
    views:
      ORDERS: {sql: SELECT 1}
      lost: {sql: FROM nowhere}
      blank:
    datasets:
      orders: {source: {connector: parquet, path: /a}}
""")
    assert reported(done) == [
        (5, "roles"), (6, "customer"), (8, "Reader"), (11, "ordrs"), (12, "orders"),
        (13, "orders"), (14, "orders"), (15, "mask"), (17, "ORDERS"), (18, "sql"), (19, "blank"),
        (21, "orders"),
    ]  # fmt: skip
    assert site.records == []


def test_a_view_cannot_be_created_on_a_dataset_that_is_being_pruned(site: Site) -> None:
    site.apply(FILE)
    without = FILE.partition("    datasets:")[0]
    before_first_commit(site, lambda: site.apply(without, "--prune", "--yes"))
    with pytest.raises(ConfigError, match="orders"):
        admin.create_view(site.store, "acme", "big", "FROM orders")


# Secrets


def test_tokens_follow_their_references(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    site.apply(FILE)
    hashes = ("--token-hashes", site.directory / "hashes.json")
    site.run("export", *hashes)
    assert stat.S_IMODE(hashes[1].stat().st_mode) == 0o600
    rotated = admin.rotate_token(site.store, "bob")
    monkeypatch.setenv("ANN_TOKEN", TOKEN[::-1])
    site.apply(FILE, "--keep-old", "1h", *hashes)
    assert site.user("ann").token_hashes(0) == (hash_token(TOKEN[::-1]), hash_token(TOKEN))
    assert site.user("bob").token_hashes(0) == (hash_token(rotated),), "a revoked token stays so"
    monkeypatch.setenv("ANN_TOKEN", "short")
    assert reported(site.try_apply(FILE)) == [(5, "token_env")]


def test_two_users_cannot_have_the_same_token(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    """A bearer token has no user name, so it could give access to the wrong tenant."""
    shop = "  shop: {users: {eve: {token_env: EVE_TOKEN, roles: []}}}\n"
    monkeypatch.setenv("EVE_TOKEN", TOKEN)
    assert reported(site.try_apply(FILE + shop)) == [(5, "ann"), (12, "eve")]
    site.apply(FILE)
    assert reported(site.try_apply("tenants:\n" + shop, "--tenant", "shop")) == [(2, "eve")]
    monkeypatch.setenv("ANN_TOKEN", TOKEN[::-1])
    assert (12, "eve") in reported(site.try_apply(FILE + shop, "--keep-old", "1h"))
    site.apply(FILE + shop)


def test_a_user_cannot_move_to_another_tenant(site: Site) -> None:
    site.apply(FILE)
    assert reported(site.try_apply("tenants: {shop: {users: {bob: {roles: []}}}}")) == [(1, "bob")]


def test_no_output_contains_a_secret(site: Site) -> None:
    outputs = [site.diff(FILE).output, site.apply(FILE)]
    options = (
        ("catalog.header.Authorization", "s3cr3t"),
        ("catalog_uri", "postgresql://db/catalog?password=s3cr3t"),
        ("table", "a.b"),
        ("warehouse", "https://me:s3cr3t@lake"),
    )
    source = SourceSpec(connector="iceberg", options=options)  # As an old version stored it.
    put_record(site.store, replace(site.dataset(), source=source))
    exported = site.run("export")
    outputs += [exported.output, site.diff(FILE).output]
    for wrong in (
        FILE.replace("token_env: ANN_TOKEN", f"token: {TOKEN}"),
        FILE.replace("ANN_TOKEN", TOKEN),
        FILE.replace("token_env: ANN_TOKEN", f"token_env:{TOKEN}"),
        FILE.replace("ANN_TOKEN,", f"{TOKEN}]"),
        FILE.replace("hive: no", f"s3.secret-access-key: {TOKEN}"),
    ):
        done = site.diff(wrong)
        assert done.exit_code == 2
        outputs.append(done.output)
    assert "s3cr3t" not in "".join(outputs)
    assert site.user("ann").token_sha256 not in "".join(outputs)
    site.apply(exported.stdout)
    variable = site.dataset().source.option("catalog_uri_env")
    assert variable == "ACCEL_SOURCE_ACME_ORDERS_CATALOG_URI"
    assert variable in exported.stderr


# Concurrent changes


def before_first_commit(site: Site, action: Callable[[], object]) -> None:
    def commit(transaction: Transaction) -> int:
        del site.store.commit
        action()
        return site.store.commit(transaction)

    site.store.commit = commit  # type: ignore[method-assign]


@pytest.mark.parametrize(
    "edit",
    [
        lambda store: admin.change_quota(store, "acme", threads=1),
        lambda store: admin.rotate_token(store, "bob"),
        lambda store: admin.delete_dataset(store, ORDERS),
        lambda store: admin.delete_tenant(store, "acme"),
    ],
)
def test_a_concurrent_edit_is_not_overwritten(site: Site, edit: Callable[..., object]) -> None:
    site.apply(FILE)
    edited: list[Any] = []
    before_first_commit(site, lambda: (edit(site.store), edited.extend(site.records)))
    assert isinstance(site.try_apply(FILE.replace("5m", "1m")).exception, ConcurrentChange)
    assert site.records == edited


def test_holds_and_other_tenants_are_no_conflict(site: Site) -> None:
    site.apply(FILE)

    def edit() -> None:
        admin.create_tenant(site.store, "shop")
        admin.hold_dataset(site.store, ORDERS, "7")

    before_first_commit(site, edit)
    site.apply(FILE.replace("5m", "1m"))
    assert site.dataset().poll_seconds == 60
    assert site.dataset().hold is not None


def test_an_edit_during_the_confirmation_is_detected(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    site.apply(FILE)
    monkeypatch.setattr(
        typer,
        "confirm",
        lambda *_, **__: admin.create_user(site.store, "e", "acme", roles=["admin"]),
    )
    assert isinstance(site.try_apply("tenants:", "--prune").exception, ConcurrentChange)
    assert len(site.records) == 5


def test_expect_detects_an_edit_after_diff(site: Site) -> None:
    site.apply(FILE)
    wanted = FILE.replace("5m", "1m")
    version = site.diff(wanted).output.split()[-1]
    admin.change_quota(site.store, "acme", threads=1)
    assert isinstance(site.try_apply(wanted, "--expect", version).exception, ConcurrentChange)
    site.apply(wanted, "--expect", site.diff(wanted).output.split()[-1])
    assert site.diff(wanted).exit_code != commands.DIFFERENT


def test_changes_are_one_transaction_unless_they_exceed_its_limit(site: Site) -> None:
    start = site.revision
    site.apply(FILE, "--no-publish")
    assert site.revision == start + 1
    many = "tenants:\n" + "".join(f"  t{number}:\n" for number in range(300))
    site.apply(many, "--prune", "--yes")
    assert (site.revision, len(site.records)) == (start + 3, 300)
