"""The memory that a lease holder shares with its renewal process."""

from __future__ import annotations

import os
import threading
import time
from types import SimpleNamespace
from typing import cast

import pytest

from accel_dask.metastore.etcd.lease import EtcdLease
from accel_dask.metastore.etcd.renewal import Renewals
from accel_dask.metastore.etcd.renewal_client import DelegatedLease
from accel_dask.metastore.etcd.renewal_process import _Renewer
from accel_dask.metastore.etcd.renewal_slots import LeaseSlots


def test_shared_memory_works_without_memfd(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(os, "memfd_create", raising=False)
    descriptor = LeaseSlots.make()
    try:
        holder, renewing = LeaseSlots(descriptor), LeaseSlots(descriptor)
        holder.slot(3).fill(7, 2.0, 1.0)
        assert renewing.slot(3).lease_id == 7
    finally:
        os.close(descriptor)


def test_lease_can_be_read_while_another_thread_closes_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    kept = SimpleNamespace(renewed_at=5.0, unanswered=2, is_lost=lambda: True)
    looks: list[object] = []
    monkeypatch.setattr(
        EtcdLease, "_delegated", property(lambda _: looks.pop() if looks else None), raising=False
    )
    lease = EtcdLease.__new__(EtcdLease)
    lease._lost, lease._unanswered, lease._renewed_at, lease._ttl = False, 0, 1.0, 10.0
    for ask, answer in (
        (lease.is_lost, True),
        (lease.is_unanswered, True),
        (lease.valid_until, 14),
    ):
        looks[:] = [kept]  # Present on the first read and gone on the second.
        assert ask() == answer


def test_lost_lease_frees_its_slot_without_close() -> None:
    ended: list[bool] = []
    lease = EtcdLease.__new__(EtcdLease)
    lease._id, lease._renewed_at, lease._on_lost = 7, 1.0, None
    lease._closing = threading.Event()
    lease._delegated = cast(
        "DelegatedLease", SimpleNamespace(renewed_at=5.0, end=lambda: ended.append(True))
    )
    lease._report_loss()
    assert lease.is_lost()
    assert ended == [True]


def test_renewals_stop_when_holder_exits_mid_round() -> None:
    """With a slow metastore each renewal may take seconds, and a host has hundreds of leases."""
    descriptor = LeaseSlots.make()
    slots = LeaseSlots(descriptor)
    for index in range(3):
        slots.slot(index).fill(index + 1, ttl_seconds=0.0, healthy_until=float("inf"))
    slots.used = 3
    renewed: list[int] = []

    def renew(lease_id: int) -> float:
        renewed.append(lease_id)
        return time.monotonic()

    renewals = cast("Renewals", SimpleNamespace(renew=renew))
    try:
        _Renewer(slots, renewals, is_held=lambda: not renewed).turn()
        assert renewed == [1]
        _Renewer(slots, renewals).turn()
        assert renewed == [1, 1, 2, 3]
    finally:
        os.close(descriptor)
