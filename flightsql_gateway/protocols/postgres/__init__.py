"""PostgreSQL's protocol and SQL in front of the query service. Begin at `server`.

`syntax` reads statements, `translate` writes them for the engine, `catalog` is pg_catalog and
information_schema, and `values` has the formats of values.
"""
