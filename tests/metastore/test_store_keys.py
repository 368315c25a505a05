"""Conversion between record paths and keys."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from accel_dask.metastore.keys import blob_key, blob_of, blob_prefix, key_of, keys_under, path_of

segments = st.text(max_size=8) | st.sampled_from(["", "/", "%", "%25", "a/b", "..", "\x00", "ü"])
paths = st.lists(segments, min_size=1, max_size=4).map(tuple)


@pytest.mark.property
@settings(max_examples=60)
@given(paths)
def test_path_round_trips_through_key(path: tuple[str, ...]) -> None:
    key = key_of(path)
    assert path_of(key) == path
    assert key.isascii()
    assert key.count("/") == len(path)


@pytest.mark.property
@settings(max_examples=60)
@given(paths, paths)
def test_key_prefix_matches_path_prefix(path: tuple[str, ...], prefix: tuple[str, ...]) -> None:
    below = path[: len(prefix)] == prefix and len(path) > len(prefix)
    assert key_of(path).startswith(keys_under(prefix)) == below
    assert key_of(path).startswith(keys_under(()))


@pytest.mark.property
@settings(max_examples=60)
@given(st.text(max_size=30))
def test_no_two_keys_mean_the_same_path(text: str) -> None:
    path = path_of("record/" + text)
    assert path is None or key_of(path) == "record/" + text


@pytest.mark.parametrize(
    "key", ["", "x", "blob/abc/0", "record/a b", "record/%", "record/%zz/x", "record/%ff", "record"]
)
def test_foreign_key_has_no_path(key: str) -> None:
    assert path_of(key) in (None, ("",))
    assert (path_of(key) == ("",)) == (key == "record/%")


def test_simple_names_are_not_escaped() -> None:
    assert key_of(("serving", "acme", "flights")) == "record/serving/acme/flights"
    assert key_of(("tenant", "a/b")) == "record/tenant/a%2Fb"
    assert blob_key("ab12", 3) == "blob/ab12/3"
    assert blob_of(blob_key("ab12", 3)) == "ab12"
    assert blob_key("ab12", 3).startswith(blob_prefix("ab12"))
