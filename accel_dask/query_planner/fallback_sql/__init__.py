"""Compiles a gated statement into the SQL dialect of a fallback engine.

Start reading at `compile`.
"""
