"""Copies shard and rollup files between a host, the shard store and other hosts (*peers*).

This code runs in the host agent and never in a loader, which handles one tenant's untrusted input.
Start reading at `downloads.Downloads` and `uploads.Uploads`. During a load with a distribution key,
hosts also copy rows; see `exchange`.
"""
