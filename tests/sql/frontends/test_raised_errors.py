"""A message without details quotes only a literal of the user's own statement."""

from __future__ import annotations

import duckdb
import pytest

from accel_dask.errors import InvalidQuery
from accel_dask.sql.compose import string
from accel_dask.sql.frontends.raised_errors import failing_cast, raised_message, without_details


def redacted(expression: str, hidden: str) -> str | None:
    with pytest.raises(duckdb.ConversionException) as raised:
        duckdb.connect().sql(f"SELECT {expression} FROM (SELECT {string(hidden)} AS x)").fetchall()
    return without_details(InvalidQuery(str(raised.value)), f"SELECT {expression} FROM t")


@pytest.mark.parametrize("items", [2, 10_000])
def test_details_are_removed(items: int) -> None:
    failure = failing_cast("too large: ", "INTEGER", "x")
    text = redacted(f"{failure}, 0 IN {tuple(range(items))}", "secret")
    assert raised_message(InvalidQuery(text or "")) == "too large"


@pytest.mark.parametrize(
    "other", ["1", "''", "'error: '", "'error: other'", "1 AS \"'error: secret'\""]
)
def test_hidden_value_that_imitates_a_message_is_not_shown(other: str) -> None:
    assert redacted(f"CAST(x AS INTEGER), {other}", "error: secret") is None
