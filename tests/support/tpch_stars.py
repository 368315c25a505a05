"""The 22 TPC-H queries in star-schema style, built on pre-joined dimensions.

They cover nested joins, `isin` with columns of other frames, scalar subqueries, dicts and tuples of
aggregates, and pivoted results. The module also has scripts that SQL cannot express, each paired
with the alternative that the client recommends.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

Tables = Mapping[str, Any]


def places(t: Tables) -> Any:
    """Return the nations joined with their regions."""
    return t["nation"].merge(t["region"], left_on="n_regionkey", right_on="r_regionkey")[
        ["n_nationkey", "n_name", "r_name"]
    ]


def suppliers(t: Tables) -> Any:
    return t["supplier"].merge(places(t), left_on="s_nationkey", right_on="n_nationkey")


def customers(t: Tables) -> Any:
    return t["customer"].merge(places(t), left_on="c_nationkey", right_on="n_nationkey")


def sales(t: Tables) -> Any:
    """Return the line items joined with their orders and customers."""
    items = t["lineitem"]
    items = items.assign(volume=items.l_extendedprice * (1 - items.l_discount))
    bought = t["orders"].merge(customers(t), left_on="o_custkey", right_on="c_custkey")
    return items.merge(bought, left_on="l_orderkey", right_on="o_orderkey")


def q01(pd: Any, t: Tables) -> Any:
    items = t["lineitem"][t["lineitem"].l_shipdate < "1998-09-03"]
    items = items.assign(volume=items.l_extendedprice * (1 - items.l_discount))
    out = items.groupby(["l_returnflag", "l_linestatus"])[["l_quantity", "volume", "l_discount"]]
    table = out.agg(["sum", "mean"])
    table.columns = ["_".join(label) for label in table.columns]
    return table.drop(columns="l_discount_sum").reset_index()


def q02(pd: Any, t: Tables) -> Any:
    european = suppliers(t)
    european = european[european.r_name == "EUROPE"]
    part = t["part"][(t["part"].p_size == 15) & t["part"].p_type.str.contains("BRASS$")]
    offers = t["partsupp"].merge(european, left_on="ps_suppkey", right_on="s_suppkey")
    offers = offers[offers.ps_partkey.isin(part.p_partkey)]
    least = offers.groupby("ps_partkey").ps_supplycost.min().rename("least").reset_index()
    best = part.merge(offers.merge(least, on="ps_partkey"), left_on="p_partkey",
                      right_on="ps_partkey")  # fmt: skip
    best = best[best.ps_supplycost == best.least]
    columns = ["s_acctbal", "n_name", "s_name", "p_partkey"]
    return best.sort_values(columns, ascending=[False, True, True, True])[columns]


def q03(pd: Any, t: Tables) -> Any:
    found = sales(t)
    found = found[
        (found.c_mktsegment == "BUILDING")
        & (found.o_orderdate < pd.Timestamp("1995-03-15"))
        & (found.l_shipdate > pd.Timestamp("1995-03-15"))
    ]
    sums = (
        found.groupby("l_orderkey").agg({"volume": "sum", "o_orderdate": "first"})
        if False
        else (found.groupby(["l_orderkey", "o_orderdate"]).agg({"volume": "sum"}))
    )
    return sums.sort_values("volume", ascending=False).head(10).reset_index()


def q04(pd: Any, t: Tables) -> Any:
    late = t["lineitem"].loc[t["lineitem"].l_commitdate < t["lineitem"].l_receiptdate, "l_orderkey"]
    orders = t["orders"]
    is_wanted = (orders.o_orderdate.dt.year == 1993) & (orders.o_orderdate.dt.quarter == 3)
    return orders[is_wanted & orders.o_orderkey.isin(late)].groupby("o_orderpriority").size()


def q05(pd: Any, t: Tables) -> Any:
    found = sales(t).merge(suppliers(t)[["s_suppkey", "n_name"]], left_on="l_suppkey",
                           right_on="s_suppkey", suffixes=("", "_of_supplier"))  # fmt: skip
    found = found[(found.r_name == "ASIA") & (found.n_name == found.n_name_of_supplier)]
    found = found[found.o_orderdate.dt.year == 1994]
    return found.groupby("n_name").volume.sum().sort_values(ascending=False)


def q06(pd: Any, t: Tables) -> Any:
    items = t["lineitem"]
    mask = items.l_shipdate.between(pd.Timestamp("1994-01-01"), pd.Timestamp("1994-12-31"))
    mask &= items.l_discount.between(0.05, 0.07)
    mask &= items.l_quantity.lt(24)
    return items.l_extendedprice.mul(items.l_discount)[mask].sum()


def q07(pd: Any, t: Tables) -> Any:
    pair = ["FRANCE", "GERMANY"]
    seller = suppliers(t)[["s_suppkey", "n_name"]].rename(columns={"n_name": "seller"})
    found = sales(t).rename(columns={"n_name": "buyer"})
    found = found.merge(seller, left_on="l_suppkey", right_on="s_suppkey")
    found = found[found.buyer.isin(pair) & found.seller.isin(pair) & (found.buyer != found.seller)]
    found = found[found.l_shipdate.dt.year.isin([1995, 1996])]
    by = [found.seller, found.buyer, found.l_shipdate.dt.year.rename("year")]
    return found.groupby(by).volume.sum().unstack("year")


def q08(pd: Any, t: Tables) -> Any:
    seller = suppliers(t)[["s_suppkey", "n_name"]].rename(columns={"n_name": "seller"})
    parts = t["part"][t["part"].p_type.str.endswith("STEEL")]
    found = sales(t)
    found = found[(found.r_name == "AMERICA") & found.l_partkey.isin(parts.p_partkey)]
    found = found[found.o_orderdate.between("1995-01-01", "1996-12-31")]
    found = found.merge(seller, how="left", left_on="l_suppkey", right_on="s_suppkey")
    years = found.o_orderdate.dt.year
    brazil = found.volume.where(found.seller == "BRAZIL").groupby(years).sum()
    return brazil / found.volume.groupby(years).sum()


def q09(pd: Any, t: Tables) -> Any:
    offers = t["partsupp"].merge(
        t["part"][t["part"].p_name.str.contains("green")], left_on="ps_partkey",
        right_on="p_partkey",
    ).merge(suppliers(t), left_on="ps_suppkey", right_on="s_suppkey")  # fmt: skip
    items = t["lineitem"].merge(t["orders"], left_on="l_orderkey", right_on="o_orderkey")
    found = items.merge(
        offers, left_on=["l_partkey", "l_suppkey"], right_on=["ps_partkey", "ps_suppkey"]
    )
    found["amount"] = (
        found.l_extendedprice * (1 - found.l_discount) - found.ps_supplycost * found.l_quantity
    )
    found["year"] = found.o_orderdate.dt.year
    return found.pivot_table("amount", index="n_name", columns="year", aggfunc="sum")


def q10(pd: Any, t: Tables) -> Any:
    found = sales(t)
    found = found[found.l_returnflag.eq("R") & found.o_orderdate.ge("1993-10-01")]
    found = found[found.o_orderdate.lt("1994-01-01")]
    lost = found.groupby("c_custkey").volume.sum().reset_index().nlargest(20, "volume")
    return lost.merge(customers(t), on="c_custkey")[["c_custkey", "c_name", "volume", "n_name"]]


def q11(pd: Any, t: Tables) -> Any:
    german = suppliers(t).loc[lambda df: df.n_name == "GERMANY", "s_suppkey"]
    held = t["partsupp"][t["partsupp"].ps_suppkey.isin(german)]
    value = held.ps_supplycost * held.ps_availqty
    sums = value.groupby(held.ps_partkey).sum()
    return sums[sums > 0.01 * value.sum()].sort_values(ascending=False)


def q12(pd: Any, t: Tables) -> Any:
    found = t["lineitem"].merge(
        t["orders"][["o_orderkey", "o_orderpriority"]], left_on="l_orderkey", right_on="o_orderkey"
    )
    found = found[
        found.l_shipmode.isin(["MAIL", "SHIP"])
        & (found.l_commitdate < found.l_receiptdate)
        & (found.l_shipdate < found.l_commitdate)
        & (found.l_receiptdate.dt.year == 1994)
    ]
    urgency = found.o_orderpriority.map({"1-URGENT": "high", "2-HIGH": "high"}).fillna("low")
    return pd.crosstab(found.l_shipmode, urgency.rename("urgency"))


def q13(pd: Any, t: Tables) -> Any:
    orders = t["orders"]
    kept = orders[~orders.o_comment.str.contains("special.*requests")]
    counts = kept.o_custkey.value_counts().rename("c_count").reset_index()
    every = t["customer"][["c_custkey"]].merge(
        counts, how="left", left_on="c_custkey", right_on="o_custkey"
    )
    spread = every.c_count.fillna(0).astype(int).value_counts().reset_index()
    return spread.sort_values(["count", "c_count"], ascending=False)


def q14(pd: Any, t: Tables) -> Any:
    items = t["lineitem"].merge(t["part"][["p_partkey", "p_type"]], how="left",
                                left_on="l_partkey", right_on="p_partkey")  # fmt: skip
    items = items[(items.l_shipdate.dt.year == 1995) & (items.l_shipdate.dt.month == 9)]
    volume = items.l_extendedprice * (1 - items.l_discount)
    by_kind = volume.groupby(items.p_type.str.split(" ").str[0].rename("kind")).sum()
    return 100 * by_kind / volume.sum()


def q15(pd: Any, t: Tables) -> Any:
    items = t["lineitem"]
    quarter = items[(items.l_shipdate >= "1996-01-01") & (items.l_shipdate < "1996-04-01")]
    volume = quarter.l_extendedprice * (1 - quarter.l_discount)
    by_supplier = volume.groupby(quarter.l_suppkey).sum()
    best = by_supplier.idxmax()
    supplier = t["supplier"]
    return supplier.loc[supplier.s_suppkey == best, ["s_suppkey", "s_name", "s_phone"]]


def q16(pd: Any, t: Tables) -> Any:
    complaints = t["supplier"].loc[
        t["supplier"].s_comment.str.contains("Customer.*Complaints"), "s_suppkey"
    ]
    offers = t["partsupp"].merge(t["part"], left_on="ps_partkey", right_on="p_partkey")
    offers = offers[~offers.ps_suppkey.isin(complaints) & offers.p_brand.ne("Brand#45")]
    offers = offers[offers.p_size.isin([49, 14, 23]) & ~offers.p_type.str.startswith("MEDIUM")]
    counts = offers.groupby(["p_brand", "p_type", "p_size"]).agg(n=("ps_suppkey", "nunique"))
    return counts.reset_index().sort_values(["n", "p_brand", "p_type", "p_size"],
                                            ascending=[False, True, True, True])  # fmt: skip


def q17(pd: Any, t: Tables) -> Any:
    parts = t["part"].loc[t["part"].p_brand == "Brand#23", "p_partkey"]
    items = t["lineitem"][t["lineitem"].l_partkey.isin(parts)]
    mean = items.groupby("l_partkey").l_quantity.mean().rename("mean_quantity")
    items = items.merge(mean, left_on="l_partkey", right_index=True)
    return items.loc[items.l_quantity < 0.2 * items.mean_quantity, "l_extendedprice"].sum() / 7


def q18(pd: Any, t: Tables) -> Any:
    sums = t["lineitem"].groupby("l_orderkey").l_quantity.sum()
    large = sums[sums > 250].reset_index()
    found = large.merge(
        t["orders"].merge(t["customer"], left_on="o_custkey", right_on="c_custkey"),
        left_on="l_orderkey", right_on="o_orderkey",
    )  # fmt: skip
    columns = ["c_name", "o_orderkey", "o_orderdate", "o_totalprice", "l_quantity"]
    return found[columns].sort_values(["o_totalprice", "o_orderdate"], ascending=[False, True])


def q19(pd: Any, t: Tables) -> Any:
    found = t["part"].merge(t["lineitem"], left_on="p_partkey", right_on="l_partkey")
    found = found.loc[found.l_shipinstruct.eq("DELIVER IN PERSON") & found.l_shipmode.ne("RAIL")]
    least = found.p_container.str[:2].map({"SM": 1, "MED": 10, "LG": 20})
    is_fitting = found.l_quantity.between(least, least + 10)
    return (found.l_extendedprice * (1 - found.l_discount)).where(is_fitting, 0).sum()


def q20(pd: Any, t: Tables) -> Any:
    parts = t["part"].loc[t["part"].p_name.str.startswith("forest"), "p_partkey"]
    items = t["lineitem"][t["lineitem"].l_partkey.isin(parts)]
    items = items[items.l_shipdate.dt.year == 1994]
    shipped = items.groupby(["l_partkey", "l_suppkey"]).l_quantity.sum().reset_index()
    stock = t["partsupp"].merge(
        shipped, left_on=["ps_partkey", "ps_suppkey"], right_on=["l_partkey", "l_suppkey"]
    )
    enough = stock.loc[stock.ps_availqty > stock.l_quantity / 2, "ps_suppkey"]
    found = suppliers(t)
    found = found[found.s_suppkey.isin(enough) & found.r_name.isin(["AMERICA", "EUROPE"])]
    return found.sort_values("s_name")[["s_name", "s_address", "n_name"]]


def q21(pd: Any, t: Tables) -> Any:
    items = t["lineitem"]
    items = items[items.l_orderkey.isin(t["orders"].query("o_orderstatus == 'F'").o_orderkey)]
    late = items[items.l_receiptdate > items.l_commitdate]
    every = items.groupby("l_orderkey").l_suppkey.nunique()
    blamed = late.groupby("l_orderkey").l_suppkey.nunique()
    several = every[every > 1].reset_index().l_orderkey
    alone = blamed[blamed == 1].reset_index().l_orderkey
    late = late[late.l_orderkey.isin(several) & late.l_orderkey.isin(alone)]
    found = late.merge(suppliers(t), left_on="l_suppkey", right_on="s_suppkey")
    found = found[found.r_name == "ASIA"]
    return (
        found.value_counts(["s_name"])
        .rename("numwait")
        .reset_index()
        .sort_values(["numwait", "s_name"], ascending=[False, True])
    )


def q22(pd: Any, t: Tables) -> Any:
    customer = t["customer"]
    customer["code"] = customer.c_phone.str[:2]
    rich = customer[customer.code.isin(["13", "31", "23", "29"]) & customer.c_acctbal.gt(0)]
    silent = rich[~rich.c_custkey.isin(t["orders"].o_custkey)]
    silent = silent[silent.c_acctbal > rich.c_acctbal.mean()]
    return silent.groupby("code").agg(numcust=("c_acctbal", "size"), total=("c_acctbal", "sum"))


# Rejected scripts, each followed by the alternative that the error message recommends


def year_by_function(pd: Any, t: Tables) -> Any:
    return t["orders"].o_orderdate.apply(lambda day: day.year).value_counts()


def year_by_field(pd: Any, t: Tables) -> Any:
    return t["orders"].o_orderdate.dt.year.value_counts()


def share_by_function(pd: Any, t: Tables) -> Any:
    def share(group: Any) -> Any:
        return group.l_discount.sum() / group.l_quantity.sum()

    return t["lineitem"].groupby("l_shipmode").apply(share)


def share_by_aggregates(pd: Any, t: Tables) -> Any:
    sums = t["lineitem"].groupby("l_shipmode")[["l_discount", "l_quantity"]].sum()
    return sums.l_discount / sums.l_quantity


def urgent_by_function(pd: Any, t: Tables) -> Any:
    def urgent(priorities: Any) -> Any:
        return (priorities == "1-URGENT").sum()

    return t["orders"].groupby("o_orderstatus").o_orderpriority.agg(urgent)


def urgent_by_column(pd: Any, t: Tables) -> Any:
    orders = t["orders"].assign(o_orderpriority=lambda df: df.o_orderpriority == "1-URGENT")
    return orders.groupby("o_orderstatus").o_orderpriority.sum()


def place_by_number(pd: Any, t: Tables) -> Any:
    return t["nation"].sort_values("n_name").iloc[0].n_name


def place_by_head(pd: Any, t: Tables) -> Any:
    first = t["nation"].sort_values("n_name").head(1)
    first = first.compute() if hasattr(first, "compute") else first
    return first.iloc[0].n_name


REFUSED: dict[Callable[[Any, Tables], Any], Callable[[Any, Tables], Any]] = {
    year_by_function: year_by_field,
    share_by_function: share_by_aggregates,
    urgent_by_function: urgent_by_column,
    place_by_number: place_by_head,
}
"""The rejected scripts and their recommended alternatives."""
