"""The `dataset`, `source` and `publish` commands."""
