"""Rewrites that change how a statement is written, for a session or for DuckDB."""
