"""The pg_catalog and information_schema tables: columns in `relations`, rows in `contents`."""
