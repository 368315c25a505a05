"""Verification compares every column of each kind of rollup query."""

from __future__ import annotations

import random
from collections.abc import Iterator
from datetime import datetime, timedelta
from itertools import cycle, product
from unittest.mock import patch

import pyarrow as pa
import pytest
from access_site import ADMIN, AccessSite, access_site
from executor_builders import TENANT
from reuse_lake import BY_CALENDAR, GRANTS, KINDS, LEFT_JOINS, PAGE_ROLLUPS, ROLLUP_OF, ShopLake
from whole_cluster import Lakehouse

from accel_dask.model.datasets.dataset import Spread
from flightsql_gateway.pipeline.upkeep import verification
from flightsql_gateway.pipeline.upkeep.comparison import difference

pytestmark = pytest.mark.without("verification", because="The test takes the samples itself.")

QUERIES = {kind: sql.format(when="ts >= '2020-01-01'") for kind, sql in KINDS.items()}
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


def with_wrong_value(table: pa.Table, index: int) -> pa.Table:
    field, (first, *rest) = table.field(index), table[index].to_pylist()
    step = timedelta(seconds=1) if isinstance(first, datetime) else 1
    wrong = "wrong" if pa.types.is_string(field.type) else first + step
    return table.set_column(index, field, pa.array([wrong, *rest], field.type))


@pytest.mark.parametrize(
    ("kind", "user"),
    [*product(QUERIES, [ADMIN]), *product([x for x in QUERIES if x not in LEFT_JOINS], ["clerk"])],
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
        assert difference(with_wrong_value(found, index), reference, expected), field.name


@pytest.mark.parametrize(
    ("sql", "outcome"),
    [
        ("SELECT DISTINCT ON (channel) price FROM sales ORDER BY channel, ts", "mismatch"),
        ("SELECT DISTINCT ON (channel) price FROM sales ORDER BY channel, quantity", "skipped"),
        ("SELECT arg_max(price, ts), count(*) FROM sales", "mismatch"),
        ("SELECT arg_max(price, quantity), count(*) FROM sales", "match"),
        ("SELECT count(*), arg_max(price, quantity) FROM sales", "mismatch"),
        ("SELECT count(*), 1 AS one, arg_max(price, ts) FROM sales WHERE one = 1", "mismatch"),
    ],
)
def test_other_first_row_is_a_mismatch_only_without_ties(
    site: AccessSite, sql: str, outcome: str
) -> None:
    verifier, table = site.app.pipeline.verifier, site.app.pipeline.routing.current()
    with patch.object(verifier, "note") as note:
        wrong = with_wrong_value(site.table(ADMIN, sql), 0)
    query, plan = note.call_args.args
    assert verification._outcome(verifier._difference(query, wrong, plan, table)) == outcome


def test_other_columns_are_compared_if_the_chosen_row_varies(site: AccessSite) -> None:
    verifier, table = site.app.pipeline.verifier, site.app.pipeline.routing.current()
    with patch.object(verifier, "note") as note:
        right = site.table(ADMIN, "SELECT count(*), arg_min(price, quantity) FROM sales")
    query, plan = note.call_args.args
    with patch.object(verifier, "_rows", side_effect=cycle([right, with_wrong_value(right, 1)])):
        assert verifier._difference(query, with_wrong_value(right, 0), plan, table)
