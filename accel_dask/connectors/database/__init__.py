"""The connector that reads database tables and queries. Start with `connector`, then `source`."""
