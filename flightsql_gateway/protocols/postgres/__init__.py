"""The PostgreSQL wire protocol.

`server` handles login, `backend` handles messages, `runner` runs statements, and `values` encodes
and decodes values. The SQL is translated by `accel_dask.sql.frontends.postgres`.
"""
