"""Flight SQL's metadata commands: catalogs, schemas, tables, keys, types."""
