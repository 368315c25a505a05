"""Recognizing EXPLAIN in front of a statement."""

from __future__ import annotations

from flightsql_gateway.pipeline.local import explained


def test_explain_is_found_after_comments() -> None:
    assert explained("/* a */ -- b\n EXPLAIN /* c */ SELECT 1") == "SELECT 1"


def test_comment_ends_at_its_first_terminator() -> None:
    assert explained("/* a */ SELECT 1 /* b */ explain") is None
    assert explained("/* a */ " * 20 + "SELECT 1") is None
