"""The fixtures that the tests of the HTTP protocol share."""

from __future__ import annotations

from http_world import client, world

__all__ = ["client", "world"]
