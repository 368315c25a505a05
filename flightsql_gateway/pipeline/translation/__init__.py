"""The first stage: translates a request to DuckDB's SQL. Start reading at `stage`."""
