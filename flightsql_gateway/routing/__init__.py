"""Tracks which executors serve which epochs, by watching the metastore. Start at `cache`."""
