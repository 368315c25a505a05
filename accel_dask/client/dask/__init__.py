"""Lazy frames as Dask collections. Start reading at `collection`."""
