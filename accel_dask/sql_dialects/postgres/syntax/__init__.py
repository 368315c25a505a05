"""Parses PostgreSQL's SQL into syntax trees. Start reading at `statements`.

sqlglot is not used because it normalizes all dialects to one vocabulary, which loses the spellings
from which PostgreSQL derives types and column names. PostgreSQL's own parser is not used because it
would run C code on untrusted input in the process that has the cluster key.
"""
