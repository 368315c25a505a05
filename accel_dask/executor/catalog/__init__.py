"""The catalog process, which runs SQL queries on a tenant's table metadata.

Start reading at `main`.
"""
