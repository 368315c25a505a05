"""The Flight SQL metadata commands, which list catalogs, schemas, tables, keys and types."""
