"""JSON parameters: their values, their errors, and their effect on the plan."""

from __future__ import annotations

import datetime as dt
from collections.abc import Iterator
from decimal import Decimal
from typing import Any

import httpx
import pyarrow as pa
import pytest
from access_site import ADMIN, AccessSite, access_site, token_of
from http_world import client_of

from accel_dask.errors import InvalidQuery
from accel_dask.model.datasets.rollup import parse_rollup
from accel_dask.model.member import WireProtocol
from accel_dask.sql.lexer.placeholders import placeholders, replaced


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[AccessSite]:
    """Serve `t`, which has one shard of 100 equal rows for each `k` from 1 to 3."""
    rows = [
        {"k": k, "c": f"c{k}", "day": dt.date(2026, k, 1), "ts": dt.datetime(2026, k, 1)}  # noqa: DTZ001
        | {"price": Decimal(f"{k}.10")}
        for k in (1, 2, 3)
    ]
    with access_site(tmp_path_factory.mktemp("site")) as site:
        shards = [pa.Table.from_pylist([row] * 100) for row in rows]
        site.serve("t", shards, rollups=(parse_rollup("r: k, c, day, ts, price; sum(k)"),))
        site.switch()
        yield site


@pytest.fixture
def root(site: AccessSite) -> Iterator[httpx.Client]:
    with client_of(site.app.urls[WireProtocol.HTTP], token_of(ADMIN)) as client:
        yield client


def run(client: httpx.Client, sql: str, parameters: Any) -> Any:
    result = client.post("/v1/query", json={"sql": sql, "parameters": parameters}).json()
    return result.get("rows", result)


def test_placeholders_are_found_only_in_code() -> None:
    sql = """SELECT $B, '$a ?', "$a", $$?$$, e'\\'?', x$a /* ? /* ? */ ? */, $a+$b -- ?"""
    assert [(sql[start:end], key) for start, end, key in placeholders(sql)] == [
        ("$B", "b"), ("$a", "a"), ("$b", "b"),
    ]  # fmt: skip
    assert replaced("?||?", {1: "a", 2: "b"}) == "a||b"
    assert replaced("$2::INT-?1", {1: "a", 2: "b"}) == "b::INT-a"
    with pytest.raises(InvalidQuery):
        placeholders("SELECT ?, $1")


@pytest.mark.parametrize(
    "value",
    [
        None, True, -5, 0.1, -1e-300, 1e22, "", "it's -- ? $1 \\", "a\0\n\xa0é", "x" * 70_000,
        [], [1, None], ["'", "b"], [1, 2.5], ["\n", None], [None] * 200, [True, False] * 200,
        [1, 0.1] * 200, list(range(20_000)),
    ],
    ids=lambda value: ascii(value)[:20],
)  # fmt: skip
def test_value_arrives_unchanged(root: httpx.Client, value: Any) -> None:
    assert run(root, "SELECT ? AS v", [value]) == [[value]]


def test_numbers_keep_their_type_and_sign(root: httpx.Client) -> None:
    sql = "SELECT 1-?, ?::VARCHAR, typeof(?), ?::VARCHAR, (?)[1]::VARCHAR"
    wide = 10**37 + 1
    assert run(root, sql, [-1, -2, 0.5, wide, [wide] * 200]) == [
        [2, "-2", "DOUBLE", str(wide), str(wide)]
    ]


def test_literal_and_bound_values_can_be_mixed(site: AccessSite, root: httpx.Client) -> None:
    sql = "SELECT $b AS w, $Short AS x, $a AS y, $b || $short AS z"
    assert run(root, sql, {"a": "\n", "b": "\t", "SHORT": "s"}) == [["\t", "s", "\n", "\ts"]]
    assert site.receipt()["sql"] == sql


def test_cached_results_depend_on_the_values(root: httpx.Client) -> None:
    for k in (1, 2, 1, 2, 1, 2):
        assert run(root, "SELECT sum(k) FROM t WHERE k = $k", {"k": k}) == [[100 * k]]


@pytest.mark.parametrize(
    ("condition", "value"),
    [
        ("c = ?", "c3"),
        ("c IN ?", ["c3", "other"]),
        ("day >= ?", "2026-03-01"),
        ("day >= coalesce(?, day)", "2026-03-01"),
        ("ts >= ?", "2026-02-15T00:00:00"),
        ("price = ?", "3.10"),
        ("k > ?", 2),
    ],
)
def test_parameter_prunes_shards_and_reads_a_rollup(
    site: AccessSite, root: httpx.Client, condition: str, value: Any
) -> None:
    assert run(root, f"SELECT sum(k) FROM t WHERE {condition}", [value]) == [[300]]
    receipt = site.receipt()
    assert (receipt["reuse"], receipt["datasets"][0]["shards"]) == ("rollup", 1)


@pytest.mark.parametrize("condition", ["k IN ?", "k = ANY(?)", "list_contains(?, k)"])
def test_array_is_a_list(root: httpx.Client, condition: str) -> None:
    sql = f"SELECT count(*) FROM t WHERE {condition}"
    counts = [run(root, sql, [keys]) for keys in ([], [1], list(range(2, 2000)))]
    assert counts == [[[0]], [[100]], [[200]]]


@pytest.mark.parametrize(
    ("sql", "parameters"),
    [
        ("SELECT ?", None),
        ("SELECT ?", [1, 2]),
        ("SELECT '?'", [1]),
        ("SELECT ?", {"a": 1}),
        ("SELECT $a", [1]),
        ("SELECT $0", [1]),
        ("SELECT $a", {"a": 1, "A": 2}),
        ("SELECT $a, ?", {"a": 1}),
        ("SELECT ?", [{"a": 1}]),
        ("SELECT ?", [[[1]]]),
        ("SELECT ?", [[1, "a"]]),
        ("SELECT ?", [[1, True]]),
        ("SELECT ?", [10**38]),
        ("SELECT * FROM ?", ["t"]),
    ],
)
def test_invalid_parameters_are_rejected(root: httpx.Client, sql: str, parameters: Any) -> None:
    assert run(root, sql, parameters)["status"] == 400


@pytest.mark.parametrize(
    ("before", "cause", "after"),
    [
        ("SELECT $a, $long_name, ", "nope", "(k), $a FROM t"),
        ("SELECT $a, $long_name, ", "nope", ", $a FROM t"),
        ("SELECT $long_name, $a", ")", " FROM t"),
        ("SELECT $long_name LIMIT 1 ", "$a", ""),
    ],
)
def test_error_position_refers_to_the_text_with_placeholders(
    root: httpx.Client, before: str, cause: str, after: str
) -> None:
    problem = run(root, before + cause + after, {"a": "a longer value", "long_name": 1})
    position = {"line": 1, "column": len(before) + 1, "length": len(cause)}
    assert problem.get("position") == position, problem
