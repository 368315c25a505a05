"""The 22 TPC-H queries as method chains with `query`, callable `assign` and named aggregates.

They run in both pandas and the client. The parameters are chosen to give rows on small data.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

Tables = Mapping[str, Any]


def revenue(df: Any) -> Any:
    return df.l_extendedprice * (1 - df.l_discount)


def q01(pd: Any, t: Tables) -> Any:
    return (
        t["lineitem"]
        .query("l_shipdate <= '1998-09-02'")
        .assign(disc_price=revenue, charge=lambda df: df.disc_price * (1 + df.l_tax))
        .groupby(["l_returnflag", "l_linestatus"])
        .agg({
            "l_quantity": ["sum", "mean"], "l_extendedprice": ["sum", "mean"],
            "disc_price": "sum", "charge": "sum", "l_discount": "mean", "l_orderkey": "size",
        })
        .sort_index()
    )  # fmt: skip


def q02(pd: Any, t: Tables) -> Any:
    return (
        t["part"].query("p_size == 15 and p_type.str.endswith('BRASS')")
        .merge(t["partsupp"], left_on="p_partkey", right_on="ps_partkey")
        .merge(t["supplier"], left_on="ps_suppkey", right_on="s_suppkey")
        .merge(t["nation"], left_on="s_nationkey", right_on="n_nationkey")
        .merge(t["region"].query("r_name == 'EUROPE'"), left_on="n_regionkey",
               right_on="r_regionkey")
        .pipe(lambda df: df[df.ps_supplycost
                            == df.groupby("p_partkey").ps_supplycost.transform("min")])
        .filter(["s_acctbal", "s_name", "n_name", "p_partkey", "p_mfgr"])
        .sort_values(["s_acctbal", "n_name", "s_name", "p_partkey"],
                     ascending=[False, True, True, True])
        .head(100)
        .reset_index(drop=True)
    )  # fmt: skip


def q03(pd: Any, t: Tables) -> Any:
    return (
        t["customer"].query("c_mktsegment == 'BUILDING'")
        .merge(t["orders"].query("o_orderdate < '1995-03-15'"), left_on="c_custkey",
               right_on="o_custkey")
        .merge(t["lineitem"].query("l_shipdate > '1995-03-15'"), left_on="o_orderkey",
               right_on="l_orderkey")
        .assign(revenue=revenue)
        .groupby(["l_orderkey", "o_orderdate", "o_shippriority"])["revenue"].sum()
        .nlargest(10)
        .reset_index()
    )  # fmt: skip


def q04(pd: Any, t: Tables) -> Any:
    return (
        t["lineitem"][lambda df: df.l_commitdate < df.l_receiptdate][["l_orderkey"]]
        .drop_duplicates()
        .merge(t["orders"].query("'1993-07-01' <= o_orderdate < '1993-10-01'"),
               left_on="l_orderkey", right_on="o_orderkey")
        .o_orderpriority.value_counts()
        .sort_index()
    )  # fmt: skip


def q05(pd: Any, t: Tables) -> Any:
    return (
        t["supplier"]
        .merge(t["nation"], left_on="s_nationkey", right_on="n_nationkey")
        .merge(t["region"], left_on="n_regionkey", right_on="r_regionkey")
        .query("r_name == 'ASIA'")
        .merge(t["customer"], left_on="n_nationkey", right_on="c_nationkey")
        .merge(t["orders"], left_on="c_custkey", right_on="o_custkey")
        .query("o_orderdate >= '1994-01-01' & o_orderdate < '1995-01-01'")
        .merge(t["lineitem"], left_on=["o_orderkey", "s_suppkey"],
               right_on=["l_orderkey", "l_suppkey"])
        .assign(revenue=revenue)
        .groupby("n_name", as_index=False).agg(revenue=("revenue", "sum"))
        .sort_values("revenue", ascending=False, ignore_index=True)
    )  # fmt: skip


def q06(pd: Any, t: Tables) -> Any:
    low, high = 0.05, 0.07  # noqa: F841 - used by query()
    return (
        t["lineitem"]
        .query("l_shipdate >= '1994-01-01' and l_shipdate < '1995-01-01' and l_quantity < 24")
        .query("@low <= l_discount <= @high")
        .pipe(lambda df: (df.l_extendedprice * df.l_discount).sum())
    )


def q07(pd: Any, t: Tables) -> Any:
    pair = ["FRANCE", "GERMANY"]  # noqa: F841 - used by query()
    nation = t["nation"].query("n_name in @pair")[["n_nationkey", "n_name"]]
    return (
        t["lineitem"].query("'1995-01-01' <= l_shipdate <= '1996-12-31'")
        .merge(t["supplier"], left_on="l_suppkey", right_on="s_suppkey")
        .merge(t["orders"], left_on="l_orderkey", right_on="o_orderkey")
        .merge(t["customer"], left_on="o_custkey", right_on="c_custkey")
        .merge(nation.add_prefix("supp_"), left_on="s_nationkey", right_on="supp_n_nationkey")
        .merge(nation.add_prefix("cust_"), left_on="c_nationkey", right_on="cust_n_nationkey")
        .query("supp_n_name != cust_n_name")
        .assign(volume=revenue, l_year=lambda df: df.l_shipdate.dt.year)
        .pivot_table(values="volume", index=["supp_n_name", "cust_n_name"], columns="l_year",
                     aggfunc="sum")
        .fillna(0)
        .reset_index()
    )  # fmt: skip


def q08(pd: Any, t: Tables) -> Any:
    return (
        t["part"].query("p_type.str.startswith('ECONOMY')")
        .merge(t["lineitem"], left_on="p_partkey", right_on="l_partkey")
        .merge(t["orders"].query("o_orderdate.dt.year in [1995, 1996]"), left_on="l_orderkey",
               right_on="o_orderkey")
        .merge(t["customer"], left_on="o_custkey", right_on="c_custkey")
        .merge(t["nation"].merge(t["region"].query("r_name == 'AMERICA'"), left_on="n_regionkey",
                                 right_on="r_regionkey")[["n_nationkey"]],
               left_on="c_nationkey", right_on="n_nationkey")
        .merge(t["supplier"].merge(t["nation"][["n_nationkey", "n_name"]], left_on="s_nationkey",
                                   right_on="n_nationkey")[["s_suppkey", "n_name"]],
               left_on="l_suppkey", right_on="s_suppkey")
        .assign(o_year=lambda df: df.o_orderdate.dt.year, volume=revenue,
                brazil=lambda df: df.volume.where(df.n_name == "BRAZIL", 0.0))
        .groupby("o_year")[["brazil", "volume"]].sum()
        .assign(mkt_share=lambda df: df.brazil / df.volume)
        .loc[:, "mkt_share"]
    )  # fmt: skip


def q09(pd: Any, t: Tables) -> Any:
    return (
        t["part"][lambda df: df.p_name.str.contains("green")]
        .merge(t["partsupp"], left_on="p_partkey", right_on="ps_partkey")
        .merge(t["lineitem"], left_on=["ps_partkey", "ps_suppkey"],
               right_on=["l_partkey", "l_suppkey"])
        .merge(t["supplier"], left_on="l_suppkey", right_on="s_suppkey")
        .merge(t["nation"].rename(columns={"n_name": "nation"}), left_on="s_nationkey",
               right_on="n_nationkey")
        .merge(t["orders"], left_on="l_orderkey", right_on="o_orderkey")
        .assign(o_year=lambda df: df.o_orderdate.dt.year,
                amount=lambda df: revenue(df) - df.ps_supplycost * df.l_quantity)
        .groupby(["nation", "o_year"], as_index=False, sort=False)
        .agg(sum_profit=("amount", "sum"))
        .sort_values(by=["nation", "o_year"], ascending=[True, False])
        .reset_index(drop=True)
    )  # fmt: skip


def q10(pd: Any, t: Tables) -> Any:
    keys = ["c_custkey", "c_name", "c_acctbal", "n_name"]
    return (
        t["orders"][t["orders"].o_orderdate.between("1993-10-01", "1993-12-31")]
        .merge(t["lineitem"].query('l_returnflag == "R"'), left_on="o_orderkey",
               right_on="l_orderkey")
        .merge(t["customer"], left_on="o_custkey", right_on="c_custkey")
        .merge(t["nation"], left_on="c_nationkey", right_on="n_nationkey")
        .assign(revenue=revenue)
        .groupby(keys).revenue.sum().reset_index()
        .nlargest(20, "revenue")
        .reset_index(drop=True)
    )  # fmt: skip


def q11(pd: Any, t: Tables) -> Any:
    return (
        t["partsupp"]
        .merge(t["supplier"], left_on="ps_suppkey", right_on="s_suppkey")
        .merge(t["nation"].query("n_name == 'GERMANY'"), left_on="s_nationkey",
               right_on="n_nationkey")
        .assign(value=lambda df: df.ps_supplycost * df.ps_availqty)
        .pipe(lambda df: df.groupby("ps_partkey").value.sum()[lambda s: s > df.value.sum() * 0.01])
        .sort_values(ascending=False)
    )  # fmt: skip


def q12(pd: Any, t: Tables) -> Any:
    return (
        t["lineitem"]
        .query("l_shipmode in ('MAIL', 'SHIP') and l_commitdate < l_receiptdate")
        .query("l_shipdate < l_commitdate and '1994-01-01' <= l_receiptdate < '1995-01-01'")
        .merge(t["orders"], left_on="l_orderkey", right_on="o_orderkey")
        .assign(high=lambda df: df.o_orderpriority.isin(["1-URGENT", "2-HIGH"]),
                low=lambda df: ~df.high)
        .groupby("l_shipmode")[["high", "low"]].sum()
        .rename(columns="{}_line_count".format)
    )  # fmt: skip


def q13(pd: Any, t: Tables) -> Any:
    return (
        t["customer"][["c_custkey"]]
        .merge(t["orders"][lambda df: ~df.o_comment.str.contains("special.*requests")],
               left_on="c_custkey", right_on="o_custkey", how="left")
        .groupby("c_custkey").agg(c_count=("o_orderkey", "count"))
        .value_counts()
        .reset_index(name="custdist")
        .sort_values(["custdist", "c_count"], ascending=False, ignore_index=True)
    )  # fmt: skip


def q14(pd: Any, t: Tables) -> Any:
    month = t["lineitem"].query("'1995-09-01' <= l_shipdate < '1995-10-01'")
    return (
        month.merge(t["part"], left_on="l_partkey", right_on="p_partkey")
        .assign(revenue=revenue, is_promo=lambda df: df.p_type.str.startswith("PROMO"))
        .pipe(lambda df: 100.0 * df.loc[df.is_promo, "revenue"].sum() / df.revenue.sum())
    )


def q15(pd: Any, t: Tables) -> Any:
    return (
        t["lineitem"].query("l_shipdate >= '1996-01-01' and l_shipdate < '1996-04-01'")
        .assign(total_revenue=revenue)
        .groupby("l_suppkey", as_index=False).total_revenue.sum()
        .pipe(lambda df: df[df.total_revenue == df.total_revenue.max()])
        .merge(t["supplier"], left_on="l_suppkey", right_on="s_suppkey")
        .loc[:, ["s_suppkey", "s_name", "s_phone", "total_revenue"]]
    )  # fmt: skip


def q16(pd: Any, t: Tables) -> Any:
    complaints = t["supplier"][  # noqa: F841 - used by query()
        t["supplier"].s_comment.str.contains("Customer.*Complaints")
    ]
    return (
        t["partsupp"].query("ps_suppkey not in @complaints.s_suppkey")
        .merge(t["part"].query("p_brand != 'Brand#45' and p_size in [49, 14, 23, 45, 19, 3]"),
               left_on="ps_partkey", right_on="p_partkey")
        .query("not p_type.str.startswith('MEDIUM POLISHED')")
        .groupby(["p_brand", "p_type", "p_size"]).ps_suppkey.nunique()
        .reset_index(name="supplier_cnt")
        .sort_values(["supplier_cnt", "p_brand", "p_type", "p_size"],
                     ascending=[False, True, True, True])
    )  # fmt: skip


def q17(pd: Any, t: Tables) -> Any:
    return (
        t["lineitem"]
        .merge(t["part"].query("p_brand == 'Brand#23'"), left_on="l_partkey", right_on="p_partkey")
        .assign(limit=lambda df: df.groupby("p_partkey").l_quantity.transform("mean") * 0.2)
        .query("l_quantity < limit")
        .l_extendedprice.sum()
        / 7.0
    )


def q18(pd: Any, t: Tables) -> Any:
    keys = ["c_name", "c_custkey", "o_orderkey", "o_orderdate", "o_totalprice"]
    return (
        t["lineitem"].groupby("l_orderkey").agg(quantity=("l_quantity", "sum"))
        .query("quantity > 250")
        .reset_index()
        .merge(t["orders"], left_on="l_orderkey", right_on="o_orderkey")
        .merge(t["customer"], left_on="o_custkey", right_on="c_custkey")
        .groupby(keys, as_index=False).quantity.sum()
        .sort_values(["o_totalprice", "o_orderdate"], ascending=[False, True])[:100]
    )  # fmt: skip


def q19(pd: Any, t: Tables) -> Any:
    small = ["SM CASE", "SM BOX", "SM PACK", "SM PKG"]  # noqa: F841 - used by query()
    large = ["LG CASE", "LG BOX", "LG PACK", "LG PKG"]  # noqa: F841 - used by query()
    return (
        t["lineitem"]
        .query("l_shipmode in ['AIR', 'AIR REG'] and l_shipinstruct == 'DELIVER IN PERSON'")
        .merge(t["part"], left_on="l_partkey", right_on="p_partkey")
        .query("(p_container in @small and 1 <= l_quantity <= 11 and p_size <= 25)"
               " or (p_container in @large and 20 <= l_quantity <= 30 and p_size <= 35)")
        .pipe(revenue)
        .sum()
    )  # fmt: skip


def q20(pd: Any, t: Tables) -> Any:
    return (
        t["lineitem"].query("'1994-01-01' <= l_shipdate < '1995-01-01'")
        .groupby(["l_partkey", "l_suppkey"]).agg(half=("l_quantity", "sum"))
        .assign(half=lambda df: df.half * 0.5)
        .reset_index()
        .merge(t["partsupp"], left_on=["l_partkey", "l_suppkey"],
               right_on=["ps_partkey", "ps_suppkey"])
        .query("ps_availqty > half")
        .merge(t["part"][lambda df: df.p_name.str.contains("^forest|green")], left_on="ps_partkey",
               right_on="p_partkey")
        .merge(t["supplier"], left_on="ps_suppkey", right_on="s_suppkey")
        .merge(t["nation"].query("n_name in ['CANADA', 'FRANCE']"), left_on="s_nationkey",
               right_on="n_nationkey")
        [["s_name", "s_address"]]
        .drop_duplicates()
        .sort_values("s_name")
    )  # fmt: skip


def q21(pd: Any, t: Tables) -> Any:
    return (
        t["lineitem"]
        .assign(suppliers=lambda df: df.groupby("l_orderkey").l_suppkey.transform("nunique"))
        .query("suppliers > 1 and l_receiptdate > l_commitdate")
        .assign(late=lambda df: df.groupby("l_orderkey").l_suppkey.transform("nunique"))
        .query("late == 1")
        .merge(t["orders"].query("o_orderstatus == 'F'"), left_on="l_orderkey",
               right_on="o_orderkey")
        .merge(t["supplier"], left_on="l_suppkey", right_on="s_suppkey")
        .merge(t["nation"].query("n_name == 'SAUDI ARABIA'"), left_on="s_nationkey",
               right_on="n_nationkey")
        .groupby("s_name").size().rename("numwait").reset_index()
        .sort_values(["numwait", "s_name"], ascending=[False, True])
        .head(100)
    )  # fmt: skip


def q22(pd: Any, t: Tables) -> Any:
    codes = ["13", "31", "23", "29", "30", "18", "17"]  # noqa: F841 - used by query()
    return (
        t["customer"].assign(cntrycode=lambda df: df.c_phone.str.slice(0, 2))
        .query("cntrycode in @codes")
        .pipe(lambda df: df[df.c_acctbal > df[df.c_acctbal > 0].c_acctbal.mean()])
        .merge(t["orders"][["o_custkey"]].drop_duplicates(), left_on="c_custkey",
               right_on="o_custkey", how="left", indicator=True)
        .query("_merge == 'left_only'")
        .groupby("cntrycode").c_acctbal.agg(["count", "sum"])
        .set_axis(["numcust", "totacctbal"], axis=1)
    )  # fmt: skip
