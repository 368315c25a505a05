"""Clients for fallback engines and source databases.

Start reading at the module `registry`, and continue with `dbapi`.
"""
