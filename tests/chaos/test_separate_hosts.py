"""Power failures, partitions and restarts on separate hosts, while clients check every result.

After each test, power and the network are restored. The cluster must then become healthy without
an operator, and publish a new version. Recovery times are printed (`-s`) but not asserted.
"""

from __future__ import annotations

import signal
import statistics
import time
from collections.abc import Iterator

import pytest
from network_hosts import Host
from separate_hosts import PATIENCE, TABLE, TENANT, Outcome, Site, running_site
from waiting import wait_until

from accel_dask.model.versions import PROTOCOL

pytestmark = [pytest.mark.chaos, pytest.mark.cluster, pytest.mark.timeout(1200)]

ETCD = "2379-2380"
DASK = "8786, 8790-8799"
EXECUTORS = "31400-32767"
HEALTHY, WARNING, ERROR = 0, 1, 2


@pytest.fixture(scope="module")
def installed(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with running_site(tmp_path_factory.mktemp("hosts")) as site:
        yield site


@pytest.fixture
def site(installed: Site) -> Iterator[Site]:
    yield installed
    installed.repair()
    installed.wait_for_status(HEALTHY)
    installed.wait_for_balancer(installed.gateways)
    installed.publish(installed.write())
    assert not installed.wrong_results()


def hosts_with_replicas(site: Site) -> list[Host]:
    rows = site.wait_for_status(HEALTHY)["hosts"]
    names = {row["host"] for row in rows if row["shards"]}
    return [host for host in site.workers if host.ip in names]


def median_ms(outcomes: list[Outcome]) -> float:
    executed = [one for one in outcomes if one.client == "postgres"]
    return 1000 * statistics.median(one.ended - one.started for one in executed)


@pytest.mark.parametrize("fault", ["power failure", "freeze", "cut from etcd"])
def test_publishes_continue_without_the_leader(site: Site, fault: str) -> None:
    leader, version = site.leader(), site.write()
    with site.no_failed_query():
        started = time.monotonic()
        if fault == "power failure":
            site.power_off(leader)
        elif fault == "freeze":
            leader.signal_all(signal.SIGSTOP)
        else:
            site.network.cut([leader], site.machines, ETCD)
            site.network.cut([*site.machines, site.network.hosts["client"]], [leader], ETCD)
        site.run("publish", f"{TENANT}.{TABLE}")
        print(f"{fault}: the publish succeeded after {time.monotonic() - started:.1f} s")
        site.wait_for_results(version=version)
        assert site.leader() != leader
        site.wait_for_status(WARNING, "ETCD_MEMBER_DOWN")


def test_leader_that_no_worker_reaches_does_not_block_publishes(site: Site) -> None:
    with site.no_failed_query():
        site.network.cut(site.workers, [site.leader()], DASK)
        site.publish(site.write())


def test_worker_cut_from_the_schedulers_does_not_block_publishes(site: Site) -> None:
    with site.no_failed_query():
        site.network.cut(hosts_with_replicas(site)[:1], site.masters, DASK)
        site.publish(site.write())
        site.wait_for_status(WARNING, "HOST_DETACHED")


def test_gateway_cut_from_etcd_serves_until_its_routes_are_replaced(site: Site) -> None:
    cut, other = site.gateways
    with site.no_failed_query():
        site.network.cut([cut], site.masters, ETCD)
        site.wait_for_status(WARNING, "GATEWAY_UNREGISTERED")
        assert site.http_status(cut, 9464, "/readyz") == 200
    # The gateway rejects queries from the publish until the balancer's checks have failed.
    site.publish(site.write())
    site.wait_for_balancer([other])
    with site.no_failed_query():
        assert site.http_status(cut, 9464, "/healthz") == 200


def test_firewall_between_gateways_and_workers_is_an_error(site: Site) -> None:
    site.network.cut(site.gateways, site.workers, EXECUTORS)
    site.wait_for_status(ERROR, "DATASET_UNREACHABLE")
    version = site.write()
    assert site.command("publish", f"{TENANT}.{TABLE}").returncode != 0
    site.network.heal()
    site.wait_for_results(version=version - 1)
    site.wait_for_status(WARNING, "PUBLISH_FAILED")
    site.publish(version)


def test_unreachable_replica_is_avoided(site: Site) -> None:
    normal = median_ms(site.wait_for_results(100))
    with site.no_failed_query():
        site.network.cut(site.gateways, hosts_with_replicas(site)[:1])
        site.wait_for_status(WARNING, "HOST_UNREACHABLE")
        degraded = median_ms(site.wait_for_results(100))
    print(f"median with one replica unreachable: {degraded:.1f} ms / {normal:.1f} ms")


def test_one_worker_left_serves_with_a_warning(site: Site) -> None:
    survivor = hosts_with_replicas(site)[0]
    with site.no_failed_query():
        for host in site.workers:
            if host != survivor:
                site.power_off(host)
        site.wait_for_status(WARNING, "REPLICAS_MISSING")


def test_lost_etcd_member_is_a_warning(site: Site) -> None:
    leader = site.leader()
    with site.no_failed_query():
        site.power_off(next(host for host in site.masters if host != leader))
        site.wait_for_status(WARNING, "ETCD_MEMBER_DOWN")
        site.publish(site.write())


def test_workers_cut_from_etcd_keep_serving(site: Site) -> None:
    with site.no_failed_query():
        site.network.cut(site.workers, site.masters, ETCD)
        site.wait_for_status(WARNING, "DATASET_IN_GRACE_PERIOD")


def test_queries_continue_without_a_quorum(site: Site) -> None:
    with site.no_failed_query():
        for host in site.masters[:2]:
            site.power_off(host)
        site.wait_for_status(WARNING, "ETCD_NO_QUORUM")
        site.wait_for_results(300)  # This takes longer than any lease lasts.
        site.wait_for_balancer(site.gateways)


def test_drained_worker_gives_up_its_replicas(site: Site) -> None:
    drained = hosts_with_replicas(site)[0]
    with site.no_failed_query():
        site.run("worker", "drain", drained.ip)
        site.power_off(drained)
        site.publish(site.write())
        site.start(drained)
        site.run("worker", "resume", drained.ip)


def test_incompatible_gateways_refuse_to_start(site: Site) -> None:
    for host in site.gateways:
        site.stop(host)
        site.install_release(host, PROTOCOL + 2)
        site.start(host)
    for host in site.gateways:
        wait_until(lambda host=host: f"uses protocol {PROTOCOL + 2}" in site.log(host), PATIENCE)
    site.wait_for_status(ERROR, "NO_GATEWAY")
    for host in site.gateways:
        site.power_off(host)
        site.install_release(host, None)


def test_sighup_stops_no_process(site: Site) -> None:
    with site.no_failed_query():
        site.run("cluster", "renew", site.folders)
        for host in site.machines:
            site.send(host, signal.SIGHUP)
        site.publish(site.write())
        assert all(map(site.is_running, site.machines))


def test_rolling_upgrade_to_the_next_protocol_fails_no_query(site: Site) -> None:
    ports = [(site.masters, 8787), (site.workers, 9465), (site.gateways, 9464)]
    with site.no_failed_query():
        for hosts, port in ports:
            for host in hosts:
                site.stop(host)
                site.install_release(host, PROTOCOL + 1)
                site.start(host)
                site.wait_until_ready(host, port)
                site.wait_for_balancer(site.gateways)
            site.publish(site.write())
    status = site.wait_for_status(HEALTHY)
    versions = [row["version"] for role in ("masters", "hosts", "gateways") for row in status[role]]
    assert versions == [str(PROTOCOL + 1)] * len(site.machines)
