"""The first stage: translates a request from its SQL dialect to DuckDB's. Begin at `stage`."""
