"""Limits and other options that a client sets for one request."""

from __future__ import annotations

import pytest

from accel_dask.errors import InvalidQuery
from accel_dask.model.serving.shard_ref import ShardRef
from accel_dask.model.tenant import Quota
from flightsql_gateway.pipeline.requests.limits import LIMITS, limit_origin, lowered, read_limits
from flightsql_gateway.pipeline.requests.options import DEFAULTS, Options, read_options


def test_limits_are_read_from_headers_of_any_case_and_order() -> None:
    headers = {
        "X-Accel-Max-Cpu-Ms": ["50"],
        "x-accel-deadline-ms": ["900"],
        "authorization": ["Bearer x"],
        "user-agent": ["adbc"],
    }
    assert read_limits(headers) == (("deadline_ms", 900), ("max_cpu_ms", 50))


def test_every_limit_has_a_header_and_a_field() -> None:
    headers = {f"x-accel-{name.replace('_', '-')}": ["1"] for name in LIMITS}
    requested = read_limits(headers)
    assert dict(requested) == dict.fromkeys(LIMITS, 1)
    quota = lowered(Quota(), requested)
    assert all(getattr(quota, name) == 1 for name in LIMITS)


def test_lower_of_two_values_applies() -> None:
    assert read_limits({"x-accel-max-result-rows": ["9", "5"]}) == (("max_result_rows", 5),)


@pytest.mark.parametrize("value", ["", "0", "-1", "1.5", "1e3", "ten", "9" * 19, "\u0665"])
def test_invalid_limit_value_is_rejected(value: str) -> None:
    with pytest.raises(InvalidQuery, match=r"x-accel-max-result-rows.*integer"):
        read_limits({"x-accel-max-result-rows": [value]})


@pytest.mark.parametrize("header", ["x-accel-max-rows", "x-accel-timeout-ms", "X-Accel-Max-"])
def test_unknown_limit_error_lists_supported_limits(header: str) -> None:
    with pytest.raises(InvalidQuery, match="x-accel-max-result-rows"):
        read_limits({header: ["5"]})


def test_options_are_read_from_headers() -> None:
    headers = {
        "x-accel-shard": ["flights@3/abc"],
        "x-accel-epochs": ["airlines@4, airports@5"],
        "x-accel-fallback": ["forbid"],
        "x-accel-request": ["my-query"],
        "x-accel-deadline-ms": ["900"],
    }
    assert read_options(headers, "acme") == Options(
        limits=(("deadline_ms", 900),),
        pins=(("airlines", 4), ("airports", 5), ("flights", 3)),
        shard=ShardRef("acme", "flights", 3, "abc"),
        may_fall_back=False,
        name="my-query",
    )


def test_unrelated_headers_are_ignored() -> None:
    assert read_options({"user-agent": ["adbc"]}, "acme") == DEFAULTS
    assert read_options({"x-accel-of-others-bin": [b"\x00"]}, "acme") == DEFAULTS  # type: ignore[dict-item]


def test_client_can_lower_but_not_raise_limits() -> None:
    quota = Quota(deadline_ms=1_000, max_result_rows=10)
    requested = (("deadline_ms", 5_000), ("max_result_rows", 3))
    own = lowered(quota, requested)
    assert (own.deadline_ms, own.max_result_rows) == (1_000, 3)
    from_tenant = limit_origin(quota, requested, "deadline_ms", "acme")
    assert "accel-dask tenant quota acme deadline_ms=NUMBER" in from_tenant
    from_client = limit_origin(quota, requested, "max_result_rows", "acme")
    assert "x-accel-max-result-rows" in from_client
    assert "acme" not in from_client
    assert lowered(quota, ()) is quota
