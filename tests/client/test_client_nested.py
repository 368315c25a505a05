"""Frames with structs, lists and maps, compared with pandas."""

from __future__ import annotations

import numpy as np
import pandas as pd
import pyarrow as pa
import pytest
from client_world import local_session, same

from accel_dask.client.frames.frame import DataFrame
from accel_dask.errors import UnknownColumn, UnsupportedOperation

ROWS = pa.table(
    {
        "id": [1, 2, 3, 4, 5],
        "s": [{"y": 1, "in": {"z": "a"}}, {"y": 2, "in": None}, None, {"y": None, "in": {"z": "b"}},
              {"y": 1, "in": {"z": "a"}}],
        "l": [[1.5, 2.5], [], None, [3.5, None], [4.5]],
        "items": [[{"k": 1}, {"k": 2}], None, [{"k": 1}], [], [{"k": 3}]],
        "m": pa.array([[("a", 1)], [], None, [("b", 2)], []], pa.map_(pa.string(), pa.int64())),
    }
)  # fmt: skip


@pytest.fixture(scope="module")
def frames() -> tuple[DataFrame, pd.DataFrame]:
    session, transport = local_session()
    transport.put("t", ROWS)
    theirs = ROWS.to_pandas(types_mapper=pd.ArrowDtype)
    return session.table("t"), theirs


def test_nested_values_match_pandas(
    frames: tuple[DataFrame, pd.DataFrame],
) -> None:
    ours, theirs = frames[0].compute(), ROWS.to_pandas()
    assert [str(dtype) for dtype in ours.dtypes[1:]] == ["object"] * 4
    for label in ("s", "l", "items", "m"):
        pairs = zip(ours[label], theirs[label], strict=True)
        assert all(type(one) is type(other) for one, other in pairs)
        kind = ROWS.schema.field(label).type
        assert pa.array(ours[label], kind).equals(pa.array(theirs[label], kind))


@pytest.mark.parametrize(
    "step",
    [
        lambda df: df.s.struct.field("y"),
        lambda df: df.s.struct.field(0),
        lambda df: df.s.struct.field(["in", "z"]),
        lambda df: df.s.struct.explode()[["y"]],
        lambda df: df.l.list.len(),
        lambda df: df[df.l.list.len() > 0].l.list[0],
        lambda df: df.explode("l")[["id", "l"]],
        lambda df: df.explode("l", ignore_index=True).l,
        lambda df: df.l.explode(),
        lambda df: df.id.explode(),
        lambda df: df.explode(["items"])["items"].struct.field("k"),
        lambda df: df.explode("l").groupby("id").size(),
        lambda df: df.explode("items").explode("l").id.sum(),
        lambda df: df.head(2).explode("l").id,
        lambda df: df.sort_values("id", ascending=False).head(3).explode("l").l,
        lambda df: df.explode("l").head(4).l,
        lambda df: df[df.id > 1].explode("l").l.sum(),
        lambda df: df.set_index("id").l.explode(),
        lambda df: df.id.groupby(df.s.struct.field("y")).sum(),
        lambda df: df.sort_values("id").groupby("id").l.first().list.len(),
        lambda df: df.assign(y=df.s.struct.field("y")).groupby("y").id.max(),
    ],
)
def test_struct_and_list_accessors_match_pandas(
    frames: tuple[DataFrame, pd.DataFrame], step: object
) -> None:
    assert callable(step)
    ours, theirs = step(frames[0]), step(frames[1])
    if not isinstance(theirs, pd.DataFrame | pd.Series):
        same(ours, theirs)
    else:
        same(
            ours.compute(dtype_backend="pyarrow"),
            theirs if theirs.index.name else theirs.reset_index(drop=True),
        )


def test_list_index_can_be_negative_or_out_of_range(
    frames: tuple[DataFrame, pd.DataFrame],
) -> None:
    lists = frames[0].l.list
    assert lists[-1].compute().fillna(0).tolist() == [2.5, 0, 0, 0, 4.5]
    assert lists[7].isna().all()
    python = [None if one is None else list(one) for one in ROWS["l"].to_pylist()]
    for part in (slice(1), slice(1, None), slice(-1, None), slice(0, -1), slice(-9, 1), slice(0)):
        found = [None if one is None else [None if np.isnan(x) else x for x in one]
                 for one in lists[part].compute()]  # fmt: skip
        assert found == [None if one is None else one[part] for one in python], part


@pytest.mark.parametrize(
    ("step", "advice"),
    [
        (lambda df: df.sort_values("s"), r"\.struct\.field\("),
        (lambda df: df.groupby("l").id.sum(), r"\.explode\(\)"),
        (lambda df: df.merge(df, on="s"), r"\.struct\.field\("),
        (lambda df: df.drop_duplicates(), r"\.struct\.field\("),
        (lambda df: df.groupby("m").id.sum(), "VARCHAR"),
        (lambda df: df.l.str.len(), r"\.list\.len\(\)"),
        (lambda df: df.l.struct, r"\.struct.* list"),
        (lambda df: df.explode(["l", "items"]), "several columns"),
        (lambda df: df.m.explode(), "map_entries"),
        (lambda df: df.m["color"], r"session\.sql"),
        (lambda df: df.m.list, r"session\.sql"),
    ],
)
def test_unsupported_nested_operation_suggests_an_alternative(
    frames: tuple[DataFrame, pd.DataFrame], step: object, advice: str
) -> None:
    assert callable(step)
    with pytest.raises(UnsupportedOperation, match=advice):
        step(frames[0])


def test_unknown_field_suggests_similar_fields(
    frames: tuple[DataFrame, pd.DataFrame],
) -> None:
    with pytest.raises(UnknownColumn, match=r"field 'yy'.*'y'\?"):
        frames[0].s.struct.field("yy")
