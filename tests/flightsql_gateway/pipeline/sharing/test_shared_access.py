"""A shared scan never evaluates a restricted user's expression on data that the user cannot see.

Each cast in this file fails for hidden data only. The user could observe such a failed scan.
"""

from __future__ import annotations

import datetime as dt
import itertools
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import pyarrow as pa
import pytest
from access_site import AccessSite, access_site
from executor_builders import TENANT

from accel_dask.model.access.roles import Grant, Mask
from accel_dask.model.datasets.dataset import Spread
from accel_dask.model.datasets.rollup import parse_rollup
from accel_dask.model.names import quoted_text
from flightsql_gateway.pipeline.sharing.pages import GAP_SECONDS, Member, Pages, ScanRun

Show = Callable[[str, str, Sequence[str]], list[bool]]
ITEMS = ("count(*)", "sum(fare)", "max(fare)")
CAST = "max(code::INTEGER)"
_numbers = itertools.count(1)


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[AccessSite]:
    rows = range(24_000)
    trips = {
        "day": [n % 10 for n in rows],
        "origin": [n % 2 for n in rows],
        "target": [n // 2 % 2 for n in rows],
        "fare": [n % 7 for n in rows],
    }
    star = parse_rollup(
        "star: day, ports[port = origin].code, ports[port = target].code; sum(fare), max(fare)"
    )
    with access_site(tmp_path_factory.mktemp("shared_access")) as made:
        made.serve(
            "ports", [pa.table({"port": [0, 1], "code": ["1", "secret"]})], spread=Spread.EVERYWHERE
        )
        made.serve("trips", [pa.table(trips)], spread=Spread.EVERYWHERE, rollups=(star,))
        made.serve("cards", [pa.table({"day": [0, 1], "fare": [1, 2], "code": ["1", "secret"]})])
        made.switch()
        yield made


@pytest.fixture
def show(site: AccessSite, monkeypatch: pytest.MonkeyPatch) -> Show:
    """Return a function that shows a new page, and returns whether each shared scan succeeded."""
    now, scans, end = [0.0], list[bool](), Pages.end

    def ended(pages: Pages, member: Member, run: ScanRun, *more: Any) -> None:
        end(pages, member, run, *more)
        scans.append(run.rows is not None)

    def page(user: str, source: str, items: Sequence[str]) -> list[bool]:
        now[0] += 2 * GAP_SECONDS
        scans.clear()
        where = f"{'AND' if 'WHERE' in source else 'WHERE'} day > -{next(_numbers)}"
        for item in items:
            site.rows(user, f"SELECT {item} FROM {source} {where}")
        return scans.copy()

    monkeypatch.setattr(Pages, "end", ended)
    Pages.__init__(site.app.pipeline.sharing.pages[TENANT], clock=lambda: now[0])
    return page


@pytest.mark.parametrize("other", ["trips", "trips JOIN ports ON target = port"])
def test_tile_of_a_replaced_join_is_not_predicted_without_that_join(
    site: AccessSite, show: Show, other: str
) -> None:
    ports = Grant(table="ports", where="code = '1'")
    user = site.grantee(Grant(table="trips", where="day < 100"), ports)
    for _ in range(2):
        scans = show(user, "trips JOIN ports ON origin = port", [*ITEMS, CAST])
    assert scans == [True]
    assert site.receipt()["reuse"] == "rollup"
    assert all(show(user, other, ITEMS))


@pytest.mark.parametrize(
    "grant",
    [
        Grant(table="cards", where="fare > 0", columns=("day", "fare")),
        Grant(table="cards", where="fare > 0", masks=(Mask(column="code", expression="'0'"),)),
    ],
)
def test_tile_is_not_predicted_after_its_column_was_hidden(
    site: AccessSite, show: Show, grant: Grant
) -> None:
    user = site.grantee(Grant(table="cards", where="fare = 1"))
    for _ in range(2):
        scans = show(user, "cards", [*ITEMS, CAST])
    assert scans == [True]
    site.role(f"{user}_0", grant)
    assert all(show(user, "cards", ITEMS))


def test_tile_is_not_predicted_after_its_view_has_changed(site: AccessSite, show: Show) -> None:
    site.define_view("shown", "SELECT day, fare, code FROM cards WHERE fare = 1")
    user = site.grantee(Grant(table="shown"))
    for _ in range(2):
        scans = show(user, "shown", [*ITEMS, CAST])
    assert scans == [True]
    site.define_view("shown", "SELECT day, fare FROM cards")
    assert all(show(user, "shown", ITEMS))


@pytest.mark.parametrize("claim", ["team", 'a"b'])
def test_tile_is_not_predicted_with_the_earlier_time_of_a_mask(
    site: AccessSite, show: Show, monkeypatch: pytest.MonkeyPatch, claim: str
) -> None:
    is_shown = f"code <> claim({quoted_text(claim)}) AND current_date < '2999-01-01'"
    mask = Mask(column="code", expression=f"CASE WHEN {is_shown} THEN code END")
    user = site.grantee(Grant(table="cards", masks=(mask,)), **{claim: "red"})
    show(user, "cards WHERE fare = 1", [*ITEMS, CAST])
    later = dt.datetime(3000, 1, 1)  # noqa: DTZ001
    monkeypatch.setattr(site.app.pipeline.translation, "now", lambda: later)
    assert all(show(user, "cards WHERE fare = 2", ITEMS))
    assert site.rows(user, f"SELECT {CAST} FROM cards") == [(None,)]


@pytest.mark.parametrize("source", ["cards", "(FROM cards)", "policies"])
def test_tile_is_not_predicted_with_the_earlier_time_of_a_column(
    site: AccessSite, show: Show, monkeypatch: pytest.MonkeyPatch, source: str
) -> None:
    is_shown, table = "now() < '2999-01-01'", "cards"
    grants = [Grant(table=table, where=is_shown), Grant(table=table, columns=("day", "fare"))]
    if source != "policies":
        table, code = f"timed_{next(_numbers)}", f"CASE WHEN {is_shown} THEN code END AS code"
        site.define_view(table, f"SELECT day, fare, {code} FROM {source}")
        grants = [Grant(table=table)]
    user = site.grantee(*grants)
    show(user, f"{table} WHERE fare = 1", [*ITEMS, CAST])
    later = dt.datetime(3000, 1, 1)  # noqa: DTZ001
    monkeypatch.setattr(site.app.pipeline.translation, "now", lambda: later)
    assert all(show(user, f"{table} WHERE fare = 2", ITEMS))
    assert site.rows(user, f"SELECT {CAST} FROM {table}") == [(None,)]


def test_tiles_share_a_scan_under_one_policy_with_a_time(site: AccessSite, show: Show) -> None:
    user = site.grantee(Grant(table="cards", where="fare < year(current_date)"))
    show(user, "cards", ITEMS)
    assert show(user, "cards", ITEMS) == [True]
