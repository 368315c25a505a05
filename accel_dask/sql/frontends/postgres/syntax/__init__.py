"""Parses PostgreSQL's SQL into syntax trees. Start reading at `statements`.

PostgreSQL derives types and column names from the exact spelling of a query. That rules out
sqlglot, which normalizes the spelling. PostgreSQL's own parser would be a security risk: it is
written in C, and would read untrusted input in a process that holds the cluster key.
"""
