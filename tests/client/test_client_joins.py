"""Nested merges of every shape and kind match pandas."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import product
from typing import Any

import pandas as pd
import pyarrow as pa
import pytest
from client_world import local_session, same

TABLES = {
    "orders": pd.DataFrame({"customer": [1, 2, 9.5, None], "amount": [5, 6, 7, 8]}),
    "customers": pd.DataFrame({"customer": [1, 2, 3, None], "country": ["x", "y", "z", None]}),
    "countries": pd.DataFrame({"country": ["x", "w", "z", None], "area": [10, 12, 30, 16]}),
    "members": pd.DataFrame({"customer": [2, 5]}),
}
Tables = dict[str, Any]
HOWS = ["inner", "left", "right", "outer"]

SHAPES: dict[str, Callable[[Tables, str, str], Any]] = {
    "merge into the right side": lambda t, outer, inner: t["orders"].merge(
        t["customers"].merge(t["countries"], on="country", how=inner), on="customer", how=outer
    ),
    "key of the inner merge's second table": lambda t, outer, inner: (
        t["orders"].assign(area=t["orders"].amount * 2).merge(
            t["customers"].merge(t["countries"], on="country", how=inner), on="area", how=outer
        )
    ),
    "a merge on both sides": lambda t, outer, inner: (
        t["customers"].merge(t["countries"], on="country", how=inner).merge(
            t["orders"].merge(t["customers"], on="customer", how=inner), on="customer", how=outer
        )
    ),
    "filtered inside": lambda t, outer, inner: t["orders"].merge(
        t["customers"].merge(t["countries"], on="country", how=inner)[lambda df: df.area > 10],
        on="customer", how=outer,
    ),
    "computed inside": lambda t, outer, inner: t["orders"].merge(
        t["customers"].merge(t["countries"], on="country", how=inner)
        .assign(one=1, double=lambda df: df.area * 2), on="customer", how=outer,
    ),
    "grouped inside": lambda t, outer, inner: t["orders"].merge(
        t["customers"].merge(t["countries"], on="country", how=inner)
        .groupby("customer", as_index=False).agg(areas=("area", "sum")),
        on="customer", how=outer,
    ),
    "told by an indicator": lambda t, outer, inner: t["orders"].merge(
        t["customers"].merge(t["countries"], on="country", how=inner, indicator="inner"),
        on="customer", how=outer, indicator=True,
    ),
    "a key of whole numbers, none missing, beside one that has others": lambda t, outer, inner: (
        t["members"].merge(t["orders"], on="customer", how=inner).merge(
            t["customers"], on="customer", how=outer
        )
    ),
    "with itself": lambda t, outer, inner: t["customers"].merge(
        t["customers"].merge(t["customers"], on="country", how=inner),
        left_on="customer", right_on="customer_x", how=outer,
    ),
    "three deep": lambda t, outer, inner: t["orders"].merge(
        t["customers"].merge(
            t["countries"].merge(t["customers"], on="country", how=outer),
            on="country", how=inner, suffixes=("", "_2"),
        ),
        on="customer", how=outer, suffixes=("", "_3"),
    ),
}  # fmt: skip


@pytest.fixture(scope="module")
def tables() -> Iterator[Tables]:
    session, transport = local_session()
    for name, frame in TABLES.items():
        transport.put(name, pa.Table.from_pandas(frame), loaded=True)
    yield {name: session.table(name) for name in TABLES}
    session.close()


@pytest.mark.property
@pytest.mark.filterwarnings("ignore:You are merging on int and float columns")
@pytest.mark.parametrize("shape", SHAPES)
def test_nested_merges_match_pandas(shape: str, tables: Tables) -> None:
    for outer, inner in product(HOWS, HOWS):
        found = SHAPES[shape](tables, outer, inner).compute()
        same(found, SHAPES[shape](TABLES, outer, inner), ordered=False)


def test_a_star_of_inner_merges_stays_one_select(tables: Tables) -> None:
    star = SHAPES["merge into the right side"](tables, "inner", "inner")
    assert star.sql.count("SELECT") == 1


ON_INDEX: dict[str, Callable[[Any, Any, str], Any]] = {
    "a level on the left": lambda a, b, how: a.set_index("k").merge(b, on="k", how=how),
    "a level on the right": lambda a, b, how: a.merge(b.set_index("k"), on="k", how=how),
    "levels on both sides": lambda a, b, how: (
        a.set_index("k").merge(b.set_index("k"), on="k", how=how)
    ),
    "the right index": lambda a, b, how: (
        a.merge(b.set_index("k"), left_on="k", right_index=True, how=how)
    ),
    "the right index of another name": lambda a, b, how: (
        a.merge(b.rename(columns={"k": "q"}).set_index("q"), left_on="k", right_index=True, how=how)
    ),
    "the left index of another name": lambda a, b, how: (
        a.rename(columns={"k": "q"}).set_index("q").merge(b, right_on="k", left_index=True, how=how)
    ),
    "both indexes": lambda a, b, how: (
        a.set_index("k").merge(b.set_index("k"), left_index=True, right_index=True, how=how)
    ),
}  # fmt: skip


@pytest.mark.parametrize("how", HOWS)
@pytest.mark.parametrize("keys", ON_INDEX)
def test_index_keys_are_placed_as_in_pandas(keys: str, how: str) -> None:
    one = pd.DataFrame({"v": [1, 2, 3], "k": ["x", "y", "w"]})
    other = pd.DataFrame({"u": [5, 6], "k": ["x", "z"], "s": [True, False]})
    session, transport = local_session()
    transport.put("one", pa.Table.from_pandas(one), loaded=True)
    transport.put("other", pa.Table.from_pandas(other), loaded=True)
    found = ON_INDEX[keys](session.table("one"), session.table("other"), how).compute()
    expected = ON_INDEX[keys](one, other, how)
    same(found, expected, ordered=False, index=expected.index.name is not None)
    session.close()


@pytest.mark.parametrize("how", HOWS)
def test_a_merge_keeps_the_order_of_sorted_rows(how: str) -> None:
    left = pd.DataFrame({"k": ["b", "a", "b", "c", None], "v": [2, 9, 1, 4, 5]})
    right = pd.DataFrame({"k": ["c", "b", "a", "b", "z", None], "v": [9, 8, 7, 6, 5, 4]})
    session, transport = local_session()
    transport.put("left", pa.Table.from_pandas(left))
    transport.put("right", pa.Table.from_pandas(right))

    def run(one: Any, other: Any) -> list[Any]:
        one, other = one.sort_values("v", ascending=False), other.sort_values("v")
        return [
            one.merge(other, how, on="k"),
            one.merge(other, how, on="k").head(3),
            one.groupby("k").v.max().to_frame("m").merge(other, how, left_index=True, right_on="k"),
            one.merge(other, how, on="k").groupby("k", sort=False).v_x.sum(),
        ]

    ours, theirs = run(session.table("left"), session.table("right")), run(left, right)
    for found, expected in zip(ours, theirs, strict=True):
        same(found.compute(), expected, index=expected.index.name is not None)
    unsorted = session.table("left").merge(session.table("right").sort_values("v"), on="k")
    assert "ORDER BY" not in unsorted.sql
    session.close()
