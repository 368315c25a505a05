"""An executor's DuckDB instance, which runs queries within their limits.

Start reading at `engine`.
"""
