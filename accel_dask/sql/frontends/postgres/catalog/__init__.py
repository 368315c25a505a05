"""The pg_catalog and information_schema tables.

`relations` defines their columns, and `contents` generates their rows.
"""
