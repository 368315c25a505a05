"""Executors that listen within a range of ports, and gateways whose routes name a reused port."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from contextlib import ExitStack, closing
from dataclasses import replace
from pathlib import Path

import pytest
from executor_builders import make_shard, make_spec, make_ticket, signed
from executor_results import query_executor
from spread_site import ROWS, SpreadSite

from accel_dask.config import load_settings, port_range
from accel_dask.errors import ConfigError, ExecutorUnavailable, ResourceExhausted, Unauthenticated
from accel_dask.metastore.records import put_record, read_view
from accel_dask.model.serving.executor import Executor
from accel_dask.model.tenant import MIB, Quota
from accel_dask.system.reserved_port import ReservedPort
from accel_dask.worker_plugin.executors.pool import ExecutorHost
from accel_dask.worker_plugin.executors.ports import ExecutorPorts

HOST = "127.0.0.1"


@pytest.fixture
def ports() -> Iterator[range]:
    """Yield three free ports below those that the kernel assigns to other tests."""
    for first in range(24100, 24400, 4):
        with ExitStack() as held:
            try:
                # The first port stays reserved, which keeps other runs of this test away.
                held.enter_context(closing(ReservedPort(first)))
                for port in range(first + 1, first + 4):
                    ReservedPort(port).close()
            except OSError:
                continue
            yield range(first + 1, first + 4)
            return
    pytest.fail("no ports are free")


def test_port_range_includes_both_ends() -> None:
    assert port_range("31400-31402", "x") == range(31400, 31403)
    assert port_range("31400", "x") == range(31400, 31401)
    assert not port_range("", "x")


@pytest.mark.parametrize("text", ["9-8", "0-8", "1-65536", "a-b", "8-", "-8", "1-2-3"])
def test_invalid_port_range_is_rejected_with_the_settings(text: str) -> None:
    with pytest.raises(ConfigError, match=r"host\.executor_ports"):
        load_settings(environ={"ACCEL_HOST_EXECUTOR_PORTS": text})


def test_ports_are_assigned_in_rotation_and_used_ports_are_skipped(ports: range) -> None:
    assigner, assigned = ExecutorPorts(ports), []
    with socket.create_server((HOST, ports[1])):
        for _ in range(4):
            with closing(assigner.reserve(HOST)) as reserved:
                assigned.append(reserved.port)
    assert set(assigned[:2]) == {ports[0], ports[2]}
    assert assigned[2:] == assigned[:2]


def test_hosts_on_one_machine_can_share_a_range(ports: range) -> None:
    one, other = ExecutorPorts(ports), ExecutorPorts(ports)
    with ExitStack() as held:
        taken = [held.enter_context(closing(each.reserve(HOST))) for each in (one, other, one)]
        assert sorted(reserved.port for reserved in taken) == list(ports)
        with pytest.raises(ResourceExhausted):
            other.reserve(HOST)


def test_foreign_address_is_not_reported_as_a_full_range(ports: range) -> None:
    with pytest.raises(ConfigError):
        ExecutorPorts(ports).reserve("192.0.2.1")


def test_executor_on_a_reused_port_rejects_its_predecessors_ticket(
    tmp_path: Path, ports: range
) -> None:
    shard = make_shard(tmp_path, "SELECT 1 AS id")
    with closing(ExecutorHost(tmp_path / "run", ports=ports[:1])) as host:
        host.start()
        old = host.launch(make_spec(tmp_path, shard))
        assert old.address == f"{HOST}:{ports[0]}"
        ticket = signed(make_ticket("SELECT 1", shard, executors=(old.incarnation,)))
        assert query_executor(old.address, ticket).num_rows == 1
        with pytest.raises(ResourceExhausted, match=f"{ports[0]}-{ports[0]}"):
            host.launch(make_spec(tmp_path, shard))
        old.drain()
        assert old.wait_ended(30)
        new = host.launch(make_spec(tmp_path, shard))
        assert new.address == old.address
        with pytest.raises(Unauthenticated):
            query_executor(new.address, ticket)


def test_gateway_with_an_old_route_gets_no_rows_from_the_ports_new_owner(tmp_path: Path) -> None:
    with closing(SpreadSite(tmp_path, Quota(executor_memory_bytes=192 * MIB))) as site:
        records = {one.worker: one for one in read_view(site.store).records(Executor)}
        # Only the incarnation tells these records from the executors at their addresses.
        put_record(site.store, replace(records["w2"], incarnation="exited"))
        site.wait_routed()
        assert site.ask("SELECT count(id + store) AS n FROM sales")["n"].to_pylist() == [ROWS]
        site.app._execution.retry_seconds = 0.2
        put_record(site.store, replace(records["w1"], incarnation="exited"))
        site.wait_routed()
        for sql in ("SELECT max(id + store) FROM sales", "FROM sales WHERE id = 5"):
            error, _ = site.refusal(sql)
            assert error is ExecutorUnavailable
