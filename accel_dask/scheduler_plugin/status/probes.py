"""Probes the metastore's members and the gateways, for `accel-dask status` and for masters.

A registered gateway is not probed, because its lease already proves that it is running. In a
healthy cluster, only the metastore is contacted.
"""

from __future__ import annotations

import logging
import socket
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future, wait
from contextlib import closing, suppress
from functools import partial
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException
from typing import Final
from urllib.parse import urlsplit

from accel_dask.errors import MalformedData, StoreError, StoreUnavailable
from accel_dask.metastore.base import MemberHealth, StateStore
from accel_dask.metastore.keys import RECORDS
from accel_dask.metastore.records import commit_records, read_view, view_of
from accel_dask.model.cluster import ClusterView
from accel_dask.model.codec import decode
from accel_dask.model.commit import Commit, Delete, fence_by, fencing_token, unchanged
from accel_dask.model.gateway_reports import REPORT_PATH, GatewayReport, KnownGateway
from accel_dask.model.ids import GatewayId
from accel_dask.model.member import Gateway
from accel_dask.scheduler_plugin.status.evidence import (
    FORGET_MINUTES,
    NO_PROBES,
    Probes,
    gateways_to_probe,
)
from accel_dask.system.interruptible import begin

logger = logging.getLogger(__name__)

_CONNECT_SECONDS: Final = 2.0
_RESPONSE_SECONDS: Final = 5.0
_PROBE_SECONDS: Final = 8.0
"""The time limit for probing all gateways, including DNS lookups."""
_MAX_REPORT_BYTES: Final = 4 * 1024 * 1024
_INTERVAL_SECONDS: Final = 5.0
_HTTP2_PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
_FROZEN: Final = GatewayReport(why_not_ready="It is frozen.", is_frozen=True)


def observe(store: StateStore) -> tuple[ClusterView, Probes]:
    """Read the cluster's records, and probe the metastore's members and the gateways.

    If etcd has no quorum, read the records from the member with the highest revision.

    Raises:
        StoreError: If no member of the metastore responds.
    """
    members = store.probe_members()
    if Probes(members=members).has_quorum:
        view = read_view(store)
    elif (newest := max(members, key=lambda member: member.revision)).revision:
        view = view_of(store.read_member(newest.address, RECORDS))
    else:  # This raises the usual error, unless the metastore has just come back.
        try:
            view, members = read_view(store), ()
        except StoreUnavailable as error:
            raise StoreUnavailable(
                f"{error} Restart etcd, but not the gateways or hosts: they keep serving for "
                "gateway.frozen_serving_seconds after their last contact. Each gateway's metric "
                "accel_gateway_serving_seconds_left shows the remaining time."
            ) from error
    return view, probe_gateways(view, members)


def probe_gateways(view: ClusterView, members: tuple[MemberHealth, ...]) -> Probes:
    """Probe, in parallel, the gateways whose records are missing or out of date."""
    futures: dict[GatewayId, Future[GatewayReport | None]] = {}
    for known in gateways_to_probe(view, has_quorum=Probes(members=members).has_quorum):
        futures[known.gateway] = Future()
        begin(partial(_probe, known), "gateway-probe", futures[known.gateway])
    wait(futures.values(), _PROBE_SECONDS)
    reports = {name: future.result() if future.done() else None for name, future in futures.items()}
    return Probes(members=members, gateways=reports)


def _probe(known: KnownGateway) -> GatewayReport | None:
    """Return the gateway's report, or None if the gateway does not respond.

    If the metrics port is disabled or blocked, check only that the Flight SQL port responds.
    """
    address = urlsplit(known.address)
    host = address.hostname or ""
    try:
        if known.http_port and (report := _connect(host, known.http_port)):
            with closing(report):
                return _request_report(report, known.report_token)
        with socket.create_connection((host, address.port or 0), _CONNECT_SECONDS) as connection:
            return _request_any_response(connection)
    except (OSError, HTTPException, MalformedData) as error:
        logger.debug("The gateway at %s did not respond to a probe: %s", known.address, error)
        return None


def _request_any_response(connection: socket.socket) -> GatewayReport:
    # The kernel accepts connections even for a frozen process. A running one responds to the
    # preface, or closes the connection if it expects TLS.
    connection.settimeout(_RESPONSE_SECONDS)
    try:
        with suppress(ConnectionError):
            connection.sendall(_HTTP2_PREFACE)
            connection.recv(1)
    except TimeoutError:
        return _FROZEN
    return GatewayReport()


def _connect(host: str, port: int) -> HTTPConnection | None:
    connection = HTTPConnection(host, port, timeout=_CONNECT_SECONDS)
    try:
        connection.connect()
    except OSError:
        return None
    connection.sock.settimeout(_RESPONSE_SECONDS)
    return connection


def _request_report(connection: HTTPConnection, token: str) -> GatewayReport | None:
    connection.request("GET", REPORT_PATH, headers={"Authorization": f"Bearer {token}"})
    try:
        response = connection.getresponse()
    except TimeoutError:
        return _FROZEN
    with response:
        if response.status == HTTPStatus.GATEWAY_TIMEOUT:  # Another process shares the port.
            return _FROZEN
        if response.status != HTTPStatus.OK:  # Another process has taken over the port.
            return None
        return decode(response.read(_MAX_REPORT_BYTES), GatewayReport)


class Prober:
    """Probes the cluster periodically on a master's background thread.

    On the leader, the prober also deletes the records of replaced or unresponsive gateways.
    """

    def __init__(
        self, store: StateStore, view: Callable[[], ClusterView], is_leader: Callable[[], bool]
    ) -> None:
        self.latest = NO_PROBES
        self._store = store
        self._view = view
        self._is_leader = is_leader
        self._silent_since: dict[GatewayId, float] = {}
        self._closing = threading.Event()

    def start(self) -> None:
        threading.Thread(target=self._run, name="status-probes", daemon=True).start()

    def close(self) -> None:
        """Stop probing, without waiting for a probe that is in progress."""
        self._closing.set()

    def probe(self, now: float) -> None:
        """Probe the cluster once. `now` is the monotonic time.

        Raises:
            StoreError: If the record of a gateway could not be deleted.
        """
        members, view = self._store.probe_members(), self._view()
        self.latest = probes = probe_gateways(view, members)
        self._silent_since = {
            name: self._silent_since.get(name, now)
            for name, report in probes.gateways.items()
            if report is None
        }
        token = fencing_token(view)
        if token is None or not probes.has_quorum or not self._is_leader():
            return
        for known in view.records(KnownGateway):
            registration = (Gateway.KIND, known.gateway)
            is_replaced = known.gateway not in probes.gateways
            silence = now - self._silent_since.get(known.gateway, now)
            if view.get(registration) is None and (is_replaced or silence >= 60 * FORGET_MINUTES):
                unchanged_records = (unchanged(view, registration), unchanged(view, known.path))
                commit = Commit(
                    requirements=(*fence_by(view, token), *unchanged_records),
                    changes=(Delete(known.path),),
                    because=f"{known.gateway} at {known.address} has exited",
                )
                commit_records(self._store, commit)

    def _run(self) -> None:
        while not self._closing.wait(_INTERVAL_SECONDS):
            try:
                self.probe(time.monotonic())
            except StoreError as error:
                logger.info("Could not delete the record of a lost gateway: %s", error)
            except Exception:  # A bug must not freeze the status permanently.
                logger.exception("Could not probe the cluster.")
