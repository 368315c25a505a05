"""Shard pruning, which determines the shards that a query must read. Start at `prune`."""
