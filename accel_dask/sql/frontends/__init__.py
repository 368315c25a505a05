"""The parser for DuckDB's SQL, and the translators from PostgreSQL's and MySQL's SQL."""
