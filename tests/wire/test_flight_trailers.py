"""Tests of reading the trailers of Flight responses."""

from __future__ import annotations

from accel_dask.wire.flight_trailers import Trailers


def test_trailers_skip_binary_headers() -> None:
    trailers = Trailers()
    trailers.take({"grpc-status-details-bin": [b"\x08\xa9"], "x-accel-code": [b"X"], "none": []})
    assert trailers.get("x-accel-code") == "X"
    assert trailers.get("grpc-status-details-bin") is None
