"""The Parquet connector. Start reading at the module `connector`, and continue with `source`."""
