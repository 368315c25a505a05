"""The SQL, types and system catalogs of PostgreSQL and MySQL, translated to those of DuckDB."""
