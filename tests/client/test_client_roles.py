"""Columns in several roles, names with special meanings and positional selection match pandas."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any

import client_probes
import pandas as pd
import pytest
from client_world import LocalTransport, local_session, same

import accel_dask.client.pandas as apd
from accel_dask.client.session import Session
from accel_dask.errors import AlignmentError, OrderRequired, UnsupportedOperation

# `o` and `p` are the names of two of the columns of `df`.
ROLES = r"""
df[[o, p]].pivot_table(index=o, columns=p, values=p, aggfunc='count')
df[[o, p]].pivot_table(index=p, columns=o, values=o, aggfunc='count')
df[[o, p]].pivot_table(index=o, values=o, aggfunc='count')
df.pivot_table(index=o, values=[p, 'i'], aggfunc='max')
df.pivot_table(index=o, columns='b', values=[p, 'i'], aggfunc='sum')
df.pivot_table(index=o, columns=['b', 'g'], values=p, aggfunc='sum')
df.pivot_table(columns=o, values=[p, 'i'], aggfunc='sum')
df.pivot_table(index='k', columns='g', values=p, aggfunc='sum', dropna=False)
df.groupby(o)[o].count()
df.groupby(o)[[o, p]].max()
df.groupby(o)[[o, p]].cumsum()
df.groupby(o, as_index=False)[[o, p]].max()
df.groupby(o, as_index=False)[o].count()
df.groupby(o).agg(**{o: (o, 'count'), 'n': (p, 'sum')})
df.groupby(o, as_index=False).agg({o: 'count', p: 'sum'})
df.groupby(o).agg({o: ['count', 'max'], p: ['sum']})
df.groupby([o, 'b'], as_index=False).agg({o: ['count', 'max'], p: ['sum']})
df.groupby([o, o])[p].sum()
df.groupby([df[o], df[p]])[o].count()
df.groupby(df[o] % 2)[o].sum()
df.groupby(o)[o].value_counts()
df.groupby(o)[p].value_counts()
df.groupby(o, as_index=False).agg('size')
df.groupby(o).agg('size')
df.groupby(o, as_index=False)[p].agg('size')
df.groupby(o).size().reset_index(name=p)
df.groupby(o)[o].transform('size')
df.groupby(df.t.dt.month)['t'].max()
df.resample('W', on='t')['t'].count()
df.sort_values([o, o, 'row'])[[o, 'row']]
df.drop_duplicates([o, o])
df.merge(df[['row', o]], left_on=o, right_on='row')
df.merge(df[['row', o]], left_on=[o, o], right_on=['row', 'row'])
df[['row', o]].merge(df[['row', o]], left_on='row', right_on=o, how='outer')
pd.crosstab(df[o], df[o])
df.melt(id_vars=[o], value_vars=[o, p])
df.value_counts([o, o])
df[o].value_counts().reset_index()
pd.concat([df[[o]], df[p]], axis=1)
df.assign(**{o: df[o] + 1, p: lambda d: d[o] * 2})[[o, p]]
df.rename(columns={o: p, p: o})[[o, p]]
df[o].to_frame().assign(x=1)
df.set_index(o).groupby(o)[p].sum()
df.set_index(o)[p].sort_index().head(0)
""".strip().splitlines()
NAMES = [
    ("_", "value"), ("é", "É"), ("a", "A"), ("select", 'a"b'), ("left", "index"), ("count", "0"),
    ("row_number", "order0"), ("", "a'b\n"),
]  # fmt: skip
PLACES = r"""
df.assign(z='x').sort_values(['z', 'row'])[['i', 'row']]
df.assign(z=None).sort_values(['z', 'row']).head(3)[['i', 'row']]
df.assign(z=True).groupby('z').i.sum()
df.assign(z=None).groupby(['z', 'k'], dropna=False).i.sum()
df.sort_values('row').head(-3)
df.sort_values('row').tail(-3)
df.sort_values('row')[:10]
df.sort_values('row')[5:10]
df.sort_values('row')[-5:]
df.sort_values('row')[:-5]
df.sort_values('row')[3:]
df.sort_values('row')[2:-2]
df.sort_values('row').i[:4]
df.sort_values('row').i[3:7]
df.groupby('k').head(-2)
df.groupby('k').tail(-2)
df.groupby('k').i.head(-1)
df.sort_values('i', kind='stable')[['i', 'row']]
df.sort_values('i', kind='stable', ascending=False)[['i', 'row']]
df.i.sort_values(kind='stable')
df.sort_values('i', kind='stable').head(7)
df.nsmallest(7, 'i')
df.nlargest(7, 'i')
df.nlargest(7, ['i', 'j'])
df.duplicated(['k', 'b'])
df.duplicated(['k', 'b'], keep='last')
df.duplicated(['k', 'b'], keep=False)
df.duplicated()
df.k.duplicated()
df[~df.k.duplicated(keep='last')]
df.g.ffill()
df.k.bfill()
df[['f', 'g', 'k']].ffill()
df.groupby('k').f.ffill()
df.groupby('k')[['f', 'g']].bfill()
df.groupby(['k', 'b'], observed=False).i.sum()
df.query('i > 1', engine='python')
df.k.astype(object)
df.i.astype(object)
df.groupby('k').agg({'i': ['sum', 'max']}).i['sum']
df.k.str.extract('(a)')
df.k.str.extract('(?P<first>[ab])(.*)')
df.k.str.extract('(a|b)', expand=False)
df.k.str.extract('(a)|(b)')
df.k.str.extract('(x)?(.)(.*)')
df.k.str.extract(r'(x)*a(\Z)')
df.k.str.extract('(x)?', expand=False).isna()
(df.k + ' \tx  y ').str.split().str[-1]
(df.k + ' \tx  y ').str.split().str.len()
(df.k + ' \tx  y ').str.split(' ').str[2]
df.t.dt.isocalendar()
df.t.dt.isocalendar()[['year', 'week']]
pd.concat([df.i, df.f], axis=1)
pd.concat([df[df.i > 2].groupby('k').i.sum(), df.groupby('k').f.mean()], axis=1)
""".strip().splitlines()


@pytest.fixture(scope="module")
def world() -> Iterator[tuple[Session, LocalTransport]]:
    session, transport = local_session()
    transport.put("t", client_probes.table(), ("row",), loaded=True)
    yield session, transport
    session.close()


def check(probe: str, ours: Any, theirs: pd.DataFrame, **variables: Any) -> None:
    try:
        expected = eval(probe, {"df": theirs, "pd": pd, **variables})
    except ValueError, TypeError:
        return  # pandas fails if a name is duplicated or collides with an argument.
    found = eval(probe, {"df": ours, "pd": apd, **variables})
    found = found.compute() if hasattr(found, "compute") else found
    is_sorted = "sort_values" in probe or "nlargest" in probe or "nsmallest" in probe
    same(
        client_probes._shaped(found), client_probes._shaped(expected),
        ordered=is_sorted and "groupby" not in probe,
    )  # fmt: skip


def as_pandas() -> pd.DataFrame:
    frame = client_probes.table().to_pandas()
    return frame.assign(k=frame.k.astype("str"))


@pytest.mark.property
@pytest.mark.parametrize("names", NAMES, ids=repr)
def test_columns_of_any_name_can_have_any_role(
    names: tuple[str, str], world: tuple[Session, LocalTransport]
) -> None:
    one, other = names
    renamed = {"i": one, "j": other}
    theirs, ours = as_pandas().rename(columns=renamed), world[0].table("t").rename(columns=renamed)
    for frame in (ours, theirs):
        frame["i"] = frame[one] + frame[other]  # This is in addition to the existing columns.
        frame.insert(1, "inserted", frame[one])
    for probe in ROLES:
        check(probe, ours, theirs, o=one, p=other)


@pytest.mark.parametrize("probe", PLACES)
def test_positional_selection_and_common_idioms_match_pandas(
    probe: str, world: tuple[Session, LocalTransport]
) -> None:
    check(probe, world[0].table("t"), as_pandas())


def test_declared_order_breaks_ties_at_the_cutoff(
    world: tuple[Session, LocalTransport],
) -> None:
    df = world[0].table("t")
    for frame in (df.nsmallest(3, "i"), df.sort_values("b").head(3)):
        assert re.search(r'ORDER BY t0\."[ib]" [^,]*, t0\."row" ASC LIMIT 3$', frame.sql)
    # A slice also sorts by the remaining columns, so that adjacent slices cannot overlap.
    assert 'ORDER BY t0."k" ASC, t0."row" ASC, t0."i" ASC' in df.sort_values("k")[:3].sql


def test_unordered_rows_support_only_head() -> None:
    session, transport = local_session()
    transport.put("t", client_probes.table())
    df = session.table("t")
    assert len(df.head().compute()) == len(df[:5].compute()) == 5
    assert "ORDER" not in df.head().sql
    for make in (df.tail, df.duplicated, df.ffill, lambda: df[2:4], lambda: df.head(-1)):
        with pytest.raises(OrderRequired, match="sort_values"):
            make()
    assert df.duplicated("k", keep=False).sum() == 60


def test_observed_false_is_rejected_with_advice(
    world: tuple[Session, LocalTransport],
) -> None:
    df = world[0].table("t")
    bins = apd.cut(df.i, [-9, 0, 100, 200], labels=["low", "high", "none"])
    with pytest.raises(UnsupportedOperation, match=r"reindex\(labels\)"):
        df.groupby(bins, observed=False)
    found = df.groupby(bins).i.count().compute().reindex(["low", "high", "none"])
    assert found.isna().tolist() == [False, False, True]


def test_concat_of_columns_requires_the_same_rows(
    world: tuple[Session, LocalTransport],
) -> None:
    df = world[0].table("t")
    with pytest.raises(AlignmentError, match="merge"):
        apd.concat([df[["i"]], df[df.i > 0][["f"]]], axis=1)
    with pytest.raises(AlignmentError, match="merge"):
        apd.concat([df[df.i > 0][["i"]], df.f], axis=1)


def test_constant_column_is_not_read_as_a_position(world: tuple[Session, LocalTransport]) -> None:
    for probe in (
        "df.assign(one=1).sort_values(['one', 'row'])[['i', 'row']]",
        "df.assign(one=2).groupby('one').i.sum()",
        "df.assign(one=2).groupby(['one', 'k']).agg(x=('i', 'sum')).reset_index()[['x']]",
        "df.assign(one=-1).groupby('one').i.sum().reset_index()[['i']]",
        "df.assign(one=1.5).groupby('one').size()",
        "df.assign(one=1, two='a').drop_duplicates(['one', 'two'])",
        "df.assign(one=9).one.value_counts()",
        "df[df.i > 99].assign(one=1).groupby('one').i.sum()",
    ):
        check(probe, world[0].table("t"), as_pandas())


def test_separate_groupings_align_by_key(world: tuple[Session, LocalTransport]) -> None:
    for probe in (
        "df.groupby('k').i.sum() / df.groupby('k').j.sum()",
        "df[df.i > 4].groupby('k').i.sum() - df.groupby('k').j.sum()",
        "df.groupby(['k', 'b']).i.max() + df[df.b].groupby(['k', 'b']).i.max()",
        "(df[df.i > 0].groupby('k').size() / df.groupby('k').size()).rename('share')",
        "df.groupby('k').i.sum().sort_values() > df.groupby('k').j.sum()",
    ):
        check(f"({probe}).sort_index()", world[0].table("t"), as_pandas())
    one, other = (world[0].table("t").groupby("k")[["i", "j"]].sum() for _ in range(2))
    with pytest.raises(AlignmentError, match="merge"):
        one + other
