"""The Delta Lake connector. Start with `connector`, then `source`."""
