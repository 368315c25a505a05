"""Small shards become larger ones in the background. `merging.py` drives it."""
