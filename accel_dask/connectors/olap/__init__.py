"""Clients for fallback engines and source databases. Start with `registry`, then `dbapi`."""
