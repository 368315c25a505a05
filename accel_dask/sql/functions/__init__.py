"""The table of functions and aggregates, like PostgreSQL's `pg_proc`.

`records` defines the columns, `scalars` and `aggregates` contain the rows, and `table` looks them
up by name. This package does not import sqlglot, because executors use it too.
"""
