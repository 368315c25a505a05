"""Formats counts for messages."""

from __future__ import annotations


def counted(number: int, noun: str) -> str:
    """Return a number with its noun, such as `1 shard` or `1,096 shards`."""
    return f"{number:,} {noun}{'' if number == 1 else 's'}"
