"""A running etcd client switches to a new certificate."""

from __future__ import annotations

from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest
from authorities import Authority, write_pem

from accel_dask.config import StoreSettings
from accel_dask.errors import StoreUnavailable
from accel_dask.metastore.etcd import messages as pb
from accel_dask.metastore.etcd.channel import Deadlines, EtcdChannel
from accel_dask.metastore.etcd.server import EmbeddedEtcd

pytestmark = pytest.mark.cluster


def test_client_uses_a_new_certificate_and_keeps_it_if_the_next_is_damaged(tmp_path: Path) -> None:
    authority = Authority()
    good = authority.issue("localhost")
    files = write_pem(tmp_path / "client", replace(Authority("other").issue(), ca=good.ca))
    with EmbeddedEtcd(tmp_path / "etcd", tls=write_pem(tmp_path / "server", good)) as etcd:
        settings = StoreSettings(
            endpoints=tuple(etcd.endpoints),
            ca_file=files.ca_file,
            cert_file=files.cert_file,
            key_file=files.key_file,
        )
        with closing(EtcdChannel(settings, Deadlines(read=0))) as channel:
            with pytest.raises(StoreUnavailable):
                channel.read("Range", pb.RangeRequest(key=b"k"))
            channel.deadlines = Deadlines(read=60)
            for pem in (good, authority.issue(), good, replace(good, cert=good.cert[:99])):
                write_pem(tmp_path / "client", pem)
                channel._certificates.check(is_forced=True)
                assert channel.read("Range", pb.RangeRequest(key=b"k")).count == 0
            assert channel._certificates.failure
