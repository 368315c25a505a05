"""Datasets whose rows a client uploads, instead of a source providing them.

Start with `service`. `rules` has the decisions, and `files` stores and removes the Parquet files.
"""
