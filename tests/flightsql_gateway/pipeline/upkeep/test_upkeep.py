"""A gateway warms its caches before it switches epochs, and verifies what it reuses."""

from __future__ import annotations

import re
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass, replace
from typing import Any

import pyarrow as pa
import pytest
from gateway_world import FakeExecutor, World
from msgspec import structs
from waiting import wait_until

from accel_dask import admin
from accel_dask.config import GatewaySettings
from accel_dask.errors import VIOLATIONS, ConfigError, InvalidQuery, UnknownTable
from accel_dask.metastore.mirror import Mirror
from accel_dask.metastore.records import commit_records, delete_record, put_record, read_view
from accel_dask.model.access.roles import Grant, Mask, Role, SqlView
from accel_dask.model.commit import Commit, Put
from accel_dask.model.datasets.dataset import Rollup
from accel_dask.model.datasets.epoch import EpochState
from accel_dask.model.datasets.rollup import rollup_key, rollup_table
from accel_dask.model.ids import DatasetId, EpochNumber, TenantId, WorkerId
from accel_dask.model.principal import Principal
from accel_dask.model.serving.executor import Attachment
from accel_dask.model.serving.placement import Serving
from accel_dask.model.serving.rollups import EpochRollups, RollupFile, StoredRollup, rollups_path
from accel_dask.model.serving.ticket import Ticket, shard_database, shard_relation
from accel_dask.model.tenant import Quota, Tenant
from accel_dask.query_planner import pipeline as planner
from accel_dask.scheduler_plugin.round import gateways_behind
from accel_dask.scheduler_plugin.status.health import problems
from flightsql_gateway.app import GatewayApp
from flightsql_gateway.observability.receipts import Receipt
from flightsql_gateway.pipeline.requests.options import Options
from flightsql_gateway.pipeline.requests.query import Query
from flightsql_gateway.pipeline.upkeep.background import CpuBudget
from flightsql_gateway.pipeline.upkeep.verification import MATCH, MISMATCH, SKIPPED

ACME = TenantId("acme")
TOTAL = "SELECT sum(x) FROM t"

OWN_ROWS = "owner = claim('name')"
SHARED_ROWS = "owner IN (SELECT owner FROM members WHERE login = claim('name'))"


@dataclass(frozen=True)
class Viewer:
    """The access of the user who runs a test's queries."""

    grant: Grant | None = None
    """The grant for each dataset, or None for an administrator."""
    source: str = "{}"
    """What the user's queries read instead of a dataset."""

    @property
    def hides_rows(self) -> bool:
        return self.grant is not None and self.grant.where is not None


VIEWERS = {
    "administrator": Viewer(),
    "full grant": Viewer(Grant(table="{}")),
    "columns": Viewer(Grant(table="{}", columns=("k", "x"))),
    "policy": Viewer(Grant(table="{}", where=OWN_ROWS)),
    "mask": Viewer(
        Grant(table="{}", masks=(Mask(column="owner", expression="left(owner, 1)"),)),
        "(FROM {} WHERE owner = 'a')",
    ),
    "view": Viewer(Grant(table="{}_view", where=OWN_ROWS), "{}_view"),
    "mapping": Viewer(Grant(table="{}", where=SHARED_ROWS)),
    "barrier": Viewer(Grant(table="{}", where=OWN_ROWS), "(FROM {} WHERE ln(x) >= 0)"),
}


def as_viewers(*names: str) -> pytest.MarkDecorator:
    return pytest.mark.parametrize("site", names or list(VIEWERS), indirect=True)


