"""Reads PostgreSQL's SQL into trees. Begin at `statements`.

sqlglot reads all dialects into one vocabulary, which loses the spellings that PostgreSQL types and
names its columns by. PostgreSQL's own parser would be C code on clients' input in the process that
has the cluster's key.
"""
