"""A rollup's attributes reveal nothing about a dimension table that a user cannot read in full."""

from __future__ import annotations

from pathlib import Path

import pyarrow as pa
import pytest
from access_site import access_site

from accel_dask.errors import ScanLimit
from accel_dask.model.access.roles import Grant
from accel_dask.model.datasets.dataset import Spread
from accel_dask.model.datasets.rollup import parse_rollup

JOIN = "SELECT region, count(*) FROM sales {} JOIN stores ON store = id GROUP BY 1 ORDER BY 1"


def test_grants_on_a_dimension_table_apply_to_its_attributes(tmp_path: Path) -> None:
    with access_site(tmp_path) as site:
        stores = pa.table({"id": [0, 1, 2], "region": ["east", "east", "west"]})
        site.serve("stores", [stores], spread=Spread.EVERYWHERE)
        rollup = parse_rollup("regions: stores[id = store].region; count(*)")
        sales = pa.table({"store": [0, 1, 2, 3] * 50})
        site.serve("sales", [sales], spread=Spread.EVERYWHERE, rollups=(rollup,))
        site.switch()
        user = site.grantee(Grant(table="sales"), Grant(table="stores", where="region = 'east'"))
        assert site.rows(user, JOIN.format("")) == [("east", 100)]
        assert site.rows(user, JOIN.format("LEFT")) == [("east", 100), (None, 100)]
        # The number of the rollup's rows depends on the hidden regions.
        explain = "EXPLAIN SELECT count(*) FROM sales"
        assert "regions" in str(site.rows("root", explain))
        assert "regions" not in str(site.rows(user, explain))
        count, low = "SELECT count(*) FROM sales", {"x-accel-max-scan-rows": "1"}
        assert site.rows(user, count, headers=low) == [(200,)]
        with pytest.raises(ScanLimit):
            site.rows("root", count, headers=low)
        full = site.grantee(Grant(table="sales"), Grant(table="stores"))
        assert "regions" in str(site.rows(full, f"EXPLAIN {JOIN.format('')}"))
