"""Keeps the most beneficial shards in memory and evicts the others. Start with `balancer`."""
