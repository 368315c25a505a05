"""A cluster reserves its ports from before its processes listen until it stops."""

from __future__ import annotations

import socket
from contextlib import closing
from dataclasses import replace

import pytest
from pyarrow import flight
from tornado.netutil import bind_sockets

from accel_dask.errors import ConfigError
from accel_dask.local.ports import Ports, RequestedPorts, ReservedPorts


def test_reserved_port_cannot_be_reserved_again() -> None:
    first, second = ReservedPorts(), ReservedPorts()
    usual = first.reserve_any()  # Nothing listens on the port yet.
    with pytest.raises(ConfigError, match=f"{usual} on 127.0.0.1"):
        second.reserve(usual)
    first.close()
    assert second.reserve(usual) == usual
    second.close()


def test_only_cluster_servers_can_bind_reserved_port() -> None:
    ports = ReservedPorts()
    port = ports.reserve_any()
    with flight.FlightServerBase(f"grpc://127.0.0.1:{port}") as gateway:
        assert gateway.port == port
        with pytest.raises(ConfigError, match="--gateway-port"):
            ReservedPorts().reserve(port)
    (scheduler,) = bind_sockets(port, "127.0.0.1")
    scheduler.close()
    with socket.socket() as other, pytest.raises(OSError, match="in use"):
        other.bind(("127.0.0.1", port))
    ports.close()


def test_a_port_of_a_cluster_that_has_just_ended_is_free_for_the_next_start() -> None:
    """The port is free although its closed connections are still in TIME_WAIT."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
        with socket.create_connection(("127.0.0.1", port)) as client:
            answered, _ = server.accept()
            answered.close()
            assert client.recv(1) == b""
    ports = ReservedPorts()
    assert ports.reserve(port) == port
    ports.close()


def test_a_cluster_has_the_ports_of_its_last_start() -> None:
    """The addresses stay the same, even if the default ports were taken at the first start."""
    gateway, other, dashboard, scheduler = free_ports(4)
    first = started(Ports(), RequestedPorts(gateway=gateway), gateways=2)
    assert first.gateways[0] == gateway
    assert started(first, gateways=2) == first
    last = Ports(gateways=(gateway, other), dashboard=dashboard, scheduler=scheduler)
    assert started(last, gateways=2) == last
    more = started(last, gateways=3)
    assert more.gateways[:2] == last.gateways
    assert len(set(more.gateways)) == 3


def test_unrequested_port_is_replaced_if_in_use() -> None:
    gateway, dashboard, scheduler = free_ports(3)
    last = Ports(gateways=(gateway,), dashboard=dashboard, scheduler=scheduler)
    with socket.create_server(("127.0.0.1", gateway)):
        now = started(last)
        assert now.gateways != last.gateways
        assert (now.dashboard, now.scheduler) == (dashboard, scheduler)
        was_asked = replace(last, asked=RequestedPorts(gateway=gateway))
        with pytest.raises(ConfigError, match=f"{gateway} on 127.0.0.1"):
            started(was_asked)
        assert started(was_asked, RequestedPorts(gateway=0)).asked == RequestedPorts(), (
            "port 0 clears the saved request"
        )
    assert started(now) == now, "the new port is kept"


def started(last: Ports, asked: RequestedPorts | None = None, gateways: int = 1) -> Ports:
    """Return the ports that a start would choose."""
    with closing(ReservedPorts()) as reserved:
        return reserved.reserve_all(asked or RequestedPorts(), last, gateways)


def free_ports(count: int) -> list[int]:
    with closing(ReservedPorts()) as reserved:
        return [reserved.reserve_any() for _ in range(count)]
