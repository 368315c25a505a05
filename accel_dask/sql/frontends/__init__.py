"""Translates PostgreSQL's and MySQL's SQL, types and system catalogs for DuckDB."""
