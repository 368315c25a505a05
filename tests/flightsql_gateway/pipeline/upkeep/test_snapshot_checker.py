"""A gateway evaluates declared checks on three real executors, and reports them in its record."""

from __future__ import annotations

from contextlib import closing
from dataclasses import replace
from pathlib import Path

from executor_builders import TENANT
from spread_site import ROWS, SpreadSite
from waiting import wait_until

from accel_dask.metastore.records import put_record, read_view
from accel_dask.model.checking import check_report
from accel_dask.model.datasets.checks import CheckValue, EpochChecks
from accel_dask.model.datasets.epoch import EpochState
from accel_dask.model.datasets.snapshot import ColumnStats
from accel_dask.model.ids import DatasetId
from accel_dask.model.tenant import Quota

PASSING = ("count(*) = previous(count(*))", "unique(id)", "unique(ratio, tag)")
FAILING = {
    "count(code) = count(*)": "count(code) = 20000",
    "unique(store, code)": "14 duplicate",
    "count(missing) > 0": "INVALID_QUERY",
    "max(code)::INTEGER > 0": "INVALID_QUERY",
    "count(*)": "BOOLEAN",
    "max(id) < 10": f"max(id) = {ROWS - 1}",
}


def test_checks_run_within_the_limits_and_ignore_the_statistics(tmp_path: Path) -> None:
    with closing(SpreadSite(tmp_path, Quota(max_gather_rows=ROWS // 4))) as site:
        served = read_view(site.store).serving_epoch(DatasetId(TENANT, "sales"))
        assert served is not None
        wrong = (ColumnStats(name="id", null_count=0, lower="0", upper="1", exact=True),)
        epoch = replace(
            served,
            state=EpochState.VALIDATING,
            shards=tuple(replace(shard, stats=wrong) for shard in served.shards),
            checks=EpochChecks(declared=(*PASSING, *FAILING)),
        )
        put_record(site.store, epoch)
        wait_until(lambda: check_report(read_view(site.store), epoch) is not None, 60)
        report = check_report(read_view(site.store), epoch)
        assert report is not None
        assert len(report.failures) == len(FAILING), report.failures
        for failure, (check, shown) in zip(report.failures, FAILING.items(), strict=True):
            assert check in failure
            assert shown in failure
        assert not report.is_temporary
        assert report.values == (CheckValue("count(*)", str(ROWS), "BIGINT"),)
        put_record(site.store, served)
        wait_until(lambda: check_report(read_view(site.store), epoch) is None)
