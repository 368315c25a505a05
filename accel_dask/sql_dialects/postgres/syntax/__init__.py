"""Parses PostgreSQL's SQL into syntax trees. Start reading at `statements`.

PostgreSQL derives types and column names from the exact spelling of a query. sqlglot normalizes
that
spelling, so it is not used. PostgreSQL's own parser is not used either, because it would run C code
on untrusted input in the process that has the cluster key.
"""
