"""The Parquet connector. Start with `connector`, then `source`."""