class Site:
    """A gateway with two tenants.

    In epoch `n`, the viewer sees one row in each dataset, with the value `n`.
    """

    def __init__(self, viewer: Viewer) -> None:
        self.viewer = viewer
        self.members = {"ann": "ann"}
        """The owner whose rows each user can see, in the next epoch of the mapping dataset."""
        self.world = World()
        self.pipeline, self.routing = self.world.app.pipeline, self.world.app.routing
        self.pipeline.warmer._seconds = 60  # The tests decide when warming ends.
        self.is_warming, self.may_finish = threading.Event(), threading.Event()
        self._generation = 0
        for tenant in ("acme", "other"):
            self.world.tenant(tenant)
            self.load(1, "t", "u", tenant=tenant)
            self.switch(1, "t", "u", tenant=tenant)
        self.grant(viewer.grant)
        for name in "tuv" if viewer.source.endswith("_view") else "":
            view = SqlView(tenant=ACME, name=f"{name}_view", sql=f"SELECT * FROM {name}")
            put_record(self.world.store, view)
        self.world.start()

    def grant(self, grant: Grant | None) -> None:
        grants = tuple(replace(grant, table=grant.table.format(n)) for n in "tuv") if grant else ()
        put_record(self.world.store, Role(tenant=ACME, name="viewer", grants=grants))
        self.wait_seen()

    def rows(self, **columns: list[int]) -> pa.Table:
        """Return the viewer's rows. Add a row of another owner if the viewer has a row policy."""
        own = pa.table({**columns, "owner": ["ann"] * len(columns["x"])})
        others = pa.table({name: [-1000] for name in columns} | {"owner": ["bob"]})
        return pa.concat_tables([own, others]) if self.viewer.hides_rows else own

    def _with_mapping(self, names: tuple[str, ...]) -> tuple[str, ...]:
        """Add the mapping dataset, because fake executors cannot join across hosts."""
        return (*names, "members") if self.viewer is VIEWERS["mapping"] else names

    def load(self, epoch: int, *names: str, tenant: str = "acme") -> FakeExecutor:
        """Start an executor for the datasets' new epochs, on a host of its own."""
        self._generation += 1
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr("gateway_world.put_record", _put_unless_serving)
            patch.setattr(self.world, "wait_applied", lambda: None)
            rows = dict.fromkeys(names, self.rows(k=[1], x=[epoch]))
            rows["members"] = pa.table(
                {"login": [*self.members], "owner": [*self.members.values()]}
            )
            epochs = {name: (epoch, [rows[name]]) for name in self._with_mapping(names)}
            return self.world.serve(tenant, epochs, worker=f"w{self._generation}")

    def switch(
        self, epoch: int, *names: str, tenant: str = "acme", is_retained: bool = False
    ) -> None:
        """Switch the datasets in one commit, and wait until the gateway has seen it."""
        view, changes = read_view(self.world.store), []
        for name in self._with_mapping(names):
            key = DatasetId(TenantId(tenant), name)
            changes.append(
                Put(Serving(tenant=key.tenant, dataset=name, epoch=EpochNumber(epoch), since_ns=0))
            )
            if old := view.serving_epoch(key):
                state = EpochState.RETAINED if is_retained else EpochState.RETIRING
                changes.append(Put(replace(old, state=state, served_until=view.revision)))
            if (new := view.epoch(key, EpochNumber(epoch))) and new.state is not EpochState.READY:
                changes.append(Put(replace(new, state=EpochState.READY)))
        commit_records(
            self.world.store, Commit(requirements=(), changes=tuple(changes), because="test")
        )
        self.wait_seen()

    def wait_seen(self) -> None:
        revision = self.world.store.read().revision
        wait_until(lambda: not self.world.url or self.routing.view.revision >= revision)

    def begin_slow_switch(self, *names: str, is_retained: bool = False) -> FakeExecutor:
        """Make `TOTAL` popular, and switch to an epoch on which it runs until `may_finish`."""
        self.make_popular(TOTAL)
        executor = self.load(2, *names)
        executor.before = self._block
        self.switch(2, *names, is_retained=is_retained)
        assert self.is_warming.wait(10)
        return executor

    def _block(self, _: Ticket) -> None:
        if not self.is_warming.is_set():
            self.is_warming.set()
            self.may_finish.wait(60)

    def make_popular(self, sql: str) -> None:
        assert [self.run(sql)[1].reuse for _ in range(2)][1] == "hit"

    def wait_warm(self) -> None:
        self.may_finish.set()
        wait_until(lambda: not self.pipeline.warmer._running)

    def run(
        self,
        sql: str,
        tenant: str = "acme",
        other: GatewayApp | None = None,
        name: str = "ann",
        **fields: Any,
    ) -> tuple[Any, Receipt]:
        roles = ("viewer",) if self.viewer.grant else ("admin",)
        principal = Principal(name, TenantId(tenant), roles=roles, claims=(("name", (name,)),))
        sql = re.sub(r"(?<=FROM )[tuv]\b", lambda table: self.viewer.source.format(table[0]), sql)
        query = Query(sql=sql, principal=principal, **fields)
        with (other or self).pipeline.run(query, lambda: False) as result:
            table = pa.Table.from_batches(list(result.batches()), result.schema)
        # A restricted user's own summary does not say whether a result was reused.
        return table.column(0)[0].as_py(), result.record.receipt()

    def value(self, name: str, tenant: str = "acme", **fields: Any) -> Any:
        return self.run(f"SELECT max(x) FROM {name}", tenant, **fields)[0]

    def metric(self, name: str, **labels: str) -> float | None:
        return self.world.app._metrics.registry.get_sample_value(
            f"accel_gateway_{name}_total", {"tenant": "acme", **labels}
        )

    def is_awaited(self, tenant: str, name: str) -> bool:
        """Return whether the master must keep the dataset's first epoch for the gateway."""
        view = read_view(self.world.store)
        epoch = view.epoch(DatasetId(TenantId(tenant), name), EpochNumber(1))
        assert epoch is not None
        return bool(gateways_behind(view, epoch)[0])


