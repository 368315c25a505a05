"""The DuckLake connector. It reads the catalog's tables and needs no DuckDB extension."""
