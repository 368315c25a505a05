"""Keeps the most beneficial shards in memory and evicts the others.

Start reading at `balancer`.
"""
