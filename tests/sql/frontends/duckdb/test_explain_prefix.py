"""Recognizing EXPLAIN in front of a statement."""

from __future__ import annotations

from accel_dask.sql.frontends.duckdb.explain import split_explain


def test_explain_is_found_after_comments() -> None:
    assert split_explain("/* a */ -- b\n EXPLAIN /* c */ SELECT 1") == ("EXPLAIN", "SELECT 1")


def test_comment_ends_at_its_first_terminator() -> None:
    assert split_explain("/* a */ SELECT 1 /* b */ explain")[0] == ""
    assert split_explain("/* a */ " * 20 + "SELECT 1")[0] == ""
