"""Compiles a validated statement into the SQL dialect of a fallback engine.

Only the portable subset of SQL is accepted: the constructs that give the same result in DuckDB and
in every fallback engine. Start reading at `compile`.
"""
