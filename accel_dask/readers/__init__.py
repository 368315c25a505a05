"""Verifying and reading the source files of a shard. Start at `source_files`."""
