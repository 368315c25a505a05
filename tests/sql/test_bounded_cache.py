"""`BoundedCache` keeps the same entries as the LRU cache of cachetools."""

from __future__ import annotations

import random

from cachetools import LRUCache

from accel_dask.sql.cache import BoundedCache, CacheBudget


def test_random_operations_match_cachetools() -> None:
    rng, cache = random.Random(0), BoundedCache[int, int](CacheBudget(entries=20, bytes=200))
    expected = LRUCache[int, int](200, getsizeof=lambda size: max(size, 10))
    for _ in range(2000):
        key, size, choice = rng.randrange(40), rng.randrange(30), rng.random()
        if choice < 0.4:
            assert cache.get(key) == expected.get(key)
        elif choice < 0.5:
            cache.discard(key)
            expected.pop(key, None)
        elif cache.put(key, size, size):
            expected.pop(key, None)
            expected[key] = size
        else:
            assert size > 25
        assert len(cache) == len(expected)
