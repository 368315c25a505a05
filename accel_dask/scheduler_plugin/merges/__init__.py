"""Merges small shards into larger ones in the background.

Start reading at `merging`.
"""
