"""Writes statements in DuckDB's SQL."""
