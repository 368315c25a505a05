"""The connector for tables and queries of databases. Start with `connector`, then `source`."""
