"""Heat reports to the master count each read once and have a bounded size."""

from __future__ import annotations

from functools import partial

from memory_store import MemoryStore

from accel_dask.metastore.heat import send_reports, take_reports
from accel_dask.metastore.keys import RECORDS
from accel_dask.metastore.records import ensure_meta, put_record, read_view
from accel_dask.model.commit import fencing_token
from accel_dask.model.heat import HeatReport, ShardReads
from accel_dask.model.ids import DatasetId, GatewayId, ShardId, TenantId
from accel_dask.model.member import Leader
from flightsql_gateway.observability.heat import MAX_REPORTED, HeatCounter


def reads(dataset: str = "sales", shards: int = 1) -> list[ShardReads]:
    names = tuple(ShardId(str(number)) for number in range(shards))
    return [ShardReads(dataset_id=DatasetId(TenantId("acme"), dataset), shards=names)]


def test_reads_accumulate_until_master_consumes_last_report() -> None:
    with MemoryStore() as store:
        ensure_meta(store)
        put_record(store, Leader(master="m", address="", elected_at_ns=0))
        token, records = fencing_token(read_view(store)), store.read(RECORDS).items
        assert token is not None
        counter, send = HeatCounter(), partial(send_reports, store, GatewayId("g"), lease_id=0)
        for second in range(5):
            counter.refused(reads())
            counter.report(second, send)
        assert store.read(RECORDS).items == records, "no mirror hears of it"
        for expected in ([{"0": 1}], [{"0": 4}], []):
            assert [report.reads for report in take_reports(store, token)] == expected
            counter.report(10, send)


def test_datasets_over_report_limit_are_reported_later() -> None:
    counter = HeatCounter()
    sent: list[HeatReport] = []
    for second in range(4):
        for name in "ab":
            counter.refused(reads(name, MAX_REPORTED + 1))
        counter.report(second, sent.extend)
    assert [report.dataset_id.name for report in sent] == list("abab")
    assert {len(report.reads) for report in sent} == {MAX_REPORTED}
