"""The Iceberg connector. Start with `connector`, then `source`."""
