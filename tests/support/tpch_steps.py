"""The 22 TPC-H queries written step by step, for both pandas and the client.

They use a variable per step, boolean masks, `.loc[:, [...]]`, column assignment and relabeling, and
`groupby(as_index=False)[...]`.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

Tables = Mapping[str, Any]


def q01(pd: Any, t: Tables) -> Any:
    limit = pd.Timestamp("1998-09-02")
    items = t["lineitem"]
    chosen = items[items["l_shipdate"] <= limit].copy()
    chosen["disc_price"] = chosen["l_extendedprice"] * (1.0 - chosen["l_discount"])
    chosen["charge"] = chosen["disc_price"] * (1.0 + chosen["l_tax"])
    groups = chosen.groupby(["l_returnflag", "l_linestatus"], as_index=False)
    out = groups.agg(
        sum_qty=pd.NamedAgg(column="l_quantity", aggfunc="sum"),
        sum_disc_price=pd.NamedAgg(column="disc_price", aggfunc="sum"),
        sum_charge=pd.NamedAgg(column="charge", aggfunc="sum"),
        avg_price=pd.NamedAgg(column="l_extendedprice", aggfunc="mean"),
        count_order=pd.NamedAgg(column="l_orderkey", aggfunc="count"),
    )
    return out.sort_values(["l_returnflag", "l_linestatus"])


def q02(pd: Any, t: Tables) -> Any:
    region = t["region"].loc[t["region"]["r_name"] == "EUROPE", ["r_regionkey"]]
    nation = t["nation"].loc[:, ["n_nationkey", "n_name", "n_regionkey"]]
    nation = nation.merge(region, left_on="n_regionkey", right_on="r_regionkey", how="inner")
    supplier = nation.merge(t["supplier"], left_on="n_nationkey", right_on="s_nationkey")
    supplied = supplier.merge(t["partsupp"], left_on="s_suppkey", right_on="ps_suppkey")
    part = t["part"].loc[:, ["p_partkey", "p_mfgr", "p_size", "p_type"]]
    part = part[(part["p_size"] == 15) & (part["p_type"].str.endswith("BRASS"))]
    found = part.merge(supplied, left_on="p_partkey", right_on="ps_partkey")
    least = found.groupby("p_partkey", as_index=False)["ps_supplycost"].min()
    least.columns = ["partkey", "least"]
    out = found.merge(
        least, left_on=["p_partkey", "ps_supplycost"], right_on=["partkey", "least"], how="inner"
    )
    out = out.loc[:, ["s_acctbal", "s_name", "n_name", "p_partkey", "p_mfgr", "s_phone"]]
    return out.sort_values(
        by=["s_acctbal", "n_name", "s_name", "p_partkey"], ascending=[False, True, True, True]
    )


def q03(pd: Any, t: Tables) -> Any:
    day = pd.Timestamp("1995-03-15")
    items, orders, customer = t["lineitem"], t["orders"], t["customer"]
    late = items[items.l_shipdate > day]
    early = orders[orders.o_orderdate < day]
    wanted = customer[customer.c_mktsegment == "BUILDING"]
    one = wanted.merge(early, left_on="c_custkey", right_on="o_custkey")
    two = one.merge(late, left_on="o_orderkey", right_on="l_orderkey")
    two["tmp"] = two.l_extendedprice * (1 - two.l_discount)
    total = two.groupby(["l_orderkey", "o_orderdate", "o_shippriority"], as_index=False)["tmp"]
    total = total.sum().sort_values(["tmp"], ascending=False)
    return total.loc[:, ["l_orderkey", "tmp", "o_orderdate", "o_shippriority"]].head(10)


def q04(pd: Any, t: Tables) -> Any:
    orders, items = t["orders"], t["lineitem"]
    in_quarter = (orders.o_orderdate >= pd.Timestamp("1993-07-01")) & (
        orders.o_orderdate < pd.Timestamp("1993-07-01") + pd.DateOffset(months=3)
    )
    late = items[items.l_commitdate < items.l_receiptdate]
    found = orders[in_quarter]
    found = found[found["o_orderkey"].isin(late["l_orderkey"])]
    out = found.groupby("o_orderpriority", as_index=False)["o_orderkey"].count()
    out.columns = ["o_orderpriority", "order_count"]
    return out.sort_values(["o_orderpriority"])


def q05(pd: Any, t: Tables) -> Any:
    orders = t["orders"]
    orders = orders[orders["o_orderdate"].dt.year == 1994]
    one = t["region"][t["region"]["r_name"] == "ASIA"].merge(
        t["nation"], left_on="r_regionkey", right_on="n_regionkey"
    )
    two = one.merge(t["customer"], left_on="n_nationkey", right_on="c_nationkey")
    three = two.merge(orders, left_on="c_custkey", right_on="o_custkey")
    four = three.merge(t["lineitem"], left_on="o_orderkey", right_on="l_orderkey")
    five = t["supplier"].merge(
        four, left_on=["s_suppkey", "s_nationkey"], right_on=["l_suppkey", "n_nationkey"]
    )
    five["tmp"] = five["l_extendedprice"] * (1.0 - five["l_discount"])
    return five.groupby("n_name", as_index=False)["tmp"].sum().sort_values("tmp", ascending=False)


def q06(pd: Any, t: Tables) -> Any:
    items = t["lineitem"].loc[:, ["l_quantity", "l_extendedprice", "l_discount", "l_shipdate"]]
    chosen = items[
        (items.l_shipdate >= pd.Timestamp("1994-01-01"))
        & (items.l_shipdate < pd.Timestamp("1995-01-01"))
        & (items.l_discount >= 0.05)
        & (items.l_discount <= 0.07)
        & (items.l_quantity < 24)
    ]
    return (chosen.l_extendedprice * chosen.l_discount).sum()


def q07(pd: Any, t: Tables) -> Any:
    items = t["lineitem"]
    items = items[
        (items["l_shipdate"] >= pd.Timestamp("1995-01-01"))
        & (items["l_shipdate"] < pd.Timestamp("1997-01-01"))
    ]
    items["l_year"] = items["l_shipdate"].dt.year
    items["volume"] = items["l_extendedprice"] * (1.0 - items["l_discount"])
    items = items.loc[:, ["l_orderkey", "l_suppkey", "l_year", "volume"]]

    def one_way(seller: str, buyer: str) -> Any:
        names = t["nation"].loc[:, ["n_nationkey", "n_name"]]
        sold = names[names["n_name"] == seller].merge(
            t["supplier"], left_on="n_nationkey", right_on="s_nationkey"
        )
        sold = sold[["s_suppkey", "n_name"]].rename(columns={"n_name": "supp_nation"})
        bought = names[names["n_name"] == buyer].merge(
            t["customer"], left_on="n_nationkey", right_on="c_nationkey"
        )
        bought = bought.merge(t["orders"], left_on="c_custkey", right_on="o_custkey")
        bought = bought[["o_orderkey", "n_name"]].rename(columns={"n_name": "cust_nation"})
        sold = sold.merge(items, left_on="s_suppkey", right_on="l_suppkey")
        both = sold.merge(bought, left_on="l_orderkey", right_on="o_orderkey")
        return both.drop(columns=["l_orderkey", "o_orderkey", "s_suppkey", "l_suppkey"])

    total = pd.concat([one_way("FRANCE", "GERMANY"), one_way("GERMANY", "FRANCE")])
    keys = ["supp_nation", "cust_nation", "l_year"]
    total = total.groupby(keys, as_index=False).agg(revenue=pd.NamedAgg("volume", "sum"))
    return total.sort_values(by=keys, ascending=[True, True, True])


def q08(pd: Any, t: Tables) -> Any:
    part = t["part"][t["part"]["p_type"].str.contains("ANODIZED")].loc[:, ["p_partkey"]]
    items = t["lineitem"].loc[:, ["l_partkey", "l_suppkey", "l_orderkey"]]
    items["volume"] = t["lineitem"]["l_extendedprice"] * (1.0 - t["lineitem"]["l_discount"])
    total = part.merge(items, left_on="p_partkey", right_on="l_partkey", how="inner")
    supplier = t["supplier"].loc[:, ["s_suppkey", "s_nationkey"]]
    total = total.merge(supplier, left_on="l_suppkey", right_on="s_suppkey", how="inner")
    orders = t["orders"][t["orders"]["o_orderdate"].between("1995-01-01", "1996-12-31")]
    orders["o_year"] = orders["o_orderdate"].dt.year
    total = total.merge(orders, left_on="l_orderkey", right_on="o_orderkey", how="inner")
    total = total.merge(t["customer"], left_on="o_custkey", right_on="c_custkey", how="inner")
    home = t["nation"].loc[:, ["n_nationkey", "n_regionkey"]]
    total = total.merge(home, left_on="c_nationkey", right_on="n_nationkey", how="inner")
    total = total.loc[:, ["volume", "s_nationkey", "o_year", "n_regionkey"]]
    away = t["nation"].loc[:, ["n_nationkey", "n_name"]].rename(columns={"n_name": "nation"})
    total = total.merge(away, left_on="s_nationkey", right_on="n_nationkey", how="inner")
    america = t["region"][t["region"]["r_name"] == "AMERICA"]
    total = total[total["n_regionkey"].isin(america["r_regionkey"])]
    every = total.groupby("o_year", as_index=False)["volume"].sum()
    brazil = total[total["nation"] == "BRAZIL"].groupby("o_year", as_index=False)["volume"].sum()
    share = every.merge(brazil, on="o_year", how="left", suffixes=("", "_brazil"))
    share["mkt_share"] = share["volume_brazil"] / share["volume"]
    return share[["o_year", "mkt_share"]].sort_values(by=["o_year"], ascending=[True])


def q09(pd: Any, t: Tables) -> Any:
    named = t["part"].p_name.str.contains("green")
    part = t["part"][named]
    one = t["lineitem"].merge(part, left_on="l_partkey", right_on="p_partkey")
    two = one.merge(t["supplier"], left_on="l_suppkey", right_on="s_suppkey")
    three = two.merge(t["nation"], left_on="s_nationkey", right_on="n_nationkey")
    four = t["partsupp"].merge(
        three, left_on=["ps_partkey", "ps_suppkey"], right_on=["l_partkey", "l_suppkey"]
    )
    five = four.merge(t["orders"], left_on="l_orderkey", right_on="o_orderkey")
    five["tmp"] = five.l_extendedprice * (1 - five.l_discount) - (
        (1 * five.ps_supplycost) * five.l_quantity
    )
    five["o_year"] = five.o_orderdate.dt.year
    total = five.groupby(["n_name", "o_year"], as_index=False)["tmp"].sum()
    return total.sort_values(["n_name", "o_year"], ascending=[True, False])


def q10(pd: Any, t: Tables) -> Any:
    since, until = pd.Timestamp("1993-10-01"), pd.Timestamp("1994-01-01")
    orders = t["orders"][(t["orders"].o_orderdate >= since) & (t["orders"].o_orderdate < until)]
    returned = t["lineitem"][t["lineitem"].l_returnflag == "R"]
    one = returned.merge(orders, left_on="l_orderkey", right_on="o_orderkey")
    two = one.merge(t["customer"], left_on="o_custkey", right_on="c_custkey")
    three = two.merge(t["nation"], left_on="c_nationkey", right_on="n_nationkey")
    three["tmp"] = three.l_extendedprice * (1.0 - three.l_discount)
    keys = ["c_custkey", "c_name", "c_acctbal", "c_phone", "n_name", "c_address", "c_comment"]
    total = three.groupby(keys, as_index=False)["tmp"].sum().sort_values("tmp", ascending=False)
    return total.head(20)


def q11(pd: Any, t: Tables) -> Any:
    supplied = t["partsupp"].loc[:, ["ps_partkey", "ps_suppkey"]]
    supplied["total_cost"] = t["partsupp"]["ps_supplycost"] * t["partsupp"]["ps_availqty"]
    merged = supplied.merge(t["supplier"], left_on="ps_suppkey", right_on="s_suppkey", how="inner")
    germany = t["nation"][t["nation"]["n_name"] == "GERMANY"].loc[:, ["n_nationkey"]]
    merged = merged.merge(germany, left_on="s_nationkey", right_on="n_nationkey", how="inner")
    limit = merged["total_cost"].sum() * 0.01
    total = merged.groupby(["ps_partkey"], as_index=False).agg({"total_cost": "sum"})
    total = total[total["total_cost"] > limit]
    return total.sort_values("total_cost", ascending=False)


def q12(pd: Any, t: Tables) -> Any:
    items = t["lineitem"]
    chosen = items[
        (items.l_receiptdate < pd.Timestamp("1995-01-01"))
        & (items.l_shipdate < items.l_commitdate)
        & (items.l_commitdate < items.l_receiptdate)
        & (items.l_receiptdate >= pd.Timestamp("1994-01-01"))
        & ((items.l_shipmode == "MAIL") | (items.l_shipmode == "SHIP"))
    ]
    joined = chosen.merge(t["orders"], left_on="l_orderkey", right_on="o_orderkey")
    is_high = (joined.o_orderpriority == "1-URGENT") | (joined.o_orderpriority == "2-HIGH")
    joined["high"] = is_high.astype(int)
    joined["low"] = 1 - joined["high"]
    return joined.groupby("l_shipmode")[["high", "low"]].sum().reset_index()


def q13(pd: Any, t: Tables) -> Any:
    orders = t["orders"][~t["orders"]["o_comment"].str.contains(r"special(\S|\s)*requests")]
    merged = t["customer"].loc[:, ["c_custkey"]].merge(
        orders.loc[:, ["o_orderkey", "o_custkey"]],
        left_on="c_custkey", right_on="o_custkey", how="left",
    )  # fmt: skip
    counts = merged.groupby(["c_custkey"], as_index=False)["o_orderkey"].count()
    counts.columns = ["c_custkey", "c_count"]
    total = counts.groupby(["c_count"], as_index=False).size()
    total.columns = ["c_count", "custdist"]
    return total.sort_values(by=["custdist", "c_count"], ascending=[False, False])


def q14(pd: Any, t: Tables) -> Any:
    items = t["lineitem"].loc[:, ["l_extendedprice", "l_discount", "l_shipdate", "l_partkey"]]
    month = (items.l_shipdate >= pd.Timestamp("1995-09-01")) & (
        items.l_shipdate < pd.Timestamp("1995-10-01")
    )
    joined = items[month].merge(t["part"], left_on="l_partkey", right_on="p_partkey")
    joined["tmp"] = joined.l_extendedprice * (1.0 - joined.l_discount)
    promo = joined[joined.p_type.str.startswith("PROMO")]
    return promo.tmp.sum() * 100 / joined.tmp.sum()


def q15(pd: Any, t: Tables) -> Any:
    items = t["lineitem"]
    shipped = items["l_shipdate"].dt
    items = items[(shipped.year == 1996) & (shipped.quarter == 1)]
    items["revenue"] = items["l_extendedprice"] * (1.0 - items["l_discount"])
    sums = items.loc[:, ["l_suppkey", "revenue"]].groupby("l_suppkey", as_index=False).sum()
    sums = sums.rename(columns={"l_suppkey": "supplier_no"}, copy=False)
    best = sums[sums["revenue"] == sums["revenue"].max()]
    out = t["supplier"].merge(best, left_on="s_suppkey", right_on="supplier_no", how="inner")
    return out.loc[:, ["s_suppkey", "s_name", "s_address", "s_phone", "revenue"]]


def q16(pd: Any, t: Tables) -> Any:
    part = t["part"]
    part = part[
        (part["p_brand"] != "Brand#45")
        & (~part["p_type"].str.contains("^MEDIUM POLISHED"))
        & part["p_size"].isin([49, 14, 23, 45, 19, 3, 36, 9])
    ]
    total = part.merge(t["partsupp"], left_on="p_partkey", right_on="ps_partkey", how="inner")
    bad = t["supplier"][t["supplier"]["s_comment"].str.contains(r"Customer(\S|\s)*Complaints")]
    bad = bad.loc[:, ["s_suppkey"]].drop_duplicates()
    total = total.merge(bad, left_on="ps_suppkey", right_on="s_suppkey", how="left")
    total = total[total["s_suppkey"].isna()]
    groups = total.groupby(["p_brand", "p_type", "p_size"], as_index=False)["ps_suppkey"]
    total = groups.nunique()
    total.columns = ["p_brand", "p_type", "p_size", "supplier_cnt"]
    return total.sort_values(
        by=["supplier_cnt", "p_brand", "p_type", "p_size"], ascending=[False, True, True, True]
    )


def q17(pd: Any, t: Tables) -> Any:
    left = t["lineitem"].loc[:, ["l_partkey", "l_quantity", "l_extendedprice"]]
    right = t["part"][(t["part"]["p_brand"] == "Brand#23") & (t["part"]["p_size"] < 25)]
    merged = left.merge(right.loc[:, ["p_partkey"]], left_on="l_partkey", right_on="p_partkey")
    means = left.groupby(["l_partkey"], as_index=False).agg(avg=pd.NamedAgg("l_quantity", "mean"))
    means["avg"] = 0.2 * means["avg"]
    total = merged.merge(means, left_on="p_partkey", right_on="l_partkey", how="inner")
    total = total[total["l_quantity"] < total["avg"]]
    return total["l_extendedprice"].sum() / 7.0


def q18(pd: Any, t: Tables) -> Any:
    sums = t["lineitem"].groupby("l_orderkey", as_index=False)["l_quantity"].sum()
    large = sums[sums.l_quantity > 250]
    one = large.merge(t["orders"], left_on="l_orderkey", right_on="o_orderkey")
    two = one.merge(t["customer"], left_on="o_custkey", right_on="c_custkey")
    keys = ["c_name", "c_custkey", "o_orderkey", "o_orderdate", "o_totalprice"]
    out = two.groupby(keys, as_index=False)["l_quantity"].sum()
    return out.sort_values(["o_totalprice", "o_orderdate"], ascending=[False, True]).head(100)


def q19(pd: Any, t: Tables) -> Any:
    items, part = t["lineitem"], t["part"]
    items = items[
        (items.l_shipinstruct == "DELIVER IN PERSON")
        & ((items.l_shipmode == "AIR") | (items.l_shipmode == "AIR REG"))
    ]
    part = part[(part.p_size >= 1) & (part.p_container.str[:2].isin(["SM", "LG"]))]
    joined = items.merge(part, left_on="l_partkey", right_on="p_partkey")
    small = (joined.p_container.str.startswith("SM")) & (joined.l_quantity <= 11)
    large = (joined.p_container.str.startswith("LG")) & (joined.l_quantity >= 20)
    joined = joined[small | large]
    return (joined.l_extendedprice * (1.0 - joined.l_discount)).sum()


def q20(pd: Any, t: Tables) -> Any:
    part = t["part"][t["part"].p_name.str.startswith(("forest", "green", "azure"))]
    nation = t["nation"][t["nation"].n_regionkey == 1]
    items = t["lineitem"]
    items = items[(items.l_shipdate >= "1994-01-01") & (items.l_shipdate < "1995-01-01")]
    one = part.merge(t["partsupp"], left_on="p_partkey", right_on="ps_partkey")
    two = one.merge(
        items, left_on=["ps_partkey", "ps_suppkey"], right_on=["l_partkey", "l_suppkey"]
    )
    keys = ["ps_partkey", "ps_suppkey", "ps_availqty"]
    sums = two.groupby(keys, as_index=False)["l_quantity"].sum()
    enough = sums[sums.ps_availqty > (0.5 * sums.l_quantity)]
    three = enough.merge(t["supplier"], left_on="ps_suppkey", right_on="s_suppkey")
    four = nation.merge(three, left_on="n_nationkey", right_on="s_nationkey")
    return four.loc[:, ["s_name", "s_address"]].sort_values("s_name").drop_duplicates()


def q21(pd: Any, t: Tables) -> Any:
    items = t["lineitem"].loc[:, ["l_orderkey", "l_suppkey", "l_receiptdate", "l_commitdate"]]
    several = items.groupby("l_orderkey", as_index=False, sort=False)["l_suppkey"].nunique()
    several.columns = ["l_orderkey", "suppliers"]
    several = several[several["suppliers"] > 1].loc[:, ["l_orderkey"]]
    late = items[items["l_receiptdate"] > items["l_commitdate"]]
    late = late.merge(several, on="l_orderkey", how="inner")
    alone = late.groupby("l_orderkey", as_index=False)["l_suppkey"].nunique()
    alone.columns = ["l_orderkey", "suppliers"]
    late = late.merge(alone[alone["suppliers"] == 1].loc[:, ["l_orderkey"]], on="l_orderkey")
    orders = t["orders"][t["orders"]["o_orderstatus"] == "F"].loc[:, ["o_orderkey"]]
    total = late.merge(orders, left_on="l_orderkey", right_on="o_orderkey", how="inner")
    total = total.merge(t["supplier"], left_on="l_suppkey", right_on="s_suppkey", how="inner")
    nation = t["nation"][t["nation"]["n_name"] == "SAUDI ARABIA"]
    total = total.merge(nation, left_on="s_nationkey", right_on="n_nationkey", how="inner")
    total = total.groupby("s_name", as_index=False).size()
    total.columns = ["s_name", "numwait"]
    return total.sort_values(by=["numwait", "s_name"], ascending=[False, True])


def q22(pd: Any, t: Tables) -> Any:
    customer = t["customer"].loc[:, ["c_acctbal", "c_custkey"]]
    customer["cntrycode"] = t["customer"]["c_phone"].str.slice(0, 2)
    customer = customer[
        (t["customer"]["c_acctbal"] > 0.00)
        & customer["cntrycode"].isin(["13", "31", "23", "29", "30", "18", "17"])
    ]
    mean = customer["c_acctbal"].mean()
    rich = customer[customer["c_acctbal"] > mean]
    asked = t["orders"].loc[:, ["o_custkey"]].drop_duplicates()
    both = rich.merge(asked, left_on="c_custkey", right_on="o_custkey", how="left")
    silent = both[both["o_custkey"].isnull()]
    out = silent.groupby("cntrycode", as_index=False).agg(
        {"c_custkey": "count", "c_acctbal": "sum"}
    )
    out.columns = ["cntrycode", "numcust", "totacctbal"]
    return out.sort_values(by=["cntrycode"])
