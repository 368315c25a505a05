"""SQL about tables: information_schema, SHOW, DESCRIBE and their like. Begin at `processes`."""
