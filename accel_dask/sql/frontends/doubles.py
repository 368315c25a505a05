"""SQL for floating-point arithmetic that both dialects need."""

from __future__ import annotations

from typing import Final

ROUND_TO_EVEN: Final = (
    "CASE WHEN abs({0}) < 4503599627370496e0 AND {0} <> 0 "
    "THEN sign({0}) * (abs({0}) + 4503599627370496e0 - 4503599627370496e0) ELSE {0} END"
)
"""A template that rounds the double `{0}` like `round_even({0}, 0)`, but much faster.

A double from 2**52 upward has no fraction, so adding 2**52 rounds a number, with ties to even.
"""
