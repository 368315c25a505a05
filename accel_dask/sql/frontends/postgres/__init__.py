"""Translates PostgreSQL's SQL, types and system catalogs for DuckDB."""
