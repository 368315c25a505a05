"""Pure functions that assign shards and executors to hosts.

Start reading at `hosts`.
"""
