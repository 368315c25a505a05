"""Parquet columns with nullable pandas dtypes behave as they do after `pandas.read_parquet`.

Missing values are `pd.NA`, and so are comparisons with them.
"""

from __future__ import annotations

import warnings
from collections.abc import Iterator
from pathlib import Path

import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from client_world import local_session, same

import accel_dask.client.pandas as apd
from accel_dask.client.lowering.nodes import Text
from accel_dask.client.session import Session, _check_fields, _fields
from accel_dask.connectors.registry import open_source
from accel_dask.errors import SchemaChanged
from accel_dask.model.datasets.dataset import Dataset, SourceSpec
from accel_dask.model.ids import EpochNumber, TenantId
from accel_dask.model.routing import DatasetRoute
from flightsql_gateway.protocols.flight_sql.metadata.get_tables import _serialized

WRITTEN = pd.DataFrame(
    {
        "n": [1, 2, None, 5], "b": [True, False, None, True], "f": [1.5, None, 2.5, 0],
        "s": ["a", None, "b", "a"], "h": [3, None, 1, 1], "i": [1, 2, 3, 0],
        "g": [1.0, None, 2.0, 3.0], "t": ["x", "y", None, "x"], "p": [True, False, True, True],
        "row": [0, 1, 2, 3],
    }
).astype({"n": "Int64", "b": "boolean", "f": "Float64", "s": "string", "h": "UInt8"})  # fmt: skip


@pytest.fixture(scope="module")
def world(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Session, pd.DataFrame]]:
    """Yield a session that serves the file, and the same file as read by pandas."""
    root: Path = tmp_path_factory.mktemp("files")
    WRITTEN.to_parquet(root / "1.parquet")
    source = SourceSpec(connector="parquet", options=(("path", str(root)),))
    dataset = Dataset(tenant=TenantId("acme"), name="t", source=source)
    route = DatasetRoute(
        dataset_id=dataset.dataset_id, epoch=EpochNumber(1), snapshot_id=None,
        columns=open_source(dataset).plan(None).columns, shards=(), executors=(), sort_by=("row",),
    )  # fmt: skip
    session, transport = local_session()
    transport.put("t", pq.read_table(root / "1.parquet").replace_schema_metadata(None))
    transport.schemas["t"] = pa.ipc.read_schema(pa.py_buffer(_serialized(route)))
    yield session, pd.read_parquet(root / "1.parquet")
    session.close()


def test_dtypes_match_read_parquet(world: tuple[Session, pd.DataFrame]) -> None:
    session, theirs = world
    ours = session.table("t")
    assert dict(ours.dtypes) == dict(theirs.dtypes)
    assert dict(ours.compute().dtypes) == dict(theirs.dtypes)
    assert "<NA>" in str(ours.n.compute())


PROBES = r"""
df[df.n != 5]
df[~(df.n == 5)]
df[~((df.n > 1) & (df.i < 3))]
df[~((df.n > 1) | (df.g < 2))]
df[~df.b]
df[~df.n.isin([1])]
df[~df.s.str.contains('a')]
df[df.n.isin(df[df.i > 1].n)]
df.loc[~df.b.fillna(False)]
df.query('not (n == 5)')
df.n > df.g
df.g != df.n
~df.b & df.p
(df.g > 1) | df.b
df.b ^ df.p
df.b & pd.NA
df.n == pd.NA
df.n != None
df.n != np.nan
df.n.isin([1, pd.NA])
df.n.isin([1, None])
df.s.isin(['a', None])
df.n.between(1, 3)
df.n + df.i
df.n + df.g
df.n / 0
df.f / 0
(df.f / 0) > 1
df.n // 0
df.i // (df.n - 1)
df.n ** 0
df.h * 1.5
df.s + df.t
df.s.str.len()
df.s.str.contains('a')
df.s.str.contains('a', na=False)
df.s.str.startswith(('a', 'b'))
df.n.where(df.b, 0)
df.n.mask(df.b, 0)
df.i.mask(df.n > 1, 0)
df.i.where(df.p, df.n)
df.n.clip(2)
df.n.replace({1: 100})
df.n.map({1: 2.5})
df.n.map({1: 'a'})
df.n.fillna(0)
df.g.fillna(df.n)
df.n.astype(float)
df.n.astype(str)
df.b.astype('Int64')
df.i.astype('Int64')
df.t.astype('string')
df.n.isna()
df.n.shift(1)
df.n.cumsum()
df.n.rank()
df.n.rolling(2).sum()
df[df.i > 5].n.sum()
df[df.i > 5].n.mean()
df.b.any()
df.n.describe()
df[['n', 'i']].sum()
df[['n', 'i']].count()
df.n.agg(['sum', 'mean'])
df.n.value_counts().sort_index()
df.b.value_counts(normalize=True).sort_index()
df.groupby('s').n.sum()
df.groupby('s', dropna=False).n.mean()
df.groupby('t').n.count()
df.groupby('t').n.size()
df.groupby('t').n.nunique()
df.groupby('t').b.any()
df.groupby('n').i.sum()
df.groupby('t').n.transform('sum')
df.groupby(['t', 'b']).n.sum().unstack()
df.pivot_table(values='n', index='t', columns='p', aggfunc='sum')
df.merge(df[['i', 'n', 'p']], left_on='i', right_on='n', how='outer')
pd.concat([df.n, df.i])
pd.concat([df.n, df.g])
pd.concat([df.s, df.t])
df.select_dtypes('Int64')
df.select_dtypes('boolean')
df.select_dtypes('number')
""".strip().splitlines()


@pytest.mark.parametrize("probe", PROBES)
def test_values_and_dtypes_match_pandas(world: tuple[Session, pd.DataFrame], probe: str) -> None:
    session, local = world
    ours = eval(probe, {"df": session.table("t"), "pd": apd, "np": np})
    ours = ours.compute() if hasattr(ours, "compute") else ours
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        theirs = eval(probe, {"df": local, "pd": pd, "np": np})
    if not isinstance(theirs, pd.DataFrame | pd.Series):
        assert (ours is theirs) or ours == theirs
        return
    if isinstance(ours.index, pd.RangeIndex):
        theirs = theirs.reset_index(drop=True)
    same(ours, theirs, ordered=False)
    assert ours.index.dtype == theirs.index.dtype
    types = [
        found.to_frame().dtypes if found.ndim == 1 else found.dtypes for found in (ours, theirs)
    ]
    assert list(types[0]) == list(types[1])


def test_nullable_filters_stay_prunable() -> None:
    session, transport = local_session()
    transport.put("t", pa.Table.from_pandas(WRITTEN), loaded=True)
    df = session.table("t")
    for mask, condition in (
        (df.n != 5, 't0."n" <> 5'),
        (~(df.n > 5), 't0."n" <= 5'),
        (~((df.n == 5) | (df.f < 1)), 't0."n" <> 5 AND t0."f" >= 1'),
        (~df.b, 'NOT t0."b"'),
    ):
        assert df[mask].sql.partition(" WHERE ")[2].startswith(f"{condition} LIMIT")
    session.close()


def test_change_of_nullability_raises_schema_changed() -> None:
    """NumPy and nullable dtypes compare missing values differently, so their SQL differs."""
    fields = [_fields(pa.schema([pa.field("n", pa.int64(), metadata=told)]))
              for told in ({"accel:na": "1"}, None)]  # fmt: skip
    made_for = Text("SELECT n FROM t", fields[0])
    _check_fields(made_for, fields[0])
    with pytest.raises(SchemaChanged, match=r"'n'.* BIGINT \(nullable\).* BIGINT\."):
        _check_fields(made_for, fields[1])
