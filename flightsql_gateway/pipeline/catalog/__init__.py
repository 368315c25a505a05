"""Catalog queries, such as information_schema, SHOW and DESCRIBE. Start reading at `processes`."""
