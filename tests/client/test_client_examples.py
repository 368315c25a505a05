"""Runs the client's docstring examples against a gateway, and checks that none is missing."""

from __future__ import annotations

import datetime as dt
import doctest
import inspect
from collections.abc import Iterator
from typing import Any

import matplotlib.pyplot as plt
import pyarrow as pa
import pytest
from docs_site.client import public_api
from gateway_world import World

import accel_dask.client
import accel_dask.client.pandas

ORDERS = pa.table(
    {
        "id": [1, 2, 3, 4, 5],
        "city": ["Oslo", "Rome", "Oslo", "Rome", "Oslo"],
        "amount": [10.0, 25.0, None, 40.0, 15.0],
        "placed": [
            dt.datetime.fromisoformat(f"2025-{time}")
            for time in ("01-30 09:15", "01-31 18:40:30", "02-01 07:05", "02-01 12", "02-03 23:30")
        ],
    }
)
CITIES = pa.table(
    {
        "city": ["Lima", "Oslo", "Rome"],
        "code": ["PE-LIM", "NO-03", "IT-62"],
        "tags": [["coast"], ["coast", "fjord"], []],
        "location": [{"lat": -12, "lon": -77}, {"lat": 60, "lon": 11}, {"lat": 42, "lon": 12}],
    }
)


def doctest_of(name: str, documented: Any, variables: dict[str, Any]) -> doctest.DocTest:
    docstring = inspect.getdoc(documented) or ""
    return doctest.DocTestParser().get_doctest(docstring, variables, name, None, None)


def failures_of(test: doctest.DocTest) -> str:
    """Run `test`, keeping its variables, and return the report of its failures."""
    report: list[str] = []
    runner = doctest.DocTestRunner(verbose=False, optionflags=doctest.NORMALIZE_WHITESPACE)
    runner.run(test, out=report.append, clear_globs=False)
    return "".join(report)


@pytest.fixture
def gateway(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Serve the example datasets from the gateway that `connect()` finds."""
    world = World()
    world.tenant("acme")
    world.serve("acme", {"orders": (1, [ORDERS]), "cities": (1, [CITIES])})
    world.start()
    monkeypatch.setenv("ACCEL_URL", world.url)
    monkeypatch.setenv("ACCEL_USER", "acme")
    monkeypatch.setenv("ACCEL_TOKEN", "secret-of-acme")
    monkeypatch.setattr(accel_dask.client.pandas, "_DEFAULT", {})
    yield
    plt.close("all")
    world.close()


@pytest.mark.usefixtures("gateway")
def test_examples_print_their_documented_output() -> None:
    introduction = doctest_of("accel_dask.client", accel_dask.client, {})
    assert failures_of(introduction) == ""
    # Aliases and inherited methods share a docstring, which needs to run only once.
    distinct = {inspect.getdoc(member): (name, member) for name, member in public_api()}
    with introduction.globs["session"]:
        report = "".join(
            failures_of(doctest_of(name, member, introduction.globs))
            for name, member in distinct.values()
        )
    assert not report, report


def test_every_public_member_has_an_example() -> None:
    members = dict(public_api())
    assert {"connect", "Session.table", "DataFrame.add", "Series.dt.date", "pd.cut"} <= set(members)
    missing = [
        name for name, member in members.items() if not doctest_of(name, member, {}).examples
    ]
    assert missing == []
