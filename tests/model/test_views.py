"""Views, indexes and derived results, compared with plain dictionaries."""

from __future__ import annotations

import gc
import weakref
from dataclasses import dataclass
from typing import ClassVar

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from accel_dask.model.ids import Path
from accel_dask.model.views.incremental import Incremental
from accel_dask.model.views.view import Index, Versioned, View, derived


@dataclass(frozen=True)
class Owner:
    KIND: ClassVar[str] = "owner"
    path: Path
    points_at: str


class Item(Owner):
    KIND = "item"


BY_TARGET = Index(Item, lambda item: {(item.points_at, *item.path[1:]): item.path})
NAMES = st.sampled_from("abc")
PATHS = st.tuples(st.just("owner"), NAMES) | st.tuples(st.just("item"), NAMES, NAMES)
Plain = dict[Path, str | None]


def written(view: View, changes: Plain) -> View:
    kinds, revision = {"owner": Owner, "item": Item}, view.revision + 1
    entries = {
        path: target and Versioned(kinds[path[0]](path, target), 1, revision)
        for path, target in changes.items()
    }
    return view.changed(revision, entries)


@derived(Owner)
def pointing_at(view: View, name: str) -> tuple[Path, ...]:
    return view.indexed(BY_TARGET, name)


def decision(view: View, name: str) -> object:
    """Compute a result whose later reads depend on its earlier reads."""
    target = view.find(Owner, ("owner", name)).points_at
    if target == "a":
        return pointing_at(view, name)
    return tuple(item.points_at for item in view.records(Item, target))


def expected(plain: Plain, name: str) -> object:
    items = sorted((path, target) for path, target in plain.items() if path[0] == "item")
    if plain["owner", name] == "a":
        return tuple(path for path, target in items if target == name)
    return tuple(target for path, target in items if path[1] == plain["owner", name])


@pytest.mark.property
@settings(max_examples=80, deadline=None)
@given(
    st.lists(
        st.tuples(
            st.integers(1, 3), st.dictionaries(PATHS, st.none() | NAMES, max_size=4), st.booleans()
        ),
        min_size=8,
    )
)
def test_results_match_model_for_any_history(
    steps: list[tuple[int, Plain, bool]],
) -> None:
    history: list[tuple[View, Plain]] = [(View(0, {}), {})] * 3
    results = Incremental((Owner,), depth=1)
    for back, changes, is_skipped in steps:
        old, before = history[-back]
        view, plain = written(old, changes), {p: t for p, t in (before | changes).items() if t}
        history.append((view, plain))
        if not is_skipped:
            results.update(view, decision)
            owners = [path[1] for path in plain if path[0] == "owner"]
            assert results.results == {(name,): expected(plain, name) for name in owners}
    for view, plain in history:
        records = (*view.records(Item), *view.records(Owner))
        assert [(record.path, record.points_at) for record in records] == sorted(plain.items())


def two_owners() -> View:
    return written(View(0, {}), {("owner", "a"): "a", ("owner", "b"): "c", ("item", "b", "x"): "a"})


@pytest.mark.parametrize(
    ("changes", "decided"),
    [
        ({("item", "b", "y"): "c"}, 0),
        ({("item", "b", "x"): "a"}, 0),  # rewritten, but unchanged in the index
        ({("item", "b", "x"): None}, 1),
        ({("item", "c", "x"): "b"}, 1),  # a previously empty address
    ],
)
def test_only_dependent_results_are_recomputed(changes: Plain, decided: int) -> None:
    view, results = two_owners(), Incremental((Owner,), depth=1)
    results.update(view, decision)
    results.update(written(view, changes), decision)
    assert results.decided == 2 + decided


def test_result_is_cached_until_deadline() -> None:
    view, results = two_owners(), Incremental((Owner,), depth=1)
    for now, decided in ((0, 2), (4.9, 2), (5, 3), (9, 5)):
        results.update(view, lambda view, name: view.expire({"a": 5, "b": 9}[name]), now)
        assert results.decided == decided


def test_no_change_is_lost_when_a_decision_raises() -> None:
    view, results = two_owners(), Incremental((Owner,), depth=1)
    with pytest.raises(KeyError):
        results.update(view, lambda _, name: {"a": 1}[name])
    assert results.update(view, lambda *_: 1) == {("a",): 1, ("b",): 1}


def test_deleted_owner_releases_records() -> None:
    items = derived(Owner)(lambda view, name: view.of(Item, name))
    view, results = two_owners(), Incremental((Owner,), depth=1)
    results.update(view, items)
    item = weakref.ref(next(view.records(Item)))
    view = written(view, {("owner", "b"): None, ("item", "b", "x"): None})
    results.update(view, items)
    gc.collect()
    assert item() is None