def _put_unless_serving(store: Any, record: Any) -> None:
    if not isinstance(record, Serving):
        put_record(store, record)


@pytest.fixture
def site(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[Site]:
    # The tests decide when a sample is verified.
    monkeypatch.setattr("flightsql_gateway.pipeline.upkeep.verification._INTERVAL_SECONDS", 3600)
    made = Site(VIEWERS[getattr(request, "param", "administrator")])
    wait_until(lambda: made.pipeline.admission.share(ACME, Quota()) > 1)
    yield made
    made.wait_warm()
    made.world.close()


@pytest.mark.parametrize(
    ("site", "is_retained"),
    [("administrator", True), *((name, False) for name in VIEWERS)],
    indirect=["site"],
)
def test_first_query_after_a_switch_is_a_hit_that_needs_no_compilation(
    site: Site, is_retained: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    site.run("SELECT min(x) FROM t")  # A result that was used only once is not warmed.
    executor = site.begin_slow_switch("t", is_retained=is_retained)
    monkeypatch.setattr(planner, "compile_query", None)
    value, receipt = site.run(TOTAL)
    assert (value, receipt.reuse, receipt.datasets[0].epoch) == (1, "hit", 1)
    site.wait_warm()
    value, receipt = site.run(TOTAL)
    assert (value, receipt.reuse, receipt.datasets[0].epoch) == (2, "hit", 2)
    assert len(executor.tickets) == 1
    assert site.metric("warmed_results", outcome="recomputed") == 1
    assert site.metric("queries", outcome="OK") == 5


@as_viewers("policy")
@pytest.mark.parametrize("is_warm", [False, True])
def test_warmed_result_follows_the_current_grant_and_claims(site: Site, is_warm: bool) -> None:
    site.begin_slow_switch("t")
    if is_warm:
        site.wait_warm()
    assert site.run(TOTAL, name="bob")[0] == -1000
    site.grant(Grant(table="{}", where=f"{OWN_ROWS} AND x > 2"))
    assert site.run(TOTAL)[0] is None
    site.grant(None)
    with pytest.raises(UnknownTable):
        site.run(TOTAL)
    site.wait_warm()
    with pytest.raises(UnknownTable):
        site.run(TOTAL)


@as_viewers("mapping")
def test_warmed_result_follows_the_new_epoch_of_a_mapping_dataset(site: Site) -> None:
    site.members = {"bob": "ann"}
    site.begin_slow_switch("t")
    site.wait_warm()
    value, receipt = site.run(TOTAL)
    assert (value, receipt.reuse) == (None, "hit")


@as_viewers("full grant")
@pytest.mark.violates("without being authorized")
def test_bug_in_a_background_query_is_not_an_ordinary_failure(
    site: Site, caplog: pytest.LogCaptureFixture
) -> None:
    site.make_popular(TOTAL)
    (entry,) = site.pipeline.results.popular(ACME, 10)
    entry.query, before = structs.replace(entry.query, authorization=None), VIOLATIONS.count
    assert site.pipeline.verifier.verify_result(entry) == "bug"
    site.load(2, "t")
    site.switch(2, "t")
    site.wait_warm()
    assert site.metric("warmed_results", outcome="bug") == 1
    assert site.metric("warmed_results", outcome="failed") is None
    metrics, labels = site.world.app._metrics.registry, {"role": "gateway"}
    assert metrics.get_sample_value("accel_invariant_violations_total", labels) == before + 2
    levels = [one.levelname for one in caplog.records if "INVARIANT_VIOLATED" in one.getMessage()]
    assert levels.count("ERROR") == 2


def test_master_and_publish_wait_only_for_the_deferred_tenant(site: Site) -> None:
    site.begin_slow_switch("t")
    site.load(2, "t", tenant="other")
    site.switch(2, "t", tenant="other")
    assert site.value("t", "other") == 2
    wait_until(lambda: not site.is_awaited("other", "t"))
    assert site.is_awaited("acme", "t")
    assert site.value("t") == 1
    with Mirror(site.world.store).start() as mirror, ThreadPoolExecutor(1) as pool:
        published = pool.submit(lambda: (admin.wait_switched(mirror, ACME), site.value("t")))
        site.may_finish.set()
        assert published.result()[1] == 2
    wait_until(lambda: not site.is_awaited("acme", "t"))


def test_users_and_quotas_are_not_deferred(site: Site) -> None:
    site.begin_slow_switch("t")
    put_record(site.world.store, Tenant(tenant=ACME, quota=Quota(max_result_rows=7)))
    delete_record(site.world.store, site.routing.current().users["acme"].path)
    site.wait_seen()
    table = site.routing.current()
    assert (table.quota_of(ACME).max_result_rows, "acme" in table.users) == (7, False)
    assert site.value("t") == 1


@as_viewers("policy")
def test_revoked_grant_is_not_deferred(site: Site) -> None:
    site.begin_slow_switch("t")
    put_record(site.world.store, Role(tenant=ACME, name="viewer"))
    site.wait_seen()
    assert site.routing.deferred()
    with pytest.raises(UnknownTable):
        site.value("t")


def test_epoch_set_is_deferred_as_a_whole(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("t", "u"):
        dataset = read_view(site.world.store).dataset(DatasetId(ACME, name))
        assert dataset is not None
        put_record(site.world.store, replace(dataset, epoch_set="both"))
    site.wait_seen()
    monkeypatch.setattr(site.world, "declare", lambda *_: None)
    site.begin_slow_switch("t", "u")
    assert (site.value("t"), site.value("u")) == (1, 1)
    site.wait_warm()
    assert (site.value("t"), site.value("u")) == (2, 2)


@pytest.mark.parametrize("event", ["other dataset", "lost executor", "pin", "dropped dataset"])
def test_deferral_ends_early(site: Site, event: str) -> None:
    site.begin_slow_switch("t")
    assert site.value("t") == 1
    if event == "other dataset":
        site.load(2, "u")
        site.switch(2, "u")
        assert site.value("u") == 2
    elif event == "lost executor":
        site.world.executors[0].leave()
    elif event == "pin":
        with (
            site.world.connect("acme", "secret-of-acme") as connection,
            connection.cursor() as cursor,
        ):
            cursor.execute("SELECT min(x) FROM t AS OF t@2")
            assert cursor.fetchall() == [(2,)]
    else:
        delete_record(site.world.store, site.routing.view.dataset(DatasetId(ACME, "u")).path)  # type: ignore[union-attr]
        site.wait_seen()
    assert site.run("SELECT count(*) * max(x) FROM t")[0] == 2


def test_deferral_ends_at_its_time_limit(site: Site) -> None:
    site.pipeline.warmer._seconds = 0.2
    site.make_popular(TOTAL)
    site.load(2, "t").before = site._block
    site.switch(2, "t")
    wait_until(lambda: not site.routing.deferred())
    site.is_warming.set()
    assert site.value("t") == 2


def test_nothing_is_deferred_without_popular_results_or_for_a_rollback(site: Site) -> None:
    site.run(TOTAL)
    executor = site.load(2, "t")
    site.switch(2, "t", is_retained=True)
    assert (site.routing.deferred(), executor.tickets) == ({}, [])
    site.make_popular(TOTAL)
    site.switch(1, "t")
    assert site.routing.deferred() == {}
    assert site.metric("warmed_results", outcome="unchanged") is None
    assert site.run(TOTAL)[0] == 1


def test_failed_warming_does_not_stop_the_switch(site: Site) -> None:
    def fail(_: Ticket) -> None:
        raise InvalidQuery("The query fails on the new rows.")

    site.make_popular(TOTAL)
    executor = site.load(2, "t")
    executor.before = fail
    site.switch(2, "t")
    site.wait_warm()
    executor.before = lambda _: None
    assert (site.run(TOTAL)[0], site.metric("warmed_results", outcome="failed")) == (2, 1)


def test_background_query_leaves_a_slot_free_and_yields_to_clients(site: Site) -> None:
    admission, quota = site.pipeline.admission, Quota()
    executor = site.begin_slow_switch("t")
    slots = list(iter(lambda: admission.admit_spare(ACME, quota), None))
    assert admission.load(ACME) == (quota.concurrency - 1, 0)
    is_running, may_end = threading.Event(), threading.Event()
    site.world.executors[0].before = lambda _: (is_running.set(), may_end.wait(60))  # type: ignore[assignment]
    with ThreadPoolExecutor(2) as pool:
        first = pool.submit(site.value, "t")
        assert is_running.wait(10)
        second = pool.submit(site.value, "u")
        wait_until(executor.is_gone[executor.tickets[0].query_id])
        may_end.set()
        assert (first.result(), second.result()) == (1, 1)
    for slot in slots:
        slot.release()
    site.wait_warm()
    assert site.run(TOTAL)[1].reuse == "hit"


def test_budget_limits_the_average_and_the_burst() -> None:
    now = [0.0]
    budget = CpuBudget(0.1, 2.0, lambda: now[0])
    now[0] = 1000.0
    budget.charge(3.0)
    now[0] += 9.9
    assert not budget.is_available()
    now[0] += 0.2
    assert budget.is_available()
    assert not CpuBudget(0.0).is_available()


@pytest.mark.parametrize("setting", [{"warm_seconds": 2.5}, {"verify_cpu_percent": -1}])
def test_settings_are_bounded(setting: dict[str, Any]) -> None:
    with pytest.raises(ConfigError):
        GatewaySettings(**setting)


@as_viewers()
@pytest.mark.violates("A cached result was disabled")
def test_wrong_cached_result_is_disabled_and_reported(
    site: Site, caplog: pytest.LogCaptureFixture
) -> None:
    sql = "SELECT max(x) FROM t WHERE x <> 424242"
    verifier = site.pipeline.verifier
    site.make_popular(sql)
    (entry,) = site.pipeline.results.popular(ACME, 10)
    assert verifier.verify_result(entry) == MATCH
    entry.messages = (pa.record_batch([[737373]], entry.schema).serialize().to_pybytes(),)
    assert site.run(sql)[0] == 737373

    verifier._budget = CpuBudget(0.0)
    verifier.step()  # It has no budget.
    assert site.run(sql)[0] == 737373
    verifier._budget = CpuBudget(0.01)
    verifier.step()
    value, receipt = site.run(sql)
    assert (value, receipt.reuse) == (1, "scan")
    assert site.metric("verifications", kind="result", outcome=MISMATCH) == 1
    site.world.app._report_now()
    wait_until(
        lambda: any(p.subject == "tenant acme" for p in problems(read_view(site.world.store), 0))
    )
    assert "acme.t@1" in caplog.text
    reported = caplog.text + str(site.world.gateway_record())
    assert "424242" not in reported
    assert "737373" not in reported


def test_result_of_an_earlier_epoch_is_not_compared_with_new_rows(site: Site) -> None:
    site.run(TOTAL)
    (entry,) = site.pipeline.results.popular(ACME, 10)
    site.load(2, "t")
    site.switch(2, "t")
    assert site.pipeline.verifier.verify_result(entry) == SKIPPED


def serve_with_rollup(site: Site) -> tuple[FakeExecutor, str]:
    """Serve dataset `v` with a rollup, and return its executor and the rollup's table name."""
    world, key, epoch = site.world, DatasetId(ACME, "v"), EpochNumber(1)
    executor = world.serve("acme", {"v": (1, [site.rows(k=[1, 1, 2], x=[1, 2, 4])])})
    route = site.routing.current().datasets[key]
    rollup = Rollup(name="by_k", dimensions=("k", "owner"), measures=("sum(x)",))
    table, base = rollup_table(key, rollup, route.columns), route.shards[0].shard_id
    file = RollupFile(base, (WorkerId("w1"),), (WorkerId("w1"),), rows=2)
    stored = StoredRollup(rollup=rollup, key=rollup_key(table), files=(file,))
    (shard,) = stored.by_id
    name = shard_relation(shard, table.table)
    executor.database.execute(f"ATTACH ':memory:' AS {shard_database(shard)}")
    executor.database.execute(f"CREATE TABLE {name} AS {table.select(shard_relation(base))}")
    executor.attached |= {Attachment("v", epoch, shard)}
    world.register(executor, generation=2)
    put_record(world.store, EpochRollups(tenant=ACME, dataset="v", epoch=epoch, rollups=(stored,)))
    world.wait_applied()
    return executor, name


@as_viewers("administrator", "full grant", "policy", "view")
@pytest.mark.parametrize("sample", ["rollup", "result"])
@pytest.mark.violates("A cached result was disabled", "Rollup by_k was disabled")
def test_wrong_rollup_is_disabled_everywhere_with_its_results(site: Site, sample: str) -> None:
    executor, table = serve_with_rollup(site)
    key, verifier, uncached = DatasetId(ACME, "v"), site.pipeline.verifier, Options(use_cache=False)
    total, first = "SELECT sum(x) FROM v", "SELECT sum(x) FROM v GROUP BY k ORDER BY k"
    verifier._budget = CpuBudget(1.0, 60.0)
    assert site.run(total, options=uncached)[1].reuse == "rollup"
    verifier.step()
    assert site.metric("verifications", kind="rollup", outcome=MATCH) == 1

    executor.database.execute(f"INSERT INTO {table} FROM {table}")
    assert [site.run(sql)[0] for sql in (total, first)] == [14, 6]
    with closing(GatewayApp(GatewaySettings(port=0, http=False), site.world.store)) as other:
        other.start(10)
        wait_until(lambda: site.pipeline.admission.share(ACME, Quota()) > 1)
        assert [site.run(total, other=other)[1].reuse for _ in range(2)] == ["rollup", "hit"]
        (verifier._sample_rollup if sample == "rollup" else verifier._sample_result)(ACME)
        assert site.metric("verifications", kind="rollup", outcome=MISMATCH) == 1
        results = [site.run(sql) for sql in (total, first)]
        assert [(value, receipt.reuse) for value, receipt in results] == [(7, "scan"), (3, "scan")]
        site.world.app._report_now()
        wait_until(lambda: other.routing.current().datasets[key].disabled_rollups == {"by_k"})
        assert site.run(total, other=other)[0] == 7
    assert any("by_k" in found.problem for found in problems(read_view(site.world.store), 0))

    delete_record(site.world.store, rollups_path(key, EpochNumber(1)))
    site.world.wait_applied()
    verifier.step()
    site.world.app._report_now()
    wait_until(lambda: not site.routing.current().datasets[key].disabled_rollups)
    assert [site.run(sql)[0] for sql in (total, first)] == [7, 3]
