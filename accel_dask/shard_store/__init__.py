"""The shard store, which keeps durable copies of shard and rollup files.

Start reading at `store.ShardStore`.
"""
