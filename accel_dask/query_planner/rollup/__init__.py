"""Rewrites queries to read a rollup instead of a table's rows.

Start reading at `rollups`.
"""
