"""PostgreSQL's SQL, types and system catalogs, translated to those of DuckDB."""
