"""`AS OF` is recognized only at the end of a statement."""

from __future__ import annotations

import pytest

from accel_dask.errors import InvalidQuery
from accel_dask.sql.frontends.as_of import split_as_of


def test_clause_names_datasets_and_epochs() -> None:
    sql = "FROM t LIMIT 1 As /* then */ OF T@12,\n u@7; -- done"
    assert split_as_of(sql) == ("FROM t LIMIT 1 ", (("t", 12), ("u", 7)))


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT 'x AS OF t@1'",
        "FROM t -- AS OF t@1",
        'SELECT 1 AS "AS OF t@1"',
        "SELECT 'a@1' AS of",
    ],
)
def test_strings_identifiers_and_comments_are_ignored(sql: str) -> None:
    assert split_as_of(sql) == (sql, ())


@pytest.mark.parametrize(
    "sql",
    [
        "FROM t AS OF t@1 WHERE x",
        "FROM (FROM t AS OF t@1)",
        "FROM t AS OF acme.t@1",
        "FROM t AS OF t@1.5",
    ],
)
def test_misplaced_clause_is_rejected(sql: str) -> None:
    with pytest.raises(InvalidQuery, match="AS OF"):
        split_as_of(sql)
