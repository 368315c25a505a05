"""Shard pruning, which determines the shards that a query must read.

Start reading at `prune`.
"""
