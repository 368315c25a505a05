"""A pytest plugin that lets a test turn off a feature that is on by default, with a reason.

Gateways and clusters in tests run with the shipped defaults. The exception is declared as
`@pytest.mark.without("result_cache", because="...")`. A gateway or cluster that the tests of a
module share follows only the module's markers, so one test cannot change it for the others.
"""

from __future__ import annotations

import os
from collections.abc import Generator
from dataclasses import replace
from typing import Any, Final

import pytest

from accel_dask.config import GatewaySettings

FEATURES: Final[dict[str, tuple[str, str, Any]]] = {
    "result_cache": ("gateway", "result_cache", False),
    "warming": ("gateway", "warm_seconds", 0),
    "verification": ("gateway", "verify_cpu_percent", 0),
    "automatic_rollups": ("master", "automatic_rollups", False),
    "rebalancing": ("master", "rebalance_seconds", 0),
}
"""For each feature, the section, name and value of the setting that turns it off."""

executes_repeats: Final = pytest.mark.without(
    "result_cache", because="A repeated statement must reach an executor or a fallback engine."
)
streams_results: Final = pytest.mark.without(
    "result_cache", because="The cache would read the result before the client receives any of it."
)
with_and_without_cache: Final = pytest.mark.parametrize(
    (), [pytest.param(id="cached"), pytest.param(id="executed", marks=executes_repeats)]
)

_turned_off: set[str] = set()


def as_marked(settings: GatewaySettings) -> GatewaySettings:
    """Apply the current `without` markers to the settings of a gateway in this process."""
    off = map(FEATURES.__getitem__, _turned_off)
    return replace(
        settings, **{name: value for section, name, value in off if section == "gateway"}
    )


def _apply_markers(node: pytest.Item | pytest.Collector) -> None:
    wanted = {feature for marker in node.iter_markers("without") for feature in marker.args}
    for feature in wanted ^ _turned_off:
        section, name, value = FEATURES[feature]
        variable = f"ACCEL_{section}_{name}".upper()
        if feature in wanted:
            os.environ[variable] = str(value).lower()
        else:
            os.environ.pop(variable, None)
    _turned_off.clear()
    _turned_off.update(wanted)


def pytest_itemcollected(item: pytest.Item) -> None:
    for marker in item.iter_markers("without"):
        if not marker.kwargs.get("because") or not set() < set(marker.args) <= FEATURES.keys():
            raise pytest.UsageError(
                f"{item.nodeid}: the marker `without` takes one or more of {', '.join(FEATURES)}, "
                "and a reason in `because`."
            )


@pytest.hookimpl(wrapper=True)
def pytest_fixture_setup(request: pytest.FixtureRequest) -> Generator[None, object, object]:
    _apply_markers(request.node)
    return (yield)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_call(item: pytest.Item) -> None:
    _apply_markers(item)
