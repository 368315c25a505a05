"""pg_catalog and information_schema: `relations` has their columns, `contents` their rows."""
