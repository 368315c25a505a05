"""Verifying and reading the source files of a shard.

Start reading at `source_files`.
"""
