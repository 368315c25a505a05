"""Verification compares every column of each kind of rollup query, except for first rows."""

from __future__ import annotations

import random
from collections.abc import Iterator
from itertools import product
from unittest.mock import patch

import pyarrow as pa
import pytest
from access_site import ADMIN, AccessSite, access_site
from executor_builders import TENANT
from reuse_lake import BY_CALENDAR, GRANTS, KINDS, PAGE_ROLLUPS, ROLLUP_OF, ShopLake
from whole_cluster import Lakehouse

from accel_dask.model.datasets.dataset import Spread
from flightsql_gateway.pipeline.upkeep import verification
from flightsql_gateway.pipeline.upkeep.comparison import difference

pytestmark = pytest.mark.without("verification", because="The test takes the samples itself.")

QUERIES = {kind: sql.format(when="ts >= '2020-01-01'") for kind, sql in KINDS.items()}
LATEST_ROW = QUERIES.pop("latest row")
QUERIES["calendar"] = BY_CALENDAR.format(when="period = 1")


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[AccessSite]:
    rows = ShopLake(Lakehouse(tmp_path_factory.mktemp("lake")), random.Random(1)).rows
    with access_site(tmp_path_factory.mktemp("site")) as made:
        for name, rollups in (("stores", ()), ("days", ()), ("sales", PAGE_ROLLUPS)):
            made.serve(name, [rows[name]], spread=Spread.EVERYWHERE, rollups=rollups)
        made.switch()
        made.role("clerk", *GRANTS.values())
        made.user("clerk", "clerk")
        yield made


@pytest.mark.parametrize(
    ("kind", "user"),
    # No rollup replaces a left join with a table that has a row policy.
    [pair for pair in product(QUERIES, [ADMIN, "clerk"]) if pair != ("outer attribute", "clerk")],
)
def test_every_column_is_compared(site: AccessSite, kind: str, user: str) -> None:
    verifier = site.app.pipeline.verifier
    served = site.table(user, QUERIES[kind])
    rollups, query = verifier._tenants[TENANT].rollup_queries.popitem()
    assert [name for _, name in rollups] == [ROLLUP_OF.get(kind, "regions")]
    with patch.object(verification, "difference", wraps=difference) as compare:
        assert verifier.verify_rollups(query) == verification.MATCH
    found, reference, expected = compare.call_args.args
    assert len(found) == len(served)
    for index, field in enumerate(found.schema):
        first, *rest = found[index].to_pylist()
        changed = "wrong" if pa.types.is_string(field.type) else first + 1
        wrong = found.set_column(index, field, pa.array([changed, *rest], field.type))
        assert difference(wrong, reference, expected), field.name


def test_latest_row_is_skipped_because_a_tie_would_raise_a_false_alarm(site: AccessSite) -> None:
    verifier = site.app.pipeline.verifier
    site.table(ADMIN, LATEST_ROW)
    rollups, query = verifier._tenants[TENANT].rollup_queries.popitem()
    assert [name for _, name in rollups] == [ROLLUP_OF["latest row"]]
    assert verifier.verify_rollups(query) == verification.SKIPPED
