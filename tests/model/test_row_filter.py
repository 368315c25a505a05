"""Detection of nondeterministic row filters."""

from __future__ import annotations

import duckdb
import pytest

from accel_dask.model.datasets.row_filter import UNSTABLE, refusal, unstable_part


@pytest.mark.parametrize(
    "text",
    [
        "random() < 0.5",
        "ts > now()",
        "ts > now ( ) - INTERVAL 1 DAY",
        "day < current_date",
        "ts < CURRENT_TIMESTAMP",
        '"random"() < 1',
        "random/* no */() < 1",
        "id = nextval('s')",
        "age(ts) > INTERVAL 1 DAY",
        "name = user",
        "id IN (SELECT 1)",
        "EXISTS (FROM t)",
        "uuid() IS NOT NULL",
        "x.random() > 1",
        "CASE WHEN today() > day THEN true ELSE false END",
    ],
)
def test_nondeterministic_filter_is_refused(text: str) -> None:
    assert unstable_part(text) is not None
    told = refusal("acme.flights", text)
    assert told is not None
    assert told.startswith("acme.flights: ")
    assert "row_filter" in told


@pytest.mark.parametrize(
    "text",
    [
        "delay > 10 AND carrier = 'now() random()'",
        "random > 5",
        "\"user\" = 'ann'",
        "\"current_date\" > DATE '2024-01-01'",
        "extract(year FROM ts) = 2024",
        "substring(name FROM 2) = 'x'",
        "a IS DISTINCT FROM b",
        "ts::TIMESTAMP WITH TIME ZONE > TIMESTAMPTZ '2024-01-01 00:00:00+00'",
        "name = $$now()$$ -- random()",
        "lower(name) LIKE 'a%' AND date_trunc('day', ts) = DATE '2024-01-01'",
        "knows(name)",
    ],
)
def test_deterministic_filter_is_accepted(text: str) -> None:
    assert refusal("acme.flights", text) is None


def test_unsupported_date_trunc_form_is_refused() -> None:
    told = refusal("acme.flights", "'hour'.date_trunc(day) = DATE '2024-01-01'")
    assert told is not None
    assert "date_trunc('hour', x)" in told


def test_missing_filter_is_accepted() -> None:
    assert refusal("acme.flights", None) is None


OF_THE_ZONE = {"make_timestamptz", "timezone"}


def test_all_volatile_duckdb_functions_are_listed() -> None:
    """Functions that depend only on the session's time zone are exempt, because loaders use UTC."""
    found = duckdb.execute(
        "SELECT DISTINCT lower(function_name) FROM duckdb_functions() "
        "WHERE function_type = 'scalar' AND stability <> 'CONSISTENT' AND NOT "
        "list_has_any(parameter_types, ['TIMESTAMP WITH TIME ZONE', 'TIMESTAMPTZ_NS'])"
    ).fetchall()
    assert found
    assert {name for (name,) in found} - OF_THE_ZONE <= UNSTABLE
