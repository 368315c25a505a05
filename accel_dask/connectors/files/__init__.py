"""Connectors for CSV files, JSON lines, and SQLite and DuckDB files. Start with `connectors.py`.

Each format is a reader for `accel_dask.connectors.database`, which copies rows to Parquet files.
"""
